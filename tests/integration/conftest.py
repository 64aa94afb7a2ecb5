"""Marks all tests in this folder, because they start real nodes. `make test-fast` leaves them out."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.support.azurite import azurite  # noqa: F401
from tests.integration.support.minio import minio  # noqa: F401
from tests.support.shared_clusters import repaired_after_a_failure  # noqa: F401

HERE = Path(__file__).parent


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.cluster)


def pytest_addoption(parser: pytest.Parser) -> None:
    try:
        parser.addoption("--rewrite-golden", action="store_true", default=False, help="write the outputs of documented commands anew")
    except ValueError:
        pass  # already added by another folder of golden files
