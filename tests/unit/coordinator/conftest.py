"""Fails a test when a coordinator logs an unexpected error, unless the test uses the fixture `contained`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.strict import strict_coordinators


@pytest.fixture
def contained() -> None:
    """The test expects unexpected errors; the coordinator handles them as in production."""


@pytest.fixture(autouse=True)
def strict(request: pytest.FixtureRequest) -> Iterator[None]:
    if "contained" in request.fixturenames:
        yield
    else:
        with strict_coordinators():
            yield
