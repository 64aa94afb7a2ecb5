"""Databases with an outbox."""

import pytest

from tests.needs import lacking
from tests.topics.outbox.support import Shop


@pytest.fixture(scope="module")
def postgres():
    from benchmarks.postgres import MISSING, Postgres, find_programs

    with Postgres(find_programs() or lacking(MISSING)) as server:
        yield server


@pytest.fixture
def shop(postgres):
    return Shop(postgres.create_database())


@pytest.fixture(params=["postgresql", "sqlite"])
def any_shop(request, tmp_path):
    return request.getfixturevalue("shop") if request.param == "postgresql" else Shop(f"sqlite:///{tmp_path}/shop.db")
