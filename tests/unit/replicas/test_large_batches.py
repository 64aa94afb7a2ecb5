"""Batches above 16 MiB wait for the last upgrade, and for disk space."""

import asyncio
from types import SimpleNamespace

from broker.metadata.levels import LARGE_BATCHES
from broker.replicas.large_batches import NO_SPACE, LargeBatches, space_error
from chronik._kafka.errors import ErrorCode
from tests.unit.wal.helpers import add
from tests.unit.wal.small_disk import RESERVE, SETTINGS, Disk
from wal.troubles import Troubles


def test_the_level_is_raised_once_and_only_without_older_nodes():
    image = SimpleNamespace(feature_level=4, brokers={1: SimpleNamespace(feature_level=LARGE_BATCHES), 2: SimpleNamespace(feature_level=4)})
    spawned = []

    async def submit(operation, _):
        image.feature_level = operation.level

    large = LargeBatches(SimpleNamespace(submit=submit), lambda: image, SimpleNamespace(spawn=spawned.append))
    assert large.ask().code == ErrorCode.MESSAGE_TOO_LARGE and not spawned
    image.brokers[2].feature_level = LARGE_BATCHES
    assert large.ask().code == large.ask().code == ErrorCode.REQUEST_TIMED_OUT
    (raising,) = spawned
    asyncio.run(raising)
    assert large.ask() is None


def test_a_batch_is_refused_while_the_journal_cannot_grow_for_it():
    disk, troubles, size = Disk(3 * RESERVE), Troubles(), SETTINGS.entry_bytes_max
    assert space_error(disk.store, troubles, SETTINGS.ordinary_bytes_max) is None and not troubles.shown()
    assert space_error(disk.store, troubles, size).code == ErrorCode.KAFKA_STORAGE_ERROR and NO_SPACE in troubles.shown()
    disk.fs.faults.free_bytes += disk.store.missing_space_bytes(size)
    assert space_error(disk.store, troubles, size) is None
    add(disk.log, 1, size)
    disk.work()
    assert disk.log.flushed_index == 1
