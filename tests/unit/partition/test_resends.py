"""No batch is acknowledged while an earlier one of its producer is missing, and a producer that was forgotten goes on."""

from __future__ import annotations

import random

import pytest

from broker.partition import resends
from broker.partition.config import TopicConfig
from broker.partition.resends import Resends
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import MAX_SEQUENCE
from tests.support.examples import examples
from tests.unit.partition.fakes import Replica, idempotent

HOUR_MS = 3_600_000
RETRY = ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.fixture
def leader():
    replica = Replica()
    replica.lead()
    return replica


def send(replica, sequence, connection="a", is_first=False):
    answers = replica.append(idempotent(sequence), connection=connection, is_first=is_first)
    replica.collect()
    replica.flush()
    replica.commit()
    return answers[0].error


def refuse_for_a_full_disk(replica, sequence):
    replica.full = True
    assert send(replica, sequence)
    replica.full = False


def refuse_as_follower(replica, sequence):
    replica.depose(replica.group.term + 1)
    assert send(replica, sequence)
    replica.lead(replica.group.term + 1)


def refuse_for_too_few_replicas(replica, sequence):
    replica.partition.configure(TopicConfig(min_insync_replicas=3))
    replica.clock.now += HOUR_MS
    assert send(replica, sequence)
    replica.partition.configure(TopicConfig())


def refuse_by_an_injected_fault(replica, sequence):
    replica.partition.note_intercepted(idempotent(sequence), "a")


REFUSALS = [refuse_for_a_full_disk, refuse_as_follower, refuse_for_too_few_replicas, refuse_by_an_injected_fault]


@pytest.mark.parametrize("refuse", REFUSALS)
@pytest.mark.parametrize("first", [0, 1], ids=["new producer", "known producer"])
def test_no_pause_lets_a_batch_overtake_a_refused_one(leader, refuse, first):
    if first:
        send(leader, 0)
    for _ in range(3):
        refuse(leader, first)
        leader.clock.now += HOUR_MS
        assert send(leader, first + 1) is RETRY
        assert send(leader, first + 2) is RETRY
    assert leader.partition.log_end_offset == first
    assert [send(leader, first + number) for number in range(3)] == [ErrorCode.NONE] * 3


def test_a_batch_does_not_overtake_one_that_went_to_another_node(leader):
    assert send(leader, 1) is RETRY
    assert leader.partition.log_end_offset == 0


def test_a_late_copy_on_an_abandoned_connection_is_no_resend(leader):
    refuse_for_a_full_disk(leader, 0)
    assert send(leader, 1, "a") is RETRY
    assert send(leader, 1, "abandoned") is RETRY


@pytest.mark.parametrize(("connection", "is_first"), [("a", False), ("b", True)])
def test_a_resend_may_open_a_new_connection(leader, connection, is_first):
    assert send(leader, 5, "a", is_first=True) is RETRY
    assert send(leader, 5, connection, is_first) is ErrorCode.NONE


def test_a_batch_of_an_earlier_term_is_no_resend(leader):
    """The earlier batch may have been refused in between, while the node had no replica."""
    assert send(leader, 1) is RETRY
    leader.depose(2)
    leader.lead(3)
    assert send(leader, 1) is RETRY


@pytest.mark.parametrize("first", [70, MAX_SEQUENCE - 1])
def test_a_forgotten_producer_goes_on_after_one_retry(leader, first):
    assert send(leader, (first - 50) & MAX_SEQUENCE) is RETRY, "long ago; another leader has stored it"
    in_flight = [(first + number) & MAX_SEQUENCE for number in range(5)]
    assert send(leader, in_flight[0]) is RETRY
    assert send(leader, in_flight[1]) is RETRY
    assert [send(leader, sequence) for sequence in in_flight] == [ErrorCode.NONE] * 5


def test_a_gap_that_the_producer_does_not_fill_is_a_definite_error(leader):
    send(leader, 0)
    assert [send(leader, 5) for _ in range(2)] == [RETRY, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]


def test_a_producer_without_acknowledgements_needs_no_retry(leader):
    assert leader.append(idempotent(9), acks=0)[0].error is ErrorCode.NONE


@pytest.mark.interpreted("replaces a constant")
def test_a_crowd_beyond_the_limit_gets_through(monkeypatch):
    monkeypatch.setattr(resends, "SENDERS_MAX", 100)
    memory = Resends()
    waiting = [(b"", 1, "a", producer_id, 0) for producer_id in range(300)]
    for _ in range(100):
        waiting = [sender for sender in waiting if not memory.note_out_of_sequence(sender, 7)]
        assert len(memory._sequences) <= 100
    assert not waiting


@pytest.mark.parametrize("seed", range(examples(200)))
def test_the_log_has_each_acknowledged_batch_and_all_before_it(leader, seed):
    """A producer with five batches in flight. Its connections stall and are abandoned, and their requests arrive at any later time."""
    chance = random.Random(seed)
    first = chance.choice([0, 0, 40])  # 40: the partition has forgotten the producer
    oldest = first
    abandoned = {}
    connection = 0
    used = set()

    def arrive(sequence, name):
        is_first = name not in used
        used.add(name)
        return send(leader, sequence, name, is_first)

    while oldest < first + 20:
        in_flight = list(range(oldest, oldest + chance.randint(1, 5)))
        while in_flight:
            for name, late in abandoned.items():
                if late and chance.random() < 0.3:
                    arrive(late.pop(0), name)
            if chance.random() < 0.1:
                abandoned[str(connection)] = in_flight
                connection += 1
                break
            if chance.random() < 0.1:
                leader.depose(leader.group.term + 1)
                leader.lead(leader.group.term + 1)
            leader.clock.now += chance.choice([0, HOUR_MS])
            leader.full = chance.random() < 0.3
            sequence = in_flight.pop(0)
            error = arrive(sequence, str(connection))
            leader.full = False
            assert error in (ErrorCode.NONE, RETRY, ErrorCode.KAFKA_STORAGE_ERROR)
            if not error:
                oldest = sequence + 1  # librdkafka concludes that the earlier ones are stored
                assert leader.partition.high_watermark >= oldest - first
    last = leader.partition.producers.find(7).batches[-1]
    assert last.base_offset == last.base_sequence - first
