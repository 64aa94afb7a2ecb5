"""Idempotent producers: retries, order, fencing, failover, expiry (KIP-98, KIP-360)."""

from __future__ import annotations

import pytest

from broker.partition import producers
from broker.partition.api import AppendResult
from broker.partition.config import TopicConfig
from broker.partition.expiry import CHECK_INTERVAL_MS, ProducerExpiry, fair_share
from broker.partition.producer_entry import ProducerEntry
from chronik._kafka.errors import ErrorCode
from tests.unit.partition.fakes import Replica, batch, idempotent
from wal.entry import EntryKind

MAX = 0x7FFFFFFF


@pytest.fixture
def leader() -> Replica:
    replica = Replica()
    replica.lead()
    return replica


def error_of(replica: Replica, records: bytearray) -> ErrorCode:
    (answer,) = replica.append(records)
    return answer.error


def resent(replica: Replica, records: bytearray) -> AppendResult:
    """The result of a batch out of sequence, which is refused once."""
    assert error_of(replica, records) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    return replica.produce(records)


def test_a_producer_from_before_an_outage_continues_after_a_gap(leader: Replica) -> None:
    leader.outage_number = 8
    for producer_id in (7, 8):
        leader.produce(idempotent(0, producer_id=producer_id))
    assert resent(leader, idempotent(5)).error is ErrorCode.NONE
    assert leader.produce(idempotent(6)).error is ErrorCode.NONE
    assert resent(leader, idempotent(5, producer_id=8)).error is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    for _ in range(2):
        assert error_of(leader, idempotent(3)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_retries_of_the_last_five_batches_get_their_original_offsets(leader: Replica) -> None:
    for sequence in range(6):
        assert leader.produce(idempotent(sequence)).base_offset == sequence
    for sequence in range(1, 6):
        (answer,) = leader.append(idempotent(sequence))
        assert (answer.error, answer.base_offset) == (ErrorCode.NONE, sequence)
    assert error_of(leader, idempotent(0)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert leader.partition.log_end_offset == 6


@pytest.mark.parametrize("acks", [-1, 1])
def test_retry_responds_after_the_original_is_committed(leader: Replica, acks: int) -> None:
    original = leader.append(idempotent(0, 3))
    early = leader.append(idempotent(0, 3), acks)
    leader.collect()
    late = leader.append(idempotent(0, 3), acks)
    leader.flush()
    assert original == early == late == []
    leader.commit()
    assert [a[0].base_offset for a in (original, early, late)] == [0, 0, 0]
    assert leader.partition.high_watermark == 3


def test_retry_fails_with_its_unproposed_original(leader: Replica) -> None:
    original, repeated = leader.append(idempotent(0)), leader.append(idempotent(0))
    leader.depose(2)
    assert [a[0].error for a in (original, repeated)] == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 2


def test_sequence_gap_and_old_epoch_are_refused(leader: Replica) -> None:
    leader.produce(idempotent(0, 2, epoch=3))
    assert resent(leader, idempotent(3, epoch=3)).error is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert error_of(leader, idempotent(2, epoch=2)) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert resent(leader, idempotent(2, epoch=4)).error is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert leader.produce(idempotent(0, epoch=4)).base_offset == 2
    assert error_of(leader, idempotent(2, epoch=3)) is ErrorCode.INVALID_PRODUCER_EPOCH


def test_sequences_are_checked_against_uncommitted_batches(leader: Replica) -> None:
    assert leader.append(idempotent(0)) == [] and leader.append(idempotent(1)) == []
    assert resent(leader, idempotent(3)).error is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    leader.collect()
    leader.commit()
    assert not leader.partition.producers.overlay


def test_unknown_producer_may_start_at_any_sequence(leader: Replica) -> None:
    assert resent(leader, idempotent(1000)).error is ErrorCode.NONE
    assert leader.produce(idempotent(1001)).error is ErrorCode.NONE


def test_sequences_wrap_to_0(leader: Replica) -> None:
    assert resent(leader, idempotent(MAX - 1, 3)).error is ErrorCode.NONE  # MAX-1, MAX, 0
    assert leader.produce(idempotent(1)).error is ErrorCode.NONE
    assert leader.produce(idempotent(MAX - 1, 3)).base_offset == 0
    assert resent(leader, idempotent(MAX, producer_id=8)).error is ErrorCode.NONE
    assert leader.produce(idempotent(0, producer_id=8)).error is ErrorCode.NONE


def test_request_may_not_mix_retried_and_new_batches(leader: Replica) -> None:
    assert leader.produce(idempotent(0) + idempotent(1)).base_offset == 0
    (answer,) = leader.append(idempotent(0) + idempotent(1))
    assert (answer.error, answer.base_offset) == (ErrorCode.NONE, 0)
    assert error_of(leader, idempotent(1) + idempotent(2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert error_of(leader, idempotent(2) + idempotent(2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert error_of(leader, idempotent(1) + batch()) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert leader.partition.log_end_offset == 2


def test_failed_request_does_not_change_the_producer_state(leader: Replica) -> None:
    bad = batch()
    bad[-1] ^= 1
    assert error_of(leader, idempotent(0) + bad) is ErrorCode.CORRUPT_MESSAGE
    assert not leader.partition.producers.overlay
    assert leader.produce(idempotent(0)).base_offset == 0


def test_retries_after_failover_get_the_original_offset(leader: Replica) -> None:
    leader.produce(batch(4))
    leader.append(idempotent(0, 2))
    leader.collect()
    follower = Replica()
    follower.follow(leader.group.log.all)
    leader.depose(2)
    follower.lead(2)  # commits what the old leader had proposed
    (answer,) = follower.append(idempotent(0, 2))
    assert (answer.error, answer.base_offset) == (ErrorCode.NONE, 4)
    assert follower.produce(idempotent(2)).base_offset == 6


def test_retry_after_truncation_is_a_new_batch(leader: Replica) -> None:
    leader.produce(idempotent(0))
    leader.append(idempotent(1))
    leader.collect()
    leader.depose(2)
    leader.group.log.truncate(leader.group.log.last_index)
    leader.lead(3)
    assert leader.produce(idempotent(1)).base_offset == 1


def test_refused_proposal_is_removed_from_the_overlay(leader: Replica) -> None:
    leader.append(idempotent(0))
    leader.collect()
    leader.group.refusing = True
    leader.append(idempotent(1))
    leader.collect()
    leader.group.refusing = False
    answers = leader.append(idempotent(1))
    assert answers == []
    leader.collect()
    leader.commit()
    assert answers[0].base_offset == 1
    assert [b.base_sequence for b in leader.partition.producers.applied[7].batches] == [0, 1]


def test_expiry_is_replicated_as_a_command(leader: Replica) -> None:
    leader.produce(idempotent(0, producer_id=1))
    leader.produce(idempotent(0, producer_id=2))
    day = leader.partition.config.producer_id_expiration_ms
    leader.partition.tick(0)
    leader.produce(idempotent(1, producer_id=2))
    leader.partition.tick(CHECK_INTERVAL_MS)
    leader.partition.tick(day)
    (command,) = leader.collect()
    assert command.kind == EntryKind.COMMAND and command.record_count == 0
    follower = Replica()
    follower.follow(leader.group.log.all)
    follower.commit()
    leader.commit()
    assert list(leader.partition.producers.applied) == list(follower.partition.producers.applied) == [2]
    assert leader.produce(batch()).base_offset == 3, "commands consume no offsets"


def test_number_of_producers_is_limited_in_the_same_way_on_all_replicas(leader: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients choose their producer ids. One could otherwise fill the memory of all nodes, with one small batch for each id."""
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 20)
    honest = 0
    restored = Replica()
    for number in range(200):
        leader.produce(idempotent(0, producer_id=1_000 + number))
        if number % 10 == 0:
            assert leader.produce(idempotent(honest, producer_id=1)).error is ErrorCode.NONE
            honest += 1
        if number == 100:
            state = leader.partition.capture()
        assert len(leader.partition.producers.applied) <= 20
    assert len(leader.partition.producers.applied[1].batches) == 5, "the one that is used stays"
    entries = leader.group.log.all
    follower = Replica()
    follower.follow(entries)
    follower.commit()
    restored.follow(entries)
    restored.group.applied_index = restored.partition.restore(state)
    restored.commit()
    assert leader.partition.snapshot() == follower.partition.snapshot() == restored.partition.snapshot()


def test_partitions_share_the_producers_of_a_node() -> None:
    assert fair_share([], 100) == 100
    assert fair_share([5, 90, 5], 100) == 100, "all have room"
    assert fair_share([5, 500, 5, 300], 100) == 45
    expiry = ProducerExpiry()
    known = {number: ProducerEntry(0, (), number) for number in range(50)}
    expiry.due(0, known, 1_000_000, 45, CHECK_INTERVAL_MS)
    known |= {number: ProducerEntry(0, (), 50 + number) for number in range(40)}
    assert sorted(expiry.due(10, known, 1_000_000, 45, CHECK_INTERVAL_MS)) == list(range(40, 45)), "the longest unused"


@pytest.mark.parametrize(("settings", "expired_at_ms"), [({}, 10_000), ({"producer.id.expiration.check.interval.ms": 500}, 5_500)])
def test_a_producer_expires_at_most_one_check_interval_late(leader: Replica, settings: dict[str, int], expired_at_ms: int) -> None:
    leader.partition.configure(TopicConfig.parse({}, {"producer.id.expiration.ms": 5_000, **settings}))
    leader.partition.tick(0)
    leader.produce(idempotent(0))
    assert next(now_ms for now_ms in range(500, 20_000, 500) if leader.partition.tick(now_ms)) == expired_at_ms


def test_active_producer_does_not_expire(leader: Replica) -> None:
    leader.produce(idempotent(0))
    leader.partition.tick(0)
    leader.partition.tick(leader.partition.config.producer_id_expiration_ms)
    leader.append(idempotent(1))
    assert [e.kind for e in leader.collect()] == [EntryKind.DATA]


def test_a_producer_expires_in_time_although_the_leader_changes_every_hour():
    """Producer 2 writes once more in hour 10, to another leader."""
    replicas = [Replica() for _ in range(3)]
    gone = {}
    for hour in range(40):
        leader = replicas[hour % 3]
        before = leader.group.log.last_index
        leader.lead(hour + 1)
        for producer_id, sequence in {0: [(1, 0), (2, 0)], 10: [(2, 1)]}.get(hour, []):
            leader.produce(idempotent(sequence, producer_id=producer_id))
        leader.partition.tick(hour * 3_600_000)
        leader.collect()
        leader.commit()
        leader.depose(hour + 2)
        for follower in (one for one in replicas if one is not leader):
            follower.follow(leader.group.log.all[before:])
            follower.commit()
            assert not follower.partition.tick(hour * 3_600_000)
        for producer_id in {1, 2} - leader.partition.producers.applied.keys():
            gone.setdefault(producer_id, hour)
    assert gone == {1: 24, 2: 34}


def test_a_producer_whose_batch_is_applied_while_its_expiry_waits_stays(leader):
    leader.produce(idempotent(0))
    leader.partition.tick(0)
    leader.append(idempotent(1))
    leader.collect()
    assert leader.partition.tick(leader.partition.config.producer_id_expiration_ms)
    leader.commit()
    assert leader.collect() == []
