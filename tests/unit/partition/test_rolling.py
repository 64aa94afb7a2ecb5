"""When a partition begins a new segment, and what it gives back when records are deleted."""

from __future__ import annotations

import pytest

from broker.partition.config import TopicConfig
from broker.partition.retention import entries_bytes
from broker.partition.rolling import EMPTIED_BYTES_MIN, Rolling
from chronik._kafka.errors import ErrorCode
from tests.unit.partition.fakes import TOPIC_ID, Replica, batch, idempotent
from wal.api import SegmentSummary
from wal.entry import group_id

HOUR = 3_600_000


def segments_of(replica: Replica) -> list[tuple[int, int]]:
    return [(segment.first_offset, segment.end_offset) for segment in replica.partition.segments()]


def visit(replica: Replica) -> bool:
    """What the periodic work does with each replica."""
    return replica.partition.maybe_start_segment(replica.partition.segments()[-1])


def delete(replica: Replica, offset: int) -> None:
    answers: list[ErrorCode] = []
    replica.partition.advance_log_start(offset, lambda error, _: answers.append(error))
    replica.collect()
    replica.flush()
    replica.commit()
    assert answers == [ErrorCode.NONE]


def test_a_segment_ends_before_it_would_exceed_its_size() -> None:
    replica = Replica(TopicConfig(segment_bytes=3_000))
    replica.lead()
    for _ in range(6):
        replica.append(batch(10, size=100))  # 1,200 bytes
        replica.collect()
    replica.commit()  # all at once, as on a follower
    assert segments_of(replica) == [(0, 20), (20, 40), (40, 60)]


def test_the_log_learns_how_far_its_segments_are_chosen() -> None:
    replica = Replica(TopicConfig(segment_bytes=3_000))
    replica.lead()
    replica.append(batch(10, size=100))
    replica.collect()
    replica.commit()
    log = replica.group.log
    assert (log.segment_bytes, log.applied_index) == (3_000, log.last_index)


def test_requests_that_arrive_together_do_not_make_a_larger_segment() -> None:
    replica = Replica(TopicConfig(segment_bytes=10_000))
    replica.lead()
    for _ in range(20):
        replica.append(batch(10, size=100))  # 1,200 bytes
    replica.collect()
    replica.commit()
    assert segments_of(replica) == [(0, 80), (80, 160), (160, 200)]


