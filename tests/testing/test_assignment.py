"""`Cluster.wait_for_assignment` returns only complete assignments, for each protocol of consumer groups."""

from contextlib import contextmanager
from threading import Event, Thread

import pytest
from confluent_kafka import Consumer

CLASSIC = {"heartbeat.interval.ms": 100}
ALL = [("orders", number) for number in range(4)]


@contextmanager
def member(kafka, config, topic="orders"):
    """Runs a consumer; yields the list of the partitions that it knows to be its own."""
    consumer = Consumer({**kafka.confluent_config(), "group.id": "billing", **config})
    consumer.subscribe([topic])
    leave = Event()
    owned = []

    def run():
        while not leave.is_set():
            consumer.poll(0.05)
            owned[:] = sorted((one.topic, one.partition) for one in consumer.assignment())
        consumer.close()

    thread = Thread(target=run)
    thread.start()
    try:
        yield owned
    finally:
        leave.set()
        thread.join()


@pytest.mark.parametrize(
    "config",
    [CLASSIC, {**CLASSIC, "partition.assignment.strategy": "cooperative-sticky"}, {"group.protocol": "consumer"}],
    ids=["eager", "cooperative", "KIP-848"],
)
def test_the_assignment_is_complete_while_members_come_and_go(kafka, config):
    kafka.create_topic("orders", partitions=4)
    with member(kafka, config) as first:
        assert list(kafka.wait_for_assignment("billing").values()) == [ALL]
        with kafka.delay("JoinGroup", ms=200), member(kafka, config):  # prolongs the time between two cooperative rounds
            found = kafka.wait_for_assignment("billing", members=2)
            assert sorted(map(len, found.values())) == [2, 2]
            assert sorted(place for places in found.values() for place in places) == ALL
            kafka.wait_for(lambda: first in found.values())
        assert list(kafka.wait_for_assignment("billing", members=1).values()) == [ALL]
        with pytest.raises(AssertionError, match=r"group 'billing' had no assignment for 3 members within 0.1 s; it has 1 members"):
            kafka.wait_for_assignment("billing", members=3, timeout=0.1)
    kafka.wait_for(lambda: kafka.assignment("billing") == {})


def test_a_group_without_partitions_has_no_assignment(kafka):
    with pytest.raises(AssertionError, match="there is no such group"):
        kafka.wait_for_assignment("billing", timeout=0)

    def reason():
        with pytest.raises(AssertionError) as failure:
            kafka.wait_for_assignment("billing", timeout=0)
        return str(failure.value)

    with member(kafka, {"group.protocol": "consumer"}, "missing"):
        kafka.wait_for(lambda: "its members have no partitions" in reason())


def test_faults_do_not_affect_the_methods_for_groups(kafka):
    with kafka.fail("FindCoordinator", "GROUP_AUTHORIZATION_FAILED") as fault:
        assert (kafka.lag("billing"), kafka.assignment("billing")) == (None, {})
        assert fault.hits == 0
