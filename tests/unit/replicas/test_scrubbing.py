"""Checks of old segments on the (simulated) disk: damage that no client has read is found, at a bounded rate, also over restarts."""

from __future__ import annotations

import itertools

import pytest

from broker.replicas.scrubbing import SAVE_INTERVAL_MS
from tests.unit.replicas.scrubbing_world import INTERVAL_MS, LAG_MS, Scrubbed
from tests.unit.wal.helpers import settle


def test_damage_in_an_old_segment_quarantines_the_replica() -> None:
    one = Scrubbed()
    one.node.fs.flip_bit(one.path(1), 2 * 4096 + 100)
    one.run()
    one.heal()
    assert "wal_0_0000000" in one.log.quarantined and "checksum of the payload is wrong" in one.log.quarantined
    assert one.scrubbing.damaged_segments == 1 and not one.scrubbing.waiting


def test_a_missing_segment_is_damage_but_a_released_one_is_not() -> None:
    one = Scrubbed()
    one.node.fs.remove(one.path(1))
    one.run()
    one.heal()
    assert "the file is missing" in one.log.quarantined
    other = Scrubbed(rate=1)
    other.run(0)
    state = other.node.partition.capture()
    assert state is not None
    other.log.release(60)
    settle(other.node.store)
    other.run(INTERVAL_MS)
    assert not other.log.quarantined and other.scrubbing.damaged_segments == 0


@pytest.mark.parametrize("in_sync", [(), (2,)], ids=["alone", "two of three"])
def test_a_replica_that_the_partition_needs_stays_in_use(in_sync: tuple[int, ...], caplog: pytest.LogCaptureFixture) -> None:
    one = Scrubbed(in_sync=in_sync)
    one.node.fs.flip_bit(one.path(0), 4096 + 200)
    one.run()
    one.heal()
    assert not one.log.quarantined and len(one.scrubbing.waiting) == 1 and "topic-0: an old segment is damaged; " in caplog.text
    assert one.scrubbing.completed_ms > 0, "the other segments are checked, too"
    one.node.wall_ms += INTERVAL_MS
    one.run()
    assert one.scrubbing.damaged_segments == 1 and caplog.text.count("is damaged") == 1, "reported once"
    one.in_sync = (2, 3)
    one.heal()
    assert one.log.quarantined and not one.scrubbing.waiting


def test_nodes_never_quarantine_their_replicas_at_the_same_time() -> None:
    nodes = [Scrubbed() for _ in range(3)]
    for number, one in enumerate(nodes, 1):
        one.scrubbing._node = number
        one.node.fs.flip_bit(one.path(0), 4096 + 200)
        one.run()
    found: list[tuple[int, int]] = []
    for _ in range(100):
        for number, one in enumerate(nodes, 1):
            one.node.wall_ms += LAG_MS // 10
            one.run(0)
            if one.log.quarantined and number not in {seen for seen, _ in found}:
                found.append((number, one.node.wall_ms))
    times = [at for _, at in found]
    assert len(found) == 3 and all(later - earlier >= 2 * LAG_MS for earlier, later in itertools.pairwise(times))


def test_a_sector_that_stays_unreadable_is_damage() -> None:
    one = Scrubbed()
    one.node.store.access.now_ms = one.node.timers.now_ms
    one.node.fs.faults.path_part = one.path(1)
    one.node.fs.faults.read_errors = 5
    one.run()
    assert not one.log.quarantined and one.scrubbing.completed_ms > 0, "the disk was unavailable for some seconds"
    one.node.fs.faults.read_errors = 1000
    one.node.wall_ms += INTERVAL_MS
    one.run()
    one.heal()
    assert "reading failed" in one.log.quarantined


def test_rate_is_bounded_and_rounds_have_an_interval() -> None:
    one = Scrubbed(rate=1000)
    size = sum(segment.size_bytes for segment in one.log.sealed.segments())
    one.run(2_000)
    assert 0 < one.scrubbing.checked_bytes < size
    one.run(2 * size)
    assert one.scrubbing.checked_bytes == size and one.scrubbing.completed_ms == one.node.wall_ms
    one.run()
    assert one.scrubbing.checked_bytes == size
    one.node.wall_ms += INTERVAL_MS
    one.run(2 * size)
    assert one.scrubbing.checked_bytes == 2 * size
    off = Scrubbed(rate=0)
    off.run()
    assert off.scrubbing.checked_bytes == 0


def test_a_restart_continues_the_round() -> None:
    one = Scrubbed(rate=1)
    one.node.timers.advance(SAVE_INTERVAL_MS)
    one.run(0)
    first, rest = one.scrubbing.checked_bytes, sum(segment.size_bytes for segment in one.log.sealed.segments()[1:])
    assert first
    again = Scrubbed(one.node)
    again.run()
    assert again.scrubbing.checked_bytes == rest