def test_a_segment_begins_with_the_state_after_its_predecessor() -> None:
    replica = Replica(TopicConfig(segment_bytes=1_000))
    replica.lead()
    for sequence in range(9):
        replica.produce(idempotent(sequence // 2, producer_id=sequence % 2))
    (state, _) = replica.group.log.starts[0]
    again = Replica()
    assert again.partition.restore(state) == state.index
    again.partition.apply(replica.group.log.all[state.index :])
    assert again.partition.snapshot() == replica.partition.snapshot()


def test_a_changed_segment_size_acts_at_once() -> None:
    replica = Replica()
    replica.lead()
    replica.produce(batch(10, size=100))
    replica.partition.configure(TopicConfig(segment_bytes=1_000))
    replica.produce(batch(1))
    assert segments_of(replica) == [(0, 10), (10, 11)]
    assert replica.checks_wanted == 3, "retention is checked after a change of settings and after a new segment"


def test_segments_are_not_smaller_than_the_state_that_they_begin_with() -> None:
    """Otherwise a partition with many producers would write more states than records."""
    replica = Replica(TopicConfig(segment_bytes=1_000))
    replica.lead()
    for producer in range(200):
        replica.produce(idempotent(0, producer_id=producer))
    summaries = replica.partition.segments()
    assert 3 < len(summaries) < 20
    assert all(entries_bytes(one) > 0.9 * one.state_bytes for one in summaries[1:-1])


def test_an_idle_partition_begins_a_segment_after_segment_ms() -> None:
    replica = Replica(TopicConfig(segment_ms=HOUR))
    replica.lead()
    replica.produce(batch(5))
    replica.wall_ms += HOUR - 1
    assert not visit(replica)
    replica.wall_ms += 1
    assert visit(replica)
    assert segments_of(replica) == [(0, 5), (5, 5)]
    replica.wall_ms += 9 * HOUR
    assert not visit(replica), "the new segment is empty"


@pytest.mark.parametrize(("compacted", "begins"), [(True, True), (False, False)])
def test_a_segment_of_a_compacted_topic_ends_after_max_compaction_lag(compacted: bool, begins: bool) -> None:
    replica = Replica(TopicConfig(compacted=compacted, max_compaction_lag_ms=HOUR))
    replica.lead()
    replica.produce(batch(5))
    replica.wall_ms += HOUR
    assert visit(replica) is begins


def test_jitter_spreads_the_time_over_partitions() -> None:
    config = TopicConfig(segment_ms=HOUR, segment_jitter_ms=HOUR // 2)

    def due(partition: int, age_ms: int) -> bool:
        return Rolling(group_id(TOPIC_ID, partition), config).is_due(SegmentSummary(1, 1, 0, 5, 100, -1, 0, 0), False, age_ms)

    assert all(due(number, HOUR) and not due(number, HOUR // 2 - 1) for number in range(100))
    assert 30 < sum(due(number, HOUR * 3 // 4) for number in range(100)) < 70


def test_a_segment_is_not_begun_inside_a_written_one() -> None:
    """After a restart, entries are applied again that are in segments already."""
    replica = Replica(TopicConfig(segment_bytes=300))
    replica.group.log.written_index = 5
    replica.lead()
    for _ in range(3):
        replica.produce(batch(1, size=200))
    assert segments_of(replica) == [(0, 3)]
    for _ in range(2):
        replica.produce(batch(1, size=200))
    assert segments_of(replica) == [(0, 4), (4, 5)]


@pytest.mark.parametrize(
    ("config", "age_ms", "size", "begins"),
    [
        (TopicConfig(retention_ms=HOUR), HOUR, 100, True),
        (TopicConfig(retention_ms=HOUR), HOUR - 1, 100, False),
        (TopicConfig(retention_ms=-1), 5 * HOUR, 100, False),
        (TopicConfig(retention_ms=-1), 0, EMPTIED_BYTES_MIN, True),
    ],
)
def test_space_of_deleted_records_is_given_back_in_an_idle_partition(config: TopicConfig, age_ms: int, size: int, begins: bool) -> None:
    replica = Replica(config)
    replica.lead()
    for _ in range(2):
        assert replica.produce(batch(1, size=size // 2)).error is ErrorCode.NONE
    replica.wall_ms += age_ms
    assert not visit(replica)
    delete(replica, -1)
    assert visit(replica) is begins


def test_an_emptied_segment_of_an_earlier_version_is_replaced() -> None:
    """Its age is not known."""
    old = SegmentSummary(1, 1, 0, 5, 100, -1, -1, 0)
    rolling = Rolling(group_id(TOPIC_ID, 0), TopicConfig())
    assert rolling.is_due(old, True, 9 * HOUR) and not rolling.is_due(old, False, 9 * HOUR)


def test_deleted_records_are_released_on_every_replica() -> None:
    leader, follower = Replica(), Replica(TopicConfig(file_delete_delay_ms=7))
    leader.lead()
    leader.produce(batch(5))
    delete(leader, 3)
    follower.follow(leader.group.log.all)
    follower.commit()
    assert leader.group.log.start_offset == follower.group.log.start_offset == 3
    assert (leader.group.log.delete_delay_ms, follower.group.log.delete_delay_ms) == (60_000, 7)


def test_a_log_without_records_has_no_largest_timestamp() -> None:
    replica = Replica()
    replica.lead()
    assert replica.produce(batch(1, replica.wall_ms + HOUR // 2)).error is ErrorCode.NONE
    delete(replica, -1)
    assert replica.list_offset(-3) == replica.list_offset(5) == (ErrorCode.NONE, -1, -1, -1)
    replica.produce(batch(1, 1_700_000_000_000))
    assert replica.list_offset(-3) == (ErrorCode.NONE, 1_700_000_000_000, 1, 1)


def test_a_release_that_a_crash_has_lost_is_repeated() -> None:
    """The checkpoint had the state after a deletion, but the journal not yet the new log start."""
    replica = Replica()
    replica.lead()
    replica.produce(batch(5))
    delete(replica, 3)
    again = replica.make_partition()
    replica.group.log.start_offset = 0
    again.restore(replica.partition.capture())
    again.attach(replica.group)  # type: ignore[arg-type]
    assert replica.group.log.start_offset == 3


def test_a_damaged_replica_begins_no_segment() -> None:
    replica = Replica(TopicConfig(segment_ms=HOUR))
    replica.lead()
    replica.produce(batch(5))
    replica.wall_ms += HOUR
    replica.group.log.quarantined = "bad checksum"
    assert not visit(replica)
