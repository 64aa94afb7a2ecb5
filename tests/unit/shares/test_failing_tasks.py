"""A task that always fails is a problem of its group, and one that sometimes fails is none."""

from random import Random

import pytest

from broker.node.health.share_metrics import waiting_metrics
from broker.partition.share_failures import Failures, Streak
from broker.shares.reports.failing_tasks import JOBS_MIN, QUIET_MS_MIN, TASKS_MAX, failing_tasks
from broker.shares.reports.position import Position
from broker.shares.reports.trend import FAILING_MS
from broker.shares.state.failure_tally import FailureTally
from chronik._kafka.client.sharing.holdings import Job, TopicIdPartition
from chronik._kafka.client.sharing.task_names import TaskNames
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.simulation.jobs.wire import acknowledge_request
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_failure_counts import DAY_MS, run_task


def named(wall_ms, *streaks):
    positions = {("jobs", index): Position(streaks=one) for index, one in enumerate(streaks)}
    return [one.task for one in failing_tasks(positions, wall_ms)]


def test_the_problem_names_task_and_exception_survives_a_restart_and_ends_with_a_success():
    bench = Bench()
    member = bench.join()
    for _ in range(JOBS_MIN):
        run_task(bench, member, "pay", "KeyError")
        run_task(bench, member, "mail")
    assert bench.watched().status == "ok"
    bench.restart()
    bench.wait(FAILING_MS)
    member = bench.join()
    lag = bench.watched()
    reason = "task pay in jobs has failed 5 times in a row, the last time with KeyError"
    assert (lag.status, lag.partitions[0].status) == ("failing", "failing")
    assert [(one.code, one.reason) for one in lag.problems] == [("task_always_fails", reason)]
    (sample,) = next(one.samples for one in waiting_metrics([lag]) if one.name == "chronik_share_failing_task_jobs")
    assert (sample.labels, sample.value) == ({"group": "g", "topic": "jobs", "task": "pay", "exception": "KeyError"}, 5)
    run_task(bench, member, "pay")
    assert bench.watched().status == "ok"


def test_attempts_that_are_repeated_are_no_problem_of_the_task():
    bench = Bench()
    member = bench.join()
    bench.produce(2 * JOBS_MIN)
    offsets = list(member.fetch())
    assert not member.acknowledge((offsets[0], offsets[-1], Verdict.RELEASE, {"reason": "KeyError", "task": "pay"}))
    bench.wait(FAILING_MS)
    assert not bench.watched().failing_tasks


def test_the_partitions_of_a_topic_share_their_failures_and_successes():
    bench = Bench(partitions=2)
    member = bench.join()

    def run(index, reason):
        bench.produce(index=index)
        (offset,) = member.fetch(partitions=(0, 1))
        member.epoch += 1
        verdict = offset, offset, Verdict.ACCEPT, {"reason": reason, "task": "pay"}
        response = bench.call(acknowledge_request("a", member.epoch, bench.topic_id, index, [verdict]), member.wire)
        assert not response.responses[0].partitions[0].error_code

    for index in (0, 1, 0, 0, 0, 0):
        run(index, "KeyError")
    bench.wait(FAILING_MS)
    assert [one.jobs for one in bench.watched().failing_tasks] == [6]
    run(1, "")
    assert not bench.watched().failing_tasks


def test_a_task_has_stopped_failing_after_an_hour_or_twice_its_interval():
    frequent = {"pay": Streak(0, 60_000, 60, 60, "KeyError")}
    nightly = {"report": Streak(0, 4 * DAY_MS, 5, 5, "KeyError")}
    assert [named(wall_ms, frequent) for wall_ms in (QUIET_MS_MIN, QUIET_MS_MIN + 60_000)] == [["pay"], []]
    assert [named(days * DAY_MS, nightly) for days in (5, 6)] == [["report"], []]


def test_a_group_reports_only_its_worst_tasks():
    streaks = {f"task{jobs}": Streak(0, 0, jobs, jobs, "KeyError") for jobs in range(100)}
    assert named(FAILING_MS, streaks) == [f"task{99 - place}" for place in range(TASKS_MAX)]


@pytest.mark.parametrize("seed", range(examples(10)))
def test_workers_that_name_few_successes_let_the_leader_find_only_the_broken_task(seed):
    random = Random(seed)
    source = TopicIdPartition("jobs", b"id", 0)
    workers = [TaskNames() for _ in range(random.randint(1, 8))]
    tally = FailureTally(Failures())
    failure_rates = {"broken": 1, "flaky": 0.3, "sound": 0}
    named_successes = 0
    for wall_ms in range(0, 60_000, 10):
        task = random.choice(list(failure_rates))
        has_failed = random.random() < failure_rates[task]
        job = Job(source, Record(0, 0, None, None), 1, 0)
        random.choice(workers).note(job, task, has_failed, wall_ms / 1000)
        if has_failed:
            tally.extend_streak(job.task, "KeyError", 1, True, wall_ms)
        elif job.task:
            tally.note_success(job.task, wall_ms)
            named_successes += task == "sound"
        assert named(wall_ms, tally.streaks) in ([], ["broken"])
    assert named(60_000, tally.streaks) == ["broken"] and named_successes <= 60 * len(workers)
