"""Seeded steps of processes with several rules, successes and wrong clocks against a plain model.

The broker and the worker are real; the test sets time and membership.
"""

import random
from dataclasses import dataclass, field
from datetime import timedelta

import pytest

import chronik
from chronik._jobs.client.provisioning import ensure_topic
from chronik._kafka.client.administration import topics
from chronik._kafka.pause import RETENTION_PAUSE
from chronik._topics import rollouts
from chronik._topics.schedules import schedule, successes
from chronik._topics.schedules.rules import rule_of
from chronik._topics.schedules.states import with_manual_run
from chronik._topics.schedules.store import Store, create_topic
from tests.integration.jobs.topics.support import client_of

pytestmark = pytest.mark.slow
QUEUE = "schedule.report"
STEPS = 500


@dataclass
class Model:
    """Lists each tick. `settled_s`: no tick up to it is owed. `waiting`: the time of the unfinished run."""

    now_s: int
    """The leader's clock shows it, and is `error_s` ahead of that of the processes."""
    error_s: int = 0
    period_s: int = 0
    settled_s: int = 0
    ticked_s: int = 0
    waiting: int | None = None
    runs: list[int] = field(default_factory=list)
    mended: int = 0
    is_out_of_reach: bool = False
    succeeded_s: int = 0
    unanswered: tuple[int, ...] = ()
    """A success is expected from each of these times on: one for each tick since the last success."""

    def expected_s(self):
        following_s = self.ticks(self.settled_s, self.settled_s + self.period_s)[0]
        return self.unanswered[0] if self.unanswered else max(following_s, self.succeeded_s)

    def success_wish(self, process):
        """The process has measured the age of its success, and takes that from the leader's clock."""
        if process.returned_s is None:
            return None
        ended_s = process.returned_s + self.error_s
        wish = {"succeeded_s": ended_s, "unanswered": (self.ticked_s,) if ended_s < self.ticked_s <= self.now_s else ()}
        is_stored = (ended_s, wish["unanswered"]) == (self.succeeded_s, self.unanswered[:1])
        if is_stored or ended_s < self.succeeded_s <= self.now_s:
            process.returned_s = None
            return None
        return wish

    def ticks(self, after_s, until_s):
        return [one for one in range(after_s + 1, until_s + 1) if one % self.period_s == 0]

    def owed(self):
        return self.ticks(self.settled_s, self.now_s)

    def would_lose_ticks(self, clock_s):
        return self.ticks(clock_s + 60, self.settled_s) not in ([], [self.ticked_s])

    def wish(self, process, processes):
        """The change that a process should try, as values of attributes."""
        if wish := self.success_wish(process):
            return wish
        if process.period_s != self.period_s:
            if process.has_ruled and any(one.period_s == self.period_s for one in processes):
                return None
            is_overdue = self.period_s and self.owed()
            return {"period_s": process.period_s, "settled_s": max(self.ticked_s, self.owed()[0] - 1 if is_overdue else self.now_s)}
        process.has_ruled = True
        if self.would_lose_ticks(self.now_s) and self.would_lose_ticks(self.now_s - self.error_s):
            past = {name: min(getattr(self, name), self.now_s) for name in ("ticked_s", "succeeded_s")}
            unanswered = tuple(min(one, self.now_s) for one in self.unanswered)
            return past | {"settled_s": self.now_s, "unanswered": unanswered, "is_out_of_reach": False, "mended": self.mended + 1}
        if self.would_lose_ticks(self.now_s) != self.is_out_of_reach:
            return {"is_out_of_reach": not self.is_out_of_reach}
        if self.waiting is not None or not self.owed():
            return None
        return dict.fromkeys(("waiting", "settled_s", "ticked_s"), self.owed()[-1]) | {"unanswered": (*self.unanswered, self.expected_s())}


class Process:
    def __init__(self, period_s, number):
        rule = rule_of(timedelta(seconds=period_s), None)
        self.period_s = period_s
        self.has_ruled = False
        self.returned_s = None
        """By the right clock, its call has returned then, and it has not seen that in the state."""
        self.member = f"host:{number}:report{rollouts.rule_mark(rule.text)}:random"
        self.schedule = schedule.Schedule(QUEUE, rule, self.member)


class SlowStore(Store):
    """Has the model's time. Its writes time out, and wait in `sent` until the test lets them arrive."""

    def __init__(self, client, model):
        super().__init__(client, QUEUE)
        self.model = model
        self.sent = []

    def look(self):
        return super().look()._replace(now_ms=1000 * self.model.now_s)

    def maybe_change(self, look, state):
        self.sent.append((look, state))
        raise TimeoutError

    def arrive(self, look, state):
        return super().maybe_change(look, state)


