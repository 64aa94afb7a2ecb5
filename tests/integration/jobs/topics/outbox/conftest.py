"""Databases with an outbox."""

import pytest

from tests.integration.jobs.topics.outbox.support import Shop, server


@pytest.fixture(scope="module")
def postgres():
    with server() as started:
        yield started


@pytest.fixture
def shop(postgres):
    return Shop(postgres.create_database())


@pytest.fixture(params=["postgresql", "sqlite"])
def any_shop(request, tmp_path):
    return request.getfixturevalue("shop") if request.param == "postgresql" else Shop(f"sqlite:///{tmp_path}/shop.db")
