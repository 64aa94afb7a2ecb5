"""An older copy of a data directory is recognised; the newest one never passes for it."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from broker.metadata.operations.operations import RegisterBroker
from broker.node.older_copy import Remembered
from chronik._kafka.errors import ErrorCode
from tests.support.examples import examples
from tests.unit.metadata.clusters import cluster
from tests.unit.wal.helpers import add, checkpoint, flush, new_store, open_store, write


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


@pytest.mark.parametrize("seed", range(examples(10)))
def test_power_cuts_and_a_lost_checkpoint_do_not_make_a_directory_older(seed: int) -> None:
    random = Random(seed)
    fs, store, log = new_store()
    for _ in range(3):
        write(store, log, random.randrange(1, 60), 400)
        checkpoint(store)
    add(log)
    flush(store)
    remembered = Remembered(5, store.flushed_number)
    if seed % 2:
        fs.remove("/d/" + max(name for name in fs.list("/d") if name.startswith("checkpoint")))
        fs.sync_directory("/d")
    fs.crash(random)
    assert not remembered.missing_in(6, open_store(fs).flushed_number, damaged=False)
