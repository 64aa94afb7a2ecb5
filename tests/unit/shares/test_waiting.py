"""A group holds and shows all jobs of its topics, also where it has not read yet, and names what keeps them waiting."""

from pathlib import Path
from random import Random

import pytest

from broker.node.health.share_metrics import waiting_metrics
from broker.node.parts.consumer_lag import Waiting
from broker.shares.delivery.counts import JobCounts
from broker.shares.retention.holds import RetentionHolds
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.obstacles import Obstacle
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from cli.ctl.lag import QUEUE_REASONS, waiting_lines
from tests.unit.shares.bench import Bench, Member

pytestmark = pytest.mark.medium

HOLD = {"share.retention.hold.enable": "true"}
SHORT = {"retention.ms": "1000", "segment.ms": "1000"}
OFTEN = {"log.retention.check.interval.ms": "500"}


def leader_of(bench, index, topic="jobs"):
    def leaders():
        replicas = ((one, one.member.replicas.get(topic, index)) for one in bench.cluster.nodes.values() if one.serving)
        return [one for one, replica in replicas if replica is not None and replica.leadership()[1]]

    bench.until(leaders)
    bench.process = leaders()[0]
    return bench.partition(topic, index)


def append(bench, index, topic="jobs"):
    partition, batch = leader_of(bench, index, topic), build_batch([Record(0, bench.wall_ms, None, b"job")])
    assert not bench.result(lambda done: partition.append(memoryview(batch), -1, done)).error


def grow(bench, count):
    grown = CreatePartitionsTopic(name="jobs", count=count, assignments=None)
    assert not bench.call(CreatePartitionsRequest(topics=[grown], timeout_ms=5000)).results[0].error_code


def finish(bench, index):
    """A member joins, accepts all jobs of a partition, and leaves. Returns their offsets."""
    assert not bench.beat("a").error_code
    leader_of(bench, index)
    member, offsets = Member(bench, "a"), []
    while found := list(member.fetch(*[(one, one, Verdict.ACCEPT) for one in offsets[-1:]], partitions=(index,), max_records=1, max_wait_ms=500)):
        offsets += found
    bench.beat("a", -1)
    return offsets


@pytest.mark.parametrize("seed", range(4))
def test_a_group_that_holds_a_topic_gets_every_job_whenever_partitions_are_added(seed):
    random, bench = Random(seed), Bench(HOLD, SHORT, OFTEN, nodes=3 if seed % 2 else 1)
    bench.create("other", SHORT)
    append(bench, 0, "other")
    finish(bench, 0)
    waiting, ends = [[]], [0]
    for step in ["grow", *random.choices(["grow", "send", "send", "send", "wait", "finish", "restart"], k=20), "send", "wait"]:
        index = random.choice((len(ends) - 1, random.randrange(len(ends))))
        if step == "grow":
            grow(bench, len(ends) + 1)
            waiting.append([])
            ends.append(0)
        elif step == "send":
            append(bench, index)
            waiting[index].append(ends[index])
            ends[index] += 1
        elif step == "finish":
            assert finish(bench, index) == waiting[index]
            waiting[index] = []
        elif step == "restart":
            bench.restart()
        bench.wait(4000 if step in ("wait", "restart") else 100)
    assert [lag for _, lag in bench.positions()] == [len(one) for one in waiting]
    assert [finish(bench, index) for index in range(len(ends))] == waiting
    bench.wait(4000)
    assert [leader_of(bench, index).log_start_offset for index in range(len(ends))] == ends
    assert leader_of(bench, 0, "other").log_start_offset == 1


def test_nothing_is_deleted_while_the_coordinator_of_a_holding_group_is_silent(monkeypatch):
    async def silent(*_):
        raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)

    bench = Bench(HOLD, SHORT, OFTEN)
    monkeypatch.setattr(RetentionHolds, "_is_used", silent)
    bench.produce()
    bench.wait(4000)
    assert bench.partition().log_start_offset == 0 and bench.process.node.base.troubles.counts()["queue_retention_waits"]
    monkeypatch.undo()
    bench.until(lambda: bench.partition().log_start_offset == 1)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_topic_that_names_its_group_is_held_and_shown_before_the_first_member(nodes):
    bench = Bench(HOLD | {"share.auto.offset.reset": "latest"}, SHORT | {"share.group.id": "g"}, OFTEN, nodes=nodes)
    bench.produce(3)
    bench.wait(6000)
    found = bench.watched()
    assert (found.state, found.status, found.lag, found.waiting) == ("Empty", "stopped", 3, (Waiting("jobs", "never_read", 3),))
    assert sum("g" in one.member.consumer_lag.groups for one in bench.cluster.nodes.values()) == 1
    backlog, blocked, *_ = ([(one.labels, one.value) for one in family.samples] for family in waiting_metrics([found]))
    assert backlog == [({"group": "g", "topic": "jobs"}, 3)] and blocked == [({"group": "g", "topic": "jobs", "reason": "never_read"}, 3)]
    assert bench.positions() == [(0, 3)]
    assert finish(bench, 0) == [0, 1, 2]
    assert (bench.watched().status, bench.watched().waiting) == ("ok", ())


