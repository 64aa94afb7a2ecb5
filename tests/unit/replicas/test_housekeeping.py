"""Periodic work: which errors end the node, and warnings about followers that are far behind."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.steps import TURN, Steps
from broker.replicas.housekeeping import INTERVAL_MS, RETRY_MS, STARVED_MS, Housekeeping
from broker.replicas.lag_log import LAG_WARNING_ENTRIES, LagTimes, LagWarnings
from chronik._base.errors import InvariantError
from raft.core.core import Role
from tests.support.clock import ManualClock


class Jobs:
    """`error` is raised by the first optional job."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self.calls = {"vital": 0, "failing": 0, "other": 0}
        self.fatal: list[BaseException] = []
        self.clock = ManualClock()
        self.housekeeping = Housekeeping(self.clock, (self.vital,), self.fatal.append, optional=(self.failing, self.other))

    def vital(self, _now_ms: int) -> None:
        self.calls["vital"] += 1

    def failing(self, _now_ms: int) -> None:
        self.calls["failing"] += 1
        raise self.error

    def other(self, _now_ms: int) -> None:
        self.calls["other"] += 1


def test_a_starved_node_postpones_each_round_only_once():
    clock, times = ManualClock(), []
    Housekeeping(clock, (times.append,), pytest.fail, starved=lambda: True).start()
    clock.advance(2 * (INTERVAL_MS + STARVED_MS))
    assert [time - times[0] for time in times] == [0, INTERVAL_MS + STARVED_MS, 2 * (INTERVAL_MS + STARVED_MS)]


def test_an_unexpected_error_of_an_optional_job_neither_ends_the_node_nor_the_other_jobs() -> None:
    jobs = Jobs(OverflowError("a strange setting"))
    jobs.housekeeping.start()
    with pytest.raises(OverflowError):  # the event loop gets it
        jobs.clock.turn()
    jobs.clock.advance(RETRY_MS - INTERVAL_MS)
    assert jobs.fatal == []
    assert jobs.calls == {"vital": RETRY_MS // INTERVAL_MS, "failing": 1, "other": RETRY_MS // INTERVAL_MS}
    with pytest.raises(OverflowError):
        jobs.clock.advance(INTERVAL_MS)
    assert jobs.calls["failing"] == 2


def test_an_optional_job_may_also_fail_in_a_later_turn() -> None:
    def long_job(_now_ms: int) -> Steps[None]:
        yield TURN
        raise KeyError

    clock = ManualClock()
    calls: list[int] = []
    fatal: list[BaseException] = []
    Housekeeping(clock, (), fatal.append, optional=(long_job, calls.append)).start()
    with pytest.raises(KeyError):
        clock.advance(1)
    assert (len(calls), fatal) == (1, [])


def test_jobs_run_less_often_with_thousands_of_replicas() -> None:
    clock = ManualClock()
    replicas: list[int] = []
    calls: list[int] = []
    Housekeeping(clock, (calls.append,), lambda error: None, replicas=replicas).start()
    clock.advance(10 * INTERVAL_MS)
    assert len(calls) == 11
    replicas += range(10_000)
    clock.advance(INTERVAL_MS)
    calls.clear()
    clock.advance(60 * INTERVAL_MS)
    assert len(calls) == 10


def test_a_broken_invariant_ends_the_node() -> None:
    jobs = Jobs(InvariantError("two leaders"))
    jobs.housekeeping.start()
    assert jobs.fatal == [jobs.error]
    jobs.clock.advance(RETRY_MS)
    assert jobs.calls["vital"] == 1


def test_a_follower_that_is_far_behind_is_named_once(caplog: pytest.LogCaptureFixture) -> None:
    progress = SimpleNamespace(match_index=0)
    core = SimpleNamespace(role=Role.LEADER, progress={2: progress})
    group = SimpleNamespace(core=core, log=SimpleNamespace(last_index=LAG_WARNING_ENTRIES), group_id=b"g", name="orders-0")
    driver: Any = SimpleNamespace(groups={b"g": group})
    warnings = LagWarnings(driver)
    for behind in (0, 0, LAG_WARNING_ENTRIES, 0):
        progress.match_index = behind
        warnings.run([group])
    assert caplog.messages == ["Follower node 2 is 10000 entries behind leader (orders-0)"] * 2


def led_group(name):
    follower, learner = SimpleNamespace(replica=2, match_index=0), SimpleNamespace(replica=3, match_index=0)
    core = SimpleNamespace(role=Role.LEADER, peers=[follower, learner], membership=SimpleNamespace(voters={1, 2}))
    return SimpleNamespace(core=core, log=SimpleNamespace(last_index=5), group_id=name.encode(), name=name, follower=follower)


def test_a_follower_that_is_always_a_little_behind_does_not_lag(caplog):
    group = led_group("orders-0")
    times = LagTimes(SimpleNamespace(groups={group.group_id: group}))
    for now_ms in range(0, 200_000, 10_000):
        group.follower.match_index = group.log.last_index
        group.log.last_index += 100
        times.run([group], now_ms, 30_000)
    assert caplog.messages == []


@pytest.mark.parametrize("end", ["catches up", "leader changes", "topic is deleted"])
def test_a_lag_beyond_the_threshold_is_logged_once_for_a_node(caplog, end):
    caplog.set_level("INFO")
    first, second = groups = [led_group("orders-0"), led_group("orders-1")]
    driver = SimpleNamespace(groups={group.group_id: group for group in groups})
    times = LagTimes(driver)
    for now_ms in (0, 60_000):
        times.run(groups, now_ms, 60_000)
    assert caplog.messages == []
    for now_ms in (60_001, 70_000):
        times.run(groups, now_ms, 60_000)
    first.follower.match_index = 5
    times.run([first], 80_000, 60_000)
    (line,) = caplog.messages
    assert line.startswith("Replication lag exceeds threshold (60 seconds): node 2 lacks older entries of orders-0")
    if end == "catches up":
        second.follower.match_index = 5
    elif end == "leader changes":
        second.core.role = Role.FOLLOWER
    else:
        del driver.groups[second.group_id]
    times.run(list(driver.groups.values()), 90_000, 60_000)
    assert caplog.messages[1:] == ["Node 2 no longer lags in the groups that this node leads"]


def test_the_event_loop_runs_between_the_steps_of_a_job() -> None:
    clock = ManualClock()
    order: list[str] = []

    def long_job(_now_ms: int) -> Steps[None]:
        for step in ("first", "second"):
            order.append(step)
            clock.call_soon(lambda: order.append("heartbeat"))
            yield TURN

    housekeeping = Housekeeping(clock, (long_job, lambda _: order.append("next job")), lambda error: None)
    housekeeping.start()
    clock.turn()
    assert order == ["first", "heartbeat", "second", "heartbeat", "next job"]
    housekeeping.start()
    housekeeping.stop()
    clock.advance(INTERVAL_MS)
    assert order[5:] == ["first", "heartbeat"]