@pytest.mark.parametrize("seed", range(2))
def test_each_tick_runs_as_in_a_plain_model(kafka, monkeypatch, seed):
    chance = random.Random(seed)
    dues = []
    report = chronik.every(timedelta(seconds=1), name="report")(lambda due: dues.append(int(due.timestamp())))
    processes = [Process(5, number) for number in range(3)]
    monkeypatch.setattr(rollouts, "describe_share_members", lambda *_: {"members": [{"member": one.member} for one in processes]})
    writes = []
    records = 0
    stale = 0
    reported = set()
    with client_of(kafka) as client:
        ensure_topic(client, QUEUE, create_topic)
        kafka.run(report)
        model = Model(1_700_000_000)
        monkeypatch.setattr(schedule, "wall_time", lambda: model.now_s - model.error_s)
        for module in (schedule, successes):
            monkeypatch.setattr(module, "monotonic", lambda: model.now_s - model.error_s)
        store = SlowStore(client, model)
        for number in range(3, STEPS):
            (step,) = chance.choices(["time", "look", "arrive", "run", "deploy", "manual", "clock"], [5, 8, 9, 3, 1, 0.3, 1])
            if step == "time":
                model.now_s += chance.choice([1, 2, 5, 5, 300])
            elif step == "clock":
                error_s = 0 if model.error_s else chance.choice([30, 2000, 2000, -2000])
                model.now_s += error_s - model.error_s
                model.error_s = error_s
            elif step == "deploy":
                processes[chance.randrange(3)] = Process(chance.choice([3, 5]), number)
            elif step == "look":
                process = chance.choice(processes)
                wish = model.wish(process, processes)
                process.schedule._attempt(client, store)
                assert len(store.sent) == (wish is not None), (number, wish, store.sent)
                writes += [(store.sent.pop(), wish, records)] if wish else []
            elif step == "manual" and model.period_s and model.waiting is None:
                look = store.look()
                writes.append(((look, with_manual_run(look.state, look.end, look.now_s)), {"waiting": model.now_s}, records))
            elif step == "arrive" and writes:
                write, wish, seen = writes.pop(chance.choice([-1, -1, 0]))
                assert store.arrive(*write) == (seen == records)
                vars(model).update(wish if seen == records else {})
                stale += seen != records
                records += 1
                state = store.look().state
                assert (state.succeeded_s, state.deadline_s) == (model.succeeded_s, model.expected_s() + 60), number
                assert state.is_out_of_reach == model.is_out_of_reach, number
                reported.add(state.succeeded_s)
            elif step == "run":
                kafka.run(report)
                model.runs += [] if model.waiting is None else [model.waiting]
                if model.waiting is not None and chance.random() < 0.7:  # otherwise it counts as failed
                    process = chance.choice(processes)
                    process.schedule.note_success()
                    process.returned_s = model.now_s - model.error_s
                model.waiting = None
                assert dues == model.runs, number
    assert len(dues) >= 3 and stale >= 3 and model.mended and len(reported) >= 3


def test_a_restored_schedule_skips_the_ticks_that_may_have_run_since_its_backup(kafka, monkeypatch):
    dues = []
    report = chronik.every(timedelta(seconds=1), name="report")(lambda due: dues.append(int(due.timestamp())))
    process = Process(100, 0)
    monkeypatch.setattr(rollouts, "describe_share_members", lambda *_: {"members": [{"member": process.member}]})
    model = Model(1_700_000_000)
    with client_of(kafka) as client:
        store = SlowStore(client, model)
        ensure_topic(client, QUEUE, create_topic)
        for pause_s in (0, 350, 0, 50):
            model.now_s += pause_s
            if pause_s == 350:
                topics.change_settings(client, "topic", QUEUE, {RETENTION_PAUSE: f"0-{1000 * model.now_s}"})
            process.schedule._attempt(client, store)
            assert not store.sent or store.arrive(*store.sent.pop())
            kafka.run(report)
    assert dues == [1_700_000_400]


@pytest.mark.parametrize(("error_s", "warning", "ticks"), [(86_400, "because a clock was wrong", 2), (-86_400, "broker's clock is behind", 1)])
def test_a_tick_out_of_reach_is_reported_and_mended_unless_the_leaders_clock_is_behind(kafka, monkeypatch, caplog, error_s, warning, ticks):
    dues = []
    report = chronik.every(timedelta(seconds=1), name="report")(lambda due: dues.append(int(due.timestamp())))
    process = Process(100, 0)
    true_s = 1_700_000_000
    monkeypatch.setattr(rollouts, "describe_share_members", lambda *_: {"members": [{"member": process.member}]})
    monkeypatch.setattr(schedule, "wall_time", lambda: true_s)
    first_s = true_s + max(error_s, 0)
    model = Model(first_s)
    with client_of(kafka) as client:
        store = SlowStore(client, model)
        for model.now_s in (first_s, first_s + 100, first_s - 86_400, first_s - 86_300):
            process.schedule._attempt(client, store)
            assert not store.sent or store.arrive(*store.sent.pop())
            kafka.run(report)
    assert dues == [first_s + 100, true_s + 100][:ticks]
    assert caplog.text.count(warning) == 1
