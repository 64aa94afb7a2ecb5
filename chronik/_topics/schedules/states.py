"""The changes of a schedule's state, which `chronik/_jobs/schedules.py` defines. Pure; times are whole seconds since 1970."""

from __future__ import annotations

from itertools import pairwise
from math import ceil

from msgspec.structs import replace

from chronik._jobs.schedules import GRACE_S, Run, State
from chronik._topics.schedules.rules import Rule

CLOCK_SKEW_S = 60
"""Clocks may differ by so much without being wrong."""
GRACE_S_MIN = 60
GRACE_S_MAX = 366 * 86_400


def with_rule(state: State | None, offset: int, rule: Rule, now_s: int) -> State:
    """No tick of the old rule is left. If that was overdue, the ticks of the new one count as missed from the same time on."""
    if state is None:
        return State(offset, rule.text, rule.after(now_s))
    settled_s = max(state.ticked_s, min(now_s, state.next_s - 1))
    return replace(state, offset=offset, rule=rule.text, next_s=rule.after(settled_s))


def with_tick(state: State, offset: int, rule: Rule, now_s: int) -> State:
    """Of all ticks that are due, only the newest gets a run. If none is, the next gets it early."""
    due_s = rule.newest(state.next_s, now_s)
    return replace(state, offset=offset, next_s=rule.after(due_s), ticked_s=due_s, run=Run(offset, due_s), is_ahead=False, owed_s=state.expected_s)


def without_ticks_until(state: State, offset: int, rule: Rule, until_s: int) -> State:
    return replace(state, offset=offset, next_s=rule.after(until_s), is_ahead=False)


def is_out_of_reach(state: State, rule: Rule, now_s: int) -> bool:
    """Whether it would pass over ticks, because the clock was ahead and is corrected. One tick that has run early is no loss."""
    if state.is_ahead or state.next_s <= now_s + CLOCK_SKEW_S:
        return False
    expected_s = rule.after(now_s + CLOCK_SKEW_S)
    if expected_s == state.ticked_s:
        expected_s = rule.after(expected_s)
    return state.next_s > expected_s


def within_reach(state: State, offset: int, rule: Rule, now_s: int) -> State:
    """It forgets the times in the future. A tick there would put the next rule out of reach, too, and a success would hide failures."""
    return replace(
        state,
        offset=offset,
        next_s=rule.after(now_s),
        ticked_s=min(state.ticked_s, now_s),
        succeeded_s=min(state.succeeded_s, now_s),
        owed_s=min(state.owed_s, now_s),
        is_out_of_reach=False,
    )


def with_manual_run(state: State, offset: int, now_s: int) -> State:
    return replace(state, offset=offset, run=Run(offset, now_s, is_manual=True))


def with_success(state: State, ended_s: int, now_s: int) -> State:
    """Return the state, at the same offset, after a call has returned at `ended_s`. Another process may have ticked or succeeded since."""
    if ended_s < state.succeeded_s <= now_s:
        return state
    has_ticked_since = ended_s < state.ticked_s <= now_s
    return replace(state, succeeded_s=ended_s, owed_s=state.ticked_s if has_ticked_since else 0)


def grace_of(rule: Rule, timeout_s: float | None, now_s: int) -> int:
    """Return how long a tick may take to succeed: one period, between a minute and an hour, or a timeout that is longer."""
    ticks_s = [rule.after(now_s)]
    for _ in range(2):  # one of two gaps can be a night
        ticks_s.append(rule.after(ticks_s[-1]))
    period_s = min(later - earlier for earlier, later in pairwise(ticks_s))
    return max(min(period_s, GRACE_S), GRACE_S_MIN, ceil(min(timeout_s or 0, GRACE_S_MAX)))
