"""Appends: permission, time of the response, stamping, proposals."""

from __future__ import annotations

import pytest

from broker.partition.api import AppendResult
from broker.partition.appending import ENTRY_BATCHES_MAX
from broker.partition.config import TopicConfig
from chronik._base.errors import InvariantError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER
from chronik._kafka.records.reader import read_batch, read_batches
from tests.unit.partition.fakes import Replica, batch, idempotent
from wal.entry import EntryKind


@pytest.fixture
def leader() -> Replica:
    replica = Replica()
    replica.lead()
    return replica


def test_replica_that_does_not_lead_refuses() -> None:
    assert Replica().append(batch())[0].error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_offsets_count_only_records(leader: Replica) -> None:
    assert leader.produce(batch(3)).base_offset == 0
    leader.depose(2)
    leader.lead(3)
    assert leader.produce(batch(2)).base_offset == 3
    assert leader.partition.high_watermark == leader.partition.log_end_offset == 5


def test_acks_all_waits_for_commit_not_for_the_flush(leader: Replica) -> None:
    answers = leader.append(batch())
    leader.collect()
    leader.flush()
    assert answers == []
    leader.commit()
    assert [a.error for a in answers] == [ErrorCode.NONE]


def test_acks_1_waits_for_the_commit(leader: Replica) -> None:
    answers = leader.append(batch(), acks=1)
    leader.collect()
    leader.flush()
    assert answers == []
    leader.commit()
    assert [(a.error, a.base_offset) for a in answers] == [(ErrorCode.NONE, 0)]


def test_acks_0_responds_at_once(leader: Replica) -> None:
    assert [a.error for a in leader.append(batch(), acks=0)] == [ErrorCode.NONE]


def test_requests_share_an_entry_and_are_stamped_in_place(leader: Replica) -> None:
    answers = [leader.append(batch(n)) for n in (1, 2, 3)]
    assert leader.partition.log_end_offset == 6 and leader.partition.high_watermark == 0
    (entry,) = leader.collect()
    assert entry.kind == EntryKind.DATA and entry.record_count == 6 and len(entry.chunks) == 3
    headers = [HEADER.unpack_from(chunk) for chunk in entry.chunks]
    assert [(h[0], h[2]) for h in headers] == [(0, 1), (1, 1), (3, 1)]
    leader.commit()
    assert [a[0].base_offset for a in answers] == [0, 1, 3]
    assert entry.max_timestamp == 1_700_000_000_002


def test_requests_beyond_the_entry_size_go_into_the_next(leader: Replica) -> None:
    for _ in range(3):
        leader.append(batch(size=1000))
    assert leader.partition.pending_bytes == leader.pending_reported > 3000
    entries = leader.collect(max_bytes=2400)
    assert [len(e.chunks) for e in entries] == [2, 1]
    assert leader.partition.pending_bytes == leader.pending_reported == 0


