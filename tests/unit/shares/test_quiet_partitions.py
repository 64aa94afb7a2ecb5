"""A share session looks at an empty queue again only after a change. Nodes run in virtual time."""

import pytest

from broker.shares.delivery.table import QueueTable
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_topics import DeleteTopicsRequest, DeleteTopicState
from tests.simulation.jobs.wire import acquired
from tests.unit.shares.bench import Bench

ALL = tuple(range(8))


@pytest.fixture
def member():
    member = Bench(partitions=len(ALL)).join()
    for _ in range(3):
        assert member.fetch(partitions=ALL) == {}
        member.bench.wait(100)
    return member


def waiting_fetch(member):
    responses = []
    member.wire.send(member.request(partitions=(), max_wait_ms=20_000), responses.append)
    member.bench.wait(1000)
    assert not responses
    return responses


def results(responses):
    return [part for topic in responses[0].responses for part in topic.partitions]


@pytest.mark.interpreted("counts calls")
def test_a_fetch_looks_only_at_the_partition_that_has_a_new_record(member, monkeypatch):
    looked = []
    get = QueueTable.get
    monkeypatch.setattr(QueueTable, "get", lambda table, partition_id: looked.append(partition_id) or get(table, partition_id))
    member.bench.produce()
    assert member.fetch(partitions=()) == {0: 1}
    assert len(set(looked)) == 1


def test_a_record_wakes_a_fetch_that_has_never_looked_at_its_partition(member):
    responses = waiting_fetch(member)
    member.bench.produce()
    member.bench.wait(50)
    assert [pair for part in results(responses) for pair in acquired(part)] == [(0, 1)]


def test_a_deleted_topic_wakes_the_fetch(member):
    responses = waiting_fetch(member)
    member.bench.call(DeleteTopicsRequest(topics=[DeleteTopicState(name="jobs")], timeout_ms=5000))
    member.bench.wait(50)
    assert {part.error_code for part in results(responses)} == {ErrorCode.UNKNOWN_TOPIC_ID}


def test_a_job_that_came_during_a_pause_is_delivered_after_it(member):
    member.bench.configure({PAUSED_TOPICS: "*"})
    member.bench.produce()
    assert member.fetch(partitions=()) == member.fetch(partitions=()) == {}
    member.bench.configure({PAUSED_TOPICS: ""})
    assert member.fetch(partitions=()) == {0: 1}


def test_a_session_leaves_no_waiters(member):
    member.acknowledge(closing=True)
    replicas = member.bench.process.member.replicas
    assert not any(replicas.get("jobs", index).shares.writer.waiters for index in ALL)
