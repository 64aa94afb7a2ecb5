"""The state of a schedule, and its changes. Pure; times are whole seconds since 1970.

Each record of a schedule's topic has a whole state. It is valid only at the offset that the state names, which is the end of the topic as its
writer has seen it. So of all processes that change one state, exactly one succeeds, however late the records of the others arrive.
"""

from __future__ import annotations

import msgspec

from chronik._kafka.records.reader import Record
from chronik._topics.schedules.rules import Rule

HEADER = "chronik.schedule"
CLOCK_SKEW_S = 60
"""Clocks may differ by so much without being wrong."""


class Run(msgspec.Struct, frozen=True):
    """One job of a schedule. `offset`: of its record. `is_manual`: an operator has started it, and it is no tick."""

    offset: int
    due_s: int
    is_manual: bool = False


class State(msgspec.Struct, frozen=True):
    """A schedule as its record at `offset` leaves it.

    `rule`: the text of the rule in effect. `next_s`: its first tick that has no run. `ticked_s`: the last tick that has one, under any rule.
    `run`: the newest. It is added only when the one before is finished.
    """

    offset: int
    rule: str
    next_s: int
    ticked_s: int = 0
    run: Run | None = None
    is_ahead: bool = False
    """A test has moved it ahead of the clock."""

    @property
    def is_run(self) -> bool:
        """Whether its record is a job. Otherwise it only sets the rule."""
        return self.run is not None and self.run.offset == self.offset


def state_of(record: Record) -> State | None:
    """Return the state that a record claims, valid or not. None for a record that no schedule has written."""
    try:
        return msgspec.json.decode(dict(record.headers).get(HEADER) or b"", type=State)
    except msgspec.DecodeError:
        return None


def with_rule(state: State | None, offset: int, rule: Rule, now_s: int) -> State:
    """No tick of the old rule is left. If that was overdue, the ticks of the new one count as missed from the same time on."""
    if state is None:
        return State(offset, rule.text, rule.after(now_s))
    settled_s = max(state.ticked_s, min(now_s, state.next_s - 1))
    return State(offset, rule.text, rule.after(settled_s), state.ticked_s, state.run, state.is_ahead)


def with_tick(state: State, offset: int, rule: Rule, now_s: int) -> State:
    """Of all ticks that are due, only the newest gets a run. If none is, the next gets it early."""
    due_s = rule.newest(state.next_s, now_s)
    return State(offset, rule.text, rule.after(due_s), due_s, Run(offset, due_s))


def without_ticks_until(state: State, offset: int, rule: Rule, until_s: int) -> State:
    return State(offset, rule.text, rule.after(until_s), state.ticked_s, state.run)


def is_out_of_reach(state: State, rule: Rule, now_s: int) -> bool:
    """Whether it would pass over ticks, because the clock was ahead and is corrected. One tick that has run early is no loss."""
    if state.is_ahead or state.next_s <= now_s + CLOCK_SKEW_S:
        return False
    expected_s = rule.after(now_s + CLOCK_SKEW_S)
    if expected_s == state.ticked_s:
        expected_s = rule.after(expected_s)
    return state.next_s > expected_s


def within_reach(state: State, offset: int, rule: Rule, now_s: int) -> State:
    """It forgets a tick in the future, which would put the next rule out of reach, too."""
    return State(offset, rule.text, rule.after(now_s), min(state.ticked_s, now_s), state.run)


def with_manual_run(state: State, offset: int, now_s: int) -> State:
    return State(offset, state.rule, state.next_s, state.ticked_s, Run(offset, now_s, is_manual=True), state.is_ahead)
