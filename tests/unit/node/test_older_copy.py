"""An older copy of a data directory is recognised; the newest one never passes for it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from broker.errors import ErrorCode
from broker.metadata.operations import RegisterBroker
from broker.node.older_copy import Remembered
from tests.unit.metadata.test_tasks import cluster


@pytest.mark.parametrize(
    ("incarnation", "flushed_number", "damaged", "missing"),
    [(6, 100, False, ""), (5, 200, False, "a later start"), (6, 99, False, "later writes"), (6, 99, True, ""), (7, 99, False, "")],
)
def test_what_a_directory_lacks(incarnation: int, flushed_number: int, damaged: bool, missing: str) -> None:
    assert Remembered(5, 100).missing_in(incarnation, flushed_number, damaged) == missing


def test_a_second_start_with_the_same_number_and_addresses_is_refused() -> None:
    replica = cluster()
    first = RegisterBroker(9, "", 9092, "node9:9093", "d", incarnation=2, started_ms=1_000)
    assert not replica.run(first).error and not replica.run(first).error
    assert replica.run(replace(first, started_ms=2_000)).error == ErrorCode.STALE_BROKER_EPOCH
    assert not replica.run(replace(first, incarnation=3, started_ms=500)).error, "clocks may go back"