def test_members_of_other_topics_do_not_hide_a_queue_without_any():
    bench = Bench()
    finish(bench, 0)
    bench.create("other")
    bench.leader("other")
    bench.beat("b", topics=["other"])
    bench.produce(2)
    found = bench.watched()
    assert (found.state, found.status, found.waiting) == ("Stable", "stopped", (Waiting("jobs", "no_members", 2),))


def test_the_limit_of_locks_is_named_while_it_is_reached():
    bench = Bench({"share.partition.max.record.locks": "100"})
    bench.produce(130)
    member = bench.join()
    assert len(member.fetch()) == 100
    assert (bench.watched().status, bench.watched().waiting) == ("warning", (Waiting("jobs", "lock_limit", 30),))
    member.acknowledge((0, 9, Verdict.ACCEPT))
    assert (bench.watched().status, bench.watched().waiting) == ("ok", ())


def test_a_missing_topic_for_dead_letters_is_named():
    bench = Bench({"errors.deadletterqueue.topic.name": "dlq.missing"})
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 0, Verdict.REJECT))
    bench.wait(500)
    assert bench.watched().waiting == (Waiting("jobs", "dead_letter_topic", 1),)


def test_the_limits_of_sessions_members_and_groups_are_named(monkeypatch):
    bench = Bench(topic={"share.group.id": "g"}, broker={"group.share.max.share.sessions": "1", "group.share.max.size": "1"})
    bench.produce(2)
    bench.beat("b", topics=["other"])
    assert bench.watched().waiting == (Waiting("jobs", "member_limit", 2),)
    bench.beat("b", -1)
    member = bench.join()
    with monkeypatch.context() as patch:
        patch.setattr("broker.shares.delivery.partition_queues.GROUPS_MAX", 0)
        assert bench.watched().waiting == (Waiting("jobs", "group_limit", 2),)
    member.fetch(max_records=1)
    late = Member(bench, "late")
    assert bench.call(late.request(), late.wire).error_code == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert bench.watched().waiting == (Waiting("jobs", "session_limit", 1),)


def test_jobs_that_are_delayed_while_no_member_runs_are_not_due():
    bench = Bench()
    finish(bench, 0)
    for delay_ms in (60_000, 50_000):
        bench.produce(1500, {place: [(DELIVER_AT, b"%d" % (bench.wall_ms + delay_ms))] for place in range(1500)})
    bench.restart()
    bench.wait(8000)
    assert (bench.watched().status, bench.jobs()) == ("ok", JobCounts(delayed=3000))
    bench.produce(2)
    bench.wait(4000)
    assert (bench.watched().status, bench.jobs()) == ("stopped", JobCounts(due=2, delayed=3000))
    assert finish(bench, 0) == [3000, 3001]


def test_kraft_ctl_explains_each_reason():
    assert QUEUE_REASONS.keys() == set(Obstacle)
    (line,) = waiting_lines({"waiting": [{"topic": "jobs", "reason": "no_members", "records": 2}]})
    assert line == "2 jobs waiting in jobs (no_members): no member reads it; start a worker for it"


def test_a_schedule_without_a_member_is_stopped_although_it_has_no_job(monkeypatch):
    monkeypatch.setattr("broker.shares.reports.status.SCHEDULE_PREFIX", "g")
    bench = Bench()
    bench.create("g")
    bench.leader("g")
    bench.beat("a", topics=["g"])
    assert bench.watched().status == "ok"
    bench.beat("a", -1)
    assert (bench.watched().status, [one.reason for one in bench.watched().waiting]) == ("stopped", ["no_members"])


@pytest.mark.parametrize("explanations", ["cli/ctl/lag.py", "docs/operations/queues.md"])
def test_each_obstacle_is_explained(explanations):
    text = (Path(__file__).parents[3] / explanations).read_text(encoding="utf-8")
    unexplained = [one for one in Obstacle if not any(form in text for form in (f'"{one}":', f"`{one}`"))]
    assert not unexplained