def test_an_entry_has_a_limited_number_of_batches(leader: Replica) -> None:
    for _ in range(ENTRY_BATCHES_MAX // 50 + 1):
        leader.append(batch() * 50)
    assert [entry.record_count for entry in leader.collect()] == [ENTRY_BATCHES_MAX, 50]


def test_request_above_the_proposal_limit_has_its_own_entry(leader: Replica) -> None:
    leader.append(batch(size=5000))
    leader.append(batch(size=10))
    assert [e.record_count for e in leader.collect(max_bytes=1000)] == [1, 1]


def test_request_is_appended_completely_or_not_at_all(leader: Replica) -> None:
    bad = batch()
    bad[-1] ^= 1
    assert leader.append(batch() + bad)[0].error is ErrorCode.CORRUPT_MESSAGE
    assert leader.partition.log_end_offset == 0 and leader.partition.pending_bytes == 0
    assert leader.produce(batch(2) + batch(3)).base_offset == 0
    assert leader.partition.high_watermark == 5


def test_full_disk_is_a_retriable_error(leader: Replica) -> None:
    leader.full = True
    assert leader.append(batch())[0].error is ErrorCode.KAFKA_STORAGE_ERROR
    leader.full = False
    assert leader.produce(batch()).error is ErrorCode.NONE


def test_pending_bytes_are_limited(leader: Replica) -> None:
    replica = Replica()
    replica.partition._appender._context = replica.partition._context._replace(max_pending_bytes=2000)
    replica.lead()
    assert replica.append(batch(size=1500)) == []
    assert replica.append(batch(size=1500))[0].error is ErrorCode.REQUEST_TIMED_OUT
    replica.collect()
    assert replica.append(batch(size=1500)) == []


def test_transactional_batch_without_coordinator_is_refused(leader: Replica) -> None:
    from chronik._kafka.records.builder import build_batch
    from chronik._kafka.records.reader import Record

    records = build_batch([Record(0, 1, None, b"")], producer=(1, 0, 0), attributes=0x10)
    assert leader.append(records)[0].error is ErrorCode.INVALID_TXN_STATE


def test_timestamps_outside_the_allowed_range_are_refused(leader: Replica) -> None:
    assert leader.append(batch(timestamp=leader.wall_ms + 3_600_001))[0].error is ErrorCode.INVALID_TIMESTAMP
    leader.partition.configure(TopicConfig(timestamp_before_max_ms=1000))
    assert leader.append(batch(timestamp=leader.wall_ms - 1001))[0].error is ErrorCode.INVALID_TIMESTAMP
    assert leader.append(batch(timestamp=-1)) == []


def test_log_append_time_replaces_the_timestamp() -> None:
    replica = Replica(TopicConfig(log_append_time=True))
    replica.lead()
    answer = replica.produce(batch(2, timestamp=5))
    assert answer.log_append_time_ms == replica.wall_ms
    (chunk,) = replica.read(0).chunks
    assert [r.timestamp for r in read_batch(chunk)] == [replica.wall_ms] * 2
    import crc32c

    assert int.from_bytes(chunk[17:21], "big") == crc32c.crc32c(chunk[21:])


@pytest.mark.parametrize("target", [0, 1, 2, 3, 4])
@pytest.mark.parametrize("source", [0, 1, 2, 3, 4])
def test_recompression(source: int, target: int) -> None:
    replica = Replica(TopicConfig(compression_codec=target))
    replica.lead()
    assert replica.produce(batch(5, codec=source) + batch(2, codec=source)).error is ErrorCode.NONE
    data = b"".join(replica.read(0).chunks)
    assert data[22] & 7 == target
    assert [r.offset for r in read_batches(data)] == list(range(7))
    assert int.from_bytes(data[17:21], "big") == __import__("crc32c").crc32c(data[21 : 12 + int.from_bytes(data[8:12], "big")])


def test_lost_leadership_is_a_definite_error_only_before_the_proposal(leader: Replica) -> None:
    proposed, flushed = leader.append(batch()), leader.append(batch(), acks=1)
    leader.collect()
    waiting, only_flush = leader.append(batch()), leader.append(batch(), acks=1)
    leader.depose(2)
    assert [a[0].error for a in (proposed, flushed)] == [ErrorCode.REQUEST_TIMED_OUT] * 2
    assert [a[0].error for a in (waiting, only_flush)] == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 2
    assert leader.pending_reported == 0 and leader.partition.waiting_appends == 0
    leader.commit()
    assert len(proposed) == 1, "the entry is committed later by another leader"


def test_no_definite_producer_errors_without_a_lease(leader: Replica) -> None:
    """The producer state may be old, and producers stop after OUT_OF_ORDER_SEQUENCE_NUMBER."""
    assert leader.produce(idempotent(0)).error is ErrorCode.NONE
    leader.append(idempotent(5))
    assert leader.produce(idempotent(5)).error is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    leader.group.has_successor = True
    assert leader.produce(idempotent(5)).error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    leader.group.has_successor = leader.group.lease = False
    assert leader.produce(idempotent(5)).error is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_refused_proposal_returns_not_leader(leader: Replica) -> None:
    before = leader.append(batch())
    leader.collect()
    leader.group.refusing = True
    refused = leader.append(batch(2))
    leader.collect()
    leader.group.refusing = False
    leader.partition.on_progress()
    assert [a.error for a in refused] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    after = leader.append(batch(3))
    leader.collect()
    leader.commit()
    assert (before[0].base_offset, after[0].base_offset) == (0, 1)
    assert leader.partition.high_watermark == 4


def test_only_acks_0_requires_a_lease(leader: Replica) -> None:
    leader.group.lease = False
    assert leader.append(batch(), acks=0)[0].error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert leader.append(batch(), acks=1) == []
    assert leader.append(batch(), acks=-1) == []


def test_callback_may_append_again(leader: Replica) -> None:
    second: list[int] = []

    def again(_: object) -> None:
        leader.partition.append(memoryview(batch()), -1, lambda r: second.append(r.base_offset))

    leader.partition.append(memoryview(batch()), -1, again)
    leader.collect()
    leader.commit()
    leader.collect()
    leader.commit()
    assert second == [1]


class TestMinInsyncReplicas:
    """Too few replicas before the append, and after it."""

    @staticmethod
    def three(minimum: int, voters: tuple[int, ...] = (1, 2, 3)) -> Replica:
        replica = Replica(TopicConfig(min_insync_replicas=minimum), voters)
        replica.lead()
        for node in voters:
            replica.group.match[node] = replica.group.log.last_index
        return replica

    def test_too_few_in_sync_replicas_refuse_the_append(self) -> None:
        replica = self.three(2)
        replica.group.match = dict.fromkeys((1, 2, 3), 0)
        replica.partition.on_progress()
        assert replica.append(batch())[0].error is ErrorCode.NOT_ENOUGH_REPLICAS
        assert replica.append(batch(), acks=1) == [], "does not apply to acks=1"

    def test_only_acks_all_waits_for_more_than_a_majority(self):
        replica = self.three(3)
        for_all, for_one = replica.append(batch()), replica.append(idempotent(0), acks=1)
        retry = replica.append(idempotent(0), acks=1)
        replica.collect()
        replica.flush()
        replica.group.match[2] = replica.group.log.last_index
        replica.commit()
        assert (for_all, [one.base_offset for one in for_one + retry]) == ([], [1, 1])
        replica.group.match[3] = replica.group.log.last_index
        replica.partition.on_progress()
        assert [one.base_offset for one in for_all] == [0]

    def test_a_replica_that_catches_up_counts_at_once(self):
        replica = self.three(2)
        replica.group.match = dict.fromkeys((1, 2, 3), 0)
        assert replica.append(batch())[0].error is ErrorCode.NOT_ENOUGH_REPLICAS
        replica.group.match[2] = replica.group.log.last_index
        replica.partition.on_progress()
        assert replica.append(batch()) == []

    def test_replica_that_caught_up_recently_is_in_sync(self) -> None:
        replica = self.three(2)
        replica.group.match = dict.fromkeys((1, 2, 3), 0)
        replica.group.at_end[2] = replica.clock.now
        replica.partition.on_progress()
        assert replica.append(batch()) == []
        assert replica.partition.isr() == (1, 2)
        replica.clock.now += 30_001
        assert replica.append(batch())[0].error is ErrorCode.NOT_ENOUGH_REPLICAS

    def test_minimum_above_the_majority_waits_for_more_replicas(self) -> None:
        replica = self.three(3)
        answers = replica.append(batch())
        replica.collect()
        replica.group.match[2] = replica.group.log.last_index
        replica.flush()
        replica.commit()
        assert replica.partition.high_watermark == 1 and answers == []
        replica.group.match[3] = replica.group.log.last_index
        replica.partition.on_progress()
        assert [a.error for a in answers] == [ErrorCode.NONE]

    def test_majority_is_enough_if_it_reaches_the_minimum(self) -> None:
        replica = self.three(2)
        answers = replica.append(batch())
        replica.collect()
        replica.commit()
        assert [a.error for a in answers] == [ErrorCode.NONE]

    def test_minimum_applies_to_coordinators(self) -> None:
        replica = self.three(2)
        replica.group.match = dict.fromkeys((1, 2, 3), 0)
        replica.partition.on_progress()
        answers: list[AppendResult] = []
        replica.partition.append_prepared([batch()], answers.append)
        assert [a.error for a in answers] == [ErrorCode.NOT_ENOUGH_REPLICAS]

    def test_coordinator_can_stop_waiting_for_replicas(self) -> None:
        replica = self.three(3)
        answers: list[AppendResult] = []
        replica.partition.append_prepared([batch()], answers.append)
        replica.partition.stop_waiting_for_replicas()
        replica.collect()
        replica.flush()
        replica.commit()
        assert answers == [] and replica.partition.high_watermark == 1
        replica.partition.stop_waiting_for_replicas()
        assert [a.error for a in answers] == [ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND]

    def test_lost_leadership_while_waiting_for_replicas_is_unknown(self) -> None:
        replica = self.three(3)
        answers = replica.append(batch())
        replica.collect()
        replica.flush()
        replica.commit()
        replica.depose(2)
        assert [a.error for a in answers] == [ErrorCode.REQUEST_TIMED_OUT]


def test_apply_refuses_a_gap(leader: Replica) -> None:
    leader.append(batch())
    (entry,) = leader.collect()
    entry.base_offset = 1
    with pytest.raises(InvariantError):
        leader.partition.apply([entry])
