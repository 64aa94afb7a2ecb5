"""A partition whose log has ranges of emptied entries."""

from __future__ import annotations

import pytest

from broker.partition.cleaning.scope import Scope, scope_of
from broker.partition.config import TopicConfig
from broker.partition.reading import EMPTY_READS_MAX
from chronik._base.errors import InvariantError
from chronik._kafka.records.batch import walk_header
from chronik._kafka.records.reader import read_batches
from tests.unit.partition.fakes import Replica, batch
from wal.api import SegmentSummary
from wal.entry import range_entry


def test_a_state_from_inside_a_range_continues_at_its_end():
    partition = Replica().partition
    partition.apply([range_entry(1, 1, 5, 0, 10)])
    with pytest.raises(InvariantError):
        partition.apply([range_entry(1, 6, 9, 8, 30)])
    partition.apply([range_entry(1, 3, 9, 4, 30)])
    assert (partition.high_watermark, partition.capture().index) == (30, 9)


def test_a_fetch_that_finds_nothing_for_long_moves_the_consumer_on():
    replica, count = Replica(), EMPTY_READS_MAX + 5
    replica.lead()
    for _ in range(count + 1):
        replica.produce(batch(1))
    entries = replica.group.log.all
    entries[1:-1] = [range_entry(one.term, one.index, one.index, one.base_offset, one.base_offset + 1) for one in entries[1:-1]]
    bridge = b"".join(replica.read(0, 1).chunks)
    assert list(read_batches(bridge)) == [] and walk_header(bridge, 0)[2] == EMPTY_READS_MAX
    for offset, max_bytes in ((EMPTY_READS_MAX + 1, 1), (0, 1 << 20)):
        assert [record.offset for record in read_batches(b"".join(replica.read(offset, max_bytes).chunks))] == [count]


def test_a_log_with_gap_frames_is_compacted_without_enough_new_records():
    clean, dirty = SegmentSummary(1, 1, 0, 50, 9000, 1, 1, 0, 1), SegmentSummary(2, 51, 50, 60, 1000, 1, 1, 0, -1)
    for segments, expected in (([clean], Scope(1, 0, 0.0)), ([clean, dirty], Scope(2, 50, 0.1))):
        assert scope_of(segments, 60, -1, TopicConfig(compacted=True), 5) is None
        assert scope_of(segments, 60, -1, TopicConfig(compacted=True), 5, outdated=True) == expected
