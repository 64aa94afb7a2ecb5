"""Nothing of a deleted group or topic acts later, holds a disk or shows in health, and unused groups that hold nothing expire."""

import logging
import random

import pytest

from broker.metadata.operations.controller import sleep
from broker.metadata.operations.operations import ConfigChange, EmptyTrash, RestoreTopic, SetConfigs
from broker.node.parts.consumer_lag import Waiting
from broker.settings.broker import KEEP_DELETED
from broker.settings.share_groups import RETENTION_HOLD, TAKES_LETTERS, TOPIC_GROUP
from broker.shares.base.context import BLOCKED, DISPLACED, LOST
from broker.shares.delivery.table import RUN_BYTES
from broker.shares.operators.expiry import UNUSED_MS_MIN
from broker.shares.operators.positions import Positions
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import LetterState
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_groups import DeleteGroupsRequest
from chronik._kafka.protocol._generated.list_groups import ListGroupsRequest
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import Wire, acquired, fetch_request, group_settings
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_letters import state, with_letters

HOLD = {RETENTION_HOLD: "true"}
LETTERS = {"errors.deadletterqueue.topic.name": "dlq.g"}
SHORT = {"retention.ms": "100"}
FREQUENT = {"log.retention.check.interval.ms": "200"}
EXPIRING = {"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "2000"}


def delete_group(bench, group="g"):
    return bench.ask_coordinator(DeleteGroupsRequest(groups_names=[group])).results[0].error_code


def groups(bench):
    return {one.group_id for one in bench.ask_coordinator(ListGroupsRequest()).groups}


def submit(bench, operation):
    bench.process.begin(bench.process.node.base.controller.submit(operation, 5_000))
    bench.wait(500)


def trash(bench, topic="jobs"):
    submit(bench, SetConfigs(4, "", (ConfigChange(KEEP_DELETED, "600000"),)))
    bench.cluster.administrator.delete(topic, bench.process.image.topics[topic].topic_id, lambda: None)
    bench.until(lambda: bench.process.image.trash)


def later(bench, ms):
    return ((DELIVER_AT, b"%d" % (bench.wall_ms + ms)),)


def shown(bench):
    return bench.process.node.base.troubles.shown()


def counts(bench):
    return bench.process.member.shares.context.counts


def beat(bench, group, epoch):
    request = ShareGroupHeartbeatRequest(group_id=group, member_id="m", member_epoch=epoch, subscribed_topic_names=None if epoch else ["jobs"])
    assert not bench.ask_coordinator(request).error_code


def visit(bench, group, wait_ms=2_000):
    """A member joins, fetches once and leaves. Returns the error of the partition, and the offsets that it has got."""
    beat(bench, group, 0)
    wire = Wire(bench.process)
    request = fetch_request("m", 0, bench.topic_id, (0,), (), max_wait_ms=wait_ms)
    request.group_id = group
    (part,) = bench.call(request, wire).responses[0].partitions
    request.share_session_epoch = -1
    bench.call(request, wire)
    beat(bench, group, -1)
    return part.error_code, [offset for offset, _ in acquired(part)]


# Groups


def test_the_letters_of_a_deleted_group_are_discarded_and_expire():
    bench = with_letters(3, broker={"log.retention.ms": "5000", **FREQUENT})
    bench.beat("a", -1)
    assert not delete_group(bench)
    assert [state(bench, offset) for offset in range(3)] == [LetterState.DISCARDED] * 3
    bench.until(lambda: bench.partition("dlq.g").log_start_offset == 3)


@pytest.mark.parametrize("has_run", [True, False])
def test_a_deleted_group_no_longer_holds_a_topic_that_has_named_it(has_run):
    bench = Bench(HOLD, {TOPIC_GROUP: "g", **SHORT}, FREQUENT)
    bench.produce(2)
    if has_run:
        visit(bench, "g")
    bench.wait(20_000)
    assert bench.partition().log_start_offset == 0 and bench.process.member.shares.holds.held
    assert [delete_group(bench), delete_group(bench)] == [0, ErrorCode.GROUP_ID_NOT_FOUND]
    bench.until(lambda: bench.partition().log_start_offset == 2 and not bench.process.member.shares.holds.held)
    bench.until(lambda: "g" not in bench.process.member.consumer_lag.groups)


def test_health_stops_naming_a_deleted_holder_before_the_next_check_of_retention():
    bench = Bench(HOLD, {TOPIC_GROUP: "g", **SHORT}, {"log.retention.check.interval.ms": "3600000"})
    bench.produce(2)
    bench.wait(20_000)
    holds = bench.process.member.shares.holds
    for _ in range(3):
        bench.result(lambda done: done(holds._context.node.check_retention(bench.partition().group_id)))
        bench.wait(3_000)
    assert "jobs" in holds.held
    assert not delete_group(bench)
    bench.until(lambda: not holds.held)


def test_a_new_group_inherits_the_operators_settings_but_no_pause_and_no_declared_limit():
    bench = Bench({PAUSED_TOPICS: "*", "share.rate.limit.declared": "1/d", **HOLD})
    bench.produce(3)
    assert visit(bench, "g") == (0, [])
    assert not delete_group(bench)
    assert bench.process.image.group_configs["g"] == {"share.auto.offset.reset": "earliest", **HOLD}
    assert counts(bench)["cancelled"] == 3
    assert visit(bench, "g") == (0, [0, 1, 2])


@pytest.mark.parametrize("delete", [delete_group, trash])
def test_health_forgets_the_losses_of_a_deleted_queue(delete):
    bench = Bench(topic=SHORT, broker=FREQUENT)
    visit(bench, "g")
    bench.produce(2)
    bench.until(lambda: LOST in shown(bench))
    bench.wait(5_000)
    assert LOST in shown(bench)
    delete(bench)
    bench.until(lambda: LOST not in shown(bench))


# Topics


def with_each_state():
    """Offset 0 is finished, 1 dying, 2 retrying, 3 running, 4 delayed and 5 waiting."""
    bench = Bench({"share.redelivery.backoff.ms": "200000", **LETTERS})
    bench.produce(6, {4: later(bench, 200_000)})
    member = bench.join()
    assert list(member.fetch(max_records=4, share_acquire_mode=1)) == [0, 1, 2, 3]
    assert not member.acknowledge((0, 2, Verdict.ACCEPT, Verdict.REJECT, Verdict.RELEASE))
    return bench


@pytest.mark.parametrize("restarts", [False, True])
def test_a_deleted_topic_rests_and_comes_back_with_each_job(restarts):
    bench = with_each_state()
    trash(bench)
    if restarts:
        bench.process.crash("none")
        bench.process.start()
        bench.until(lambda: bench.process.serving)
    bench.wait(20_000)
    assert BLOCKED not in shown(bench)
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.wait(20_000)
    assert not bench.records("dlq.g")

    submit(bench, RestoreTopic("jobs"))
    bench.until(lambda: bench.partition("dlq.g").high_watermark == 1)
    member = bench.join("b")
    assert set(member.fetch() | member.fetch()) <= {3, 5}
    assert not member.acknowledge((5, 5, Verdict.ACCEPT))
    assert (bench.jobs().unfinished, bench.jobs().dead, bench.jobs().lost) == (3, 1, 0)
    bench.wait(300_000)
    member = bench.join("c")
    assert set(member.fetch() | member.fetch() | member.fetch()) == {2, 3, 4}


@pytest.mark.parametrize("has_run", [True, False])
def test_a_restored_topic_is_not_held_by_a_group_that_was_deleted_meanwhile(has_run):
    bench = Bench(HOLD, {TOPIC_GROUP: "g", **SHORT}, FREQUENT)
    bench.produce(2)
    if has_run:
        visit(bench, "g")
    trash(bench)
    assert [delete_group(bench), delete_group(bench)] == [0, ErrorCode.GROUP_ID_NOT_FOUND]
    bench.process.crash("none")
    bench.process.start()
    bench.until(lambda: bench.process.serving)
    submit(bench, RestoreTopic("jobs"))
    assert bench.process.image.topics["jobs"].configs == SHORT
    bench.until(lambda: bench.partition().log_start_offset == 2)
    assert "g" not in bench.process.member.consumer_lag.groups


@pytest.mark.parametrize("restarts", [False, True])
def test_a_restored_topic_has_no_open_letters_of_a_group_that_was_deleted_meanwhile(restarts):
    bench = with_letters(3)
    bench.beat("a", -1)
    trash(bench, "dlq.g")
    if restarts:
        bench.restart()
    assert not delete_group(bench)
    submit(bench, RestoreTopic("dlq.g"))
    assert [state(bench, offset) for offset in range(3)] == [LetterState.DISCARDED] * 3


def test_a_group_has_no_problem_with_a_deleted_topic():
    bench = Bench()
    bench.create("other", {TOPIC_GROUP: "g"})
    bench.wait(5_000)
    bench.result(lambda done: bench.process.member.shares.table.led(bench.partition("other")).reset("g", 0, done))
    bench.produce(1, {0: ((DELIVER_AT, b"soon"),)})
    visit(bench, "g")
    assert "jobs-0" in bench.watched().problems[0].reason
    trash(bench)
    watched = bench.watched()
    assert [one.topic for one in watched.partitions] == ["other"] and not watched.problems


def test_the_jobs_of_a_topic_that_is_gone_count_as_lost(caplog):
    caplog.set_level(logging.INFO, "chronik_cluster")
    bench = with_each_state()
    trash(bench)
    assert not counts(bench)["lost"]
    submit(bench, EmptyTrash((bench.topic_id,)))
    bench.until(lambda: counts(bench)["lost"] == 5)
    assert "5 unfinished jobs of jobs-0 are lost" in caplog.text


def test_dying_jobs_of_an_overfull_node_are_named_as_the_obstacle():
    bench = Bench()
    bench.produce(1000)
    member = bench.join()
    member.fetch()
    queue = bench.process.member.shares.table.led(bench.partition()).queues["g"]
    bench.process.member.shares.table.stored_bytes_max = 100 * RUN_BYTES
    bench.process.member.shares.table._has_dead.__self__._resting.add(queue)  # the writer is busy with other queues
    assert not member.acknowledge((0, 499, *[Verdict.ACCEPT, Verdict.REJECT] * 250))
    bench.wait(3_000)
    assert not member.fetch()
    assert bench.watched().waiting == (Waiting("jobs", "dying_jobs", 750),) and bench.watched().status == "warning"


# Expiry


def test_an_unused_group_expires_in_time_through_restarts():
    bench = Bench(broker=EXPIRING)
    visit(bench, "g")
    bench.wait(40_000)
    bench.restart()
    bench.wait(5_000)
    assert groups(bench) == {"g"}
    bench.wait(20_000)
    assert not groups(bench) and not bench.partition().shares.groups


def test_by_default_a_group_that_has_finished_all_stays_until_memory_is_short(monkeypatch):
    monkeypatch.setattr("broker.coordinator.groups.config.DEFAULT_RETENTION_MS", 60_000)
    bench = Bench(broker=EXPIRING)
    visit(bench, "g")
    bench.wait(150_000)
    assert groups(bench) == {"g"} and "g" in bench.partition().shares.groups
    monkeypatch.setattr("broker.coordinator.runtime.coordinators.Coordinators.is_half_full", lambda _: True)
    bench.until(lambda: not groups(bench))


@pytest.mark.parametrize("kept_for", ["hold", "pause", "name", "delay", "letter", "member"])
def test_a_group_that_holds_something_does_not_expire(kept_for):
    settings = {"hold": HOLD, "pause": {PAUSED_TOPICS: "jobs"}, "letter": LETTERS}.get(kept_for)
    bench = Bench(settings, {TOPIC_GROUP: "g"} if kept_for == "name" else None, EXPIRING)
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.produce(1, {0: later(bench, 3_600_000)} if kept_for == "delay" else None)
    member = bench.join()
    if member.fetch():
        member.acknowledge((0, 0, Verdict.REJECT if kept_for == "letter" else Verdict.ACCEPT))
    for _ in range(6):
        bench.wait(30_000)
        if kept_for == "member":
            bench.beat("a")
    assert groups(bench) == {"g"} and "g" in bench.partition().shares.groups


@pytest.mark.parametrize("delay_ms", [0, 90_000])
def test_a_group_that_comes_back_late_gets_the_jobs_that_were_due_meanwhile(delay_ms):
    bench = Bench(broker=EXPIRING)
    visit(bench, "g")
    bench.produce(1, {0: later(bench, delay_ms)})
    bench.wait(150_000)
    assert groups(bench) == {"g"} and visit(bench, "g") == (0, [0])


def test_a_group_has_time_after_its_hold_ends():
    bench = Bench(HOLD, broker=EXPIRING)
    visit(bench, "g")
    bench.wait(100_000)
    bench.configure({RETENTION_HOLD: "false"})
    bench.wait(25_000)
    assert groups(bench) == {"g"}
    bench.until(lambda: not bench.partition().shares.groups)


@pytest.mark.parametrize("change", ["hold", "pause", "name", "use", None])
def test_a_group_that_is_kept_or_used_while_its_jobs_are_counted_does_not_expire(change, monkeypatch):
    bench = Bench(broker=EXPIRING)
    visit(bench, "g")
    read = Positions.read
    counted = []
    may_answer = []

    async def read_slowly(*arguments):
        positions = await read(*arguments)
        counted.append(True)
        while not may_answer:
            await sleep(bench.process.member.shares.context.clock, 100)
        return positions

    bench.wait(55_000)
    monkeypatch.setattr(Positions, "read", read_slowly)
    bench.until(lambda: counted)
    if change == "hold":
        bench.configure(HOLD)
    elif change == "pause":
        bench.configure({PAUSED_TOPICS: "jobs"})
    elif change == "name":
        bench.create("other", {TOPIC_GROUP: "g"})
    elif change == "use":
        visit(bench, "g")
    may_answer.append(True)
    bench.wait(5_000)
    kept = {"g"} if change else set()
    assert groups(bench) == kept
    assert set(bench.partition().shares.groups) == kept


@pytest.mark.parametrize("seed", range(examples(10)))
def test_a_new_group_gets_the_place_of_the_longest_unused_as_in_a_plain_model(seed, monkeypatch):
    monkeypatch.setattr("broker.shares.delivery.partition_queues.GROUPS_MAX", 3)
    choose = random.Random(seed)
    bench = Bench(broker={"auto.leader.rebalance.enable": "false"}, nodes=3)
    names = [f"g{number}" for number in range(7)]
    holders = set(choose.sample(names, 3))
    for name in holders:
        assert not bench.call(group_settings(name, HOLD)).responses[0].error_code
    placed = []  # the longest unused comes first
    for _ in range(12):
        name = choose.choice(names)
        if choose.random() < 0.2:
            bench.restart()
        bench.wait(UNUSED_MS_MIN)
        bench.process = bench.leader("jobs")
        spare = [one for one in placed if one not in holders]
        if name in placed:
            placed.remove(name)
        elif len(placed) == 3 and spare:
            placed.remove(spare[0])
        expected = ErrorCode.POLICY_VIOLATION if len(placed) == 3 else ErrorCode.NONE
        assert visit(bench, name)[0] == expected
        placed += [] if expected else [name]
        assert set(bench.partition().shares.groups) == set(placed)


def test_a_group_that_has_just_left_keeps_its_place_for_a_while(monkeypatch, caplog):
    monkeypatch.setattr("broker.shares.delivery.partition_queues.GROUPS_MAX", 1)
    bench = Bench()
    visit(bench, "old")
    bench.produce()
    assert visit(bench, "g") == (0, []) and set(bench.partition().shares.groups) == {"old"}
    assert visit(bench, "g", 2 * UNUSED_MS_MIN) == (0, [0]) and groups(bench) == {"g"}
    bench.until(lambda: "'old' has expired with 1 unfinished jobs" in caplog.text)
    assert shown(bench)[DISPLACED] == ["share group 'old' has lost its place and 1 unfinished jobs to a new group"]
    assert LOST.code in [problem.code for problem in bench.process.node.health.own_problems()]


@pytest.mark.parametrize("kept_for", ["delay", "letter"])
def test_a_group_with_a_delayed_job_or_an_open_letter_keeps_its_place(kept_for, monkeypatch):
    monkeypatch.setattr("broker.shares.delivery.partition_queues.GROUPS_MAX", 1)
    bench = Bench(LETTERS)
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.produce(1, {0: later(bench, 200_000)} if kept_for == "delay" else None)
    member = bench.join()
    if member.fetch():
        assert not member.acknowledge((0, 0, Verdict.REJECT))
    bench.beat("a", -1)
    bench.wait(UNUSED_MS_MIN)

    assert visit(bench, "new", 2 * UNUSED_MS_MIN) == (ErrorCode.POLICY_VIOLATION, [])
    assert set(bench.partition().shares.groups) == {"g"}
    if kept_for == "delay":
        bench.wait(200_000)
        assert visit(bench, "g") == (0, [0])
    else:
        assert state(bench, 0) == LetterState.OPEN
