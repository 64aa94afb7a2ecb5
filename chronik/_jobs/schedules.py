"""Defines the stored state of a schedule, which its processes write and the nodes report. Pure; times are whole seconds since 1970.

Each record of a schedule's topic has a whole state. It is valid only at the offset that the state names, which is the end of the topic as its
writer has seen it. So of all processes that change one state, exactly one succeeds, however late the records of the others arrive.

Processes of 0.6.0 skip the fields after `is_ahead`, and write states without them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Annotated, NamedTuple

import msgspec

from chronik._kafka.records.reader import Record

HEADER = "chronik.schedule"
GRACE_S = 3600
"""A tick may take so long to succeed, unless its period is shorter or its timeout longer."""

_Time = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
"""Nodes export these, so each must fit a metric."""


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
    next_s: _Time
    ticked_s: int = 0
    run: Run | None = None
    is_ahead: bool = False
    """A test has moved it ahead of the clock."""
    succeeded_s: _Time = 0
    """A call has last returned at this time. It is 0 if none is known."""
    owed_s: _Time = 0
    """A success has been expected since this time. It is 0 if no tick has come since the last one."""
    grace_s: _Time = GRACE_S
    """A tick may take so long to succeed."""
    rivals: tuple[str, ...] = ()
    """A process has found two services among the members, whose names contain these marks."""
    is_out_of_reach: bool = False
    """A process has found that the next tick passes over others, and could not bring it back."""

    @property
    def is_run(self) -> bool:
        """Whether its record is a job. Otherwise it only changes the state."""
        return self.run is not None and self.run.offset == self.offset

    @property
    def expected_s(self) -> int:
        """The next success is expected from this time on. A tick that a long run has held back counts from the end of that run."""
        return self.owed_s or max(self.next_s, self.succeeded_s)

    @property
    def deadline_s(self) -> int:
        """The schedule is overdue after this time, unless a run succeeds."""
        return self.expected_s + self.grace_s


class Notice(NamedTuple):
    """A notice says why a schedule does not run when its author expects it, and what to do."""

    code: str
    reason: str
    action: str


def state_of(record: Record) -> State | None:
    """Return the state that a record claims, valid or not. None for a record that no schedule has written."""
    try:
        return msgspec.json.decode(dict(record.headers).get(HEADER) or b"", type=State)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def newest_state(records: Sequence[Record]) -> State | None:
    """Return the last valid state of records that are in the order of their offsets."""
    for record in reversed(records):
        state = state_of(record)
        if state is not None and state.offset == record.offset:
            return state
    return None


def rival_processes(rivals: Sequence[str], members: Collection[str]) -> list[str]:
    """Return HOST:PID of one member for each of the marks. The list is empty once one of the services has left."""
    found = [min((member for member in members if mark in member), default="") for mark in rivals]
    return sorted(":".join(member.split(":")[:2]) for member in found) if all(found) else []


def notices_of(state: State, members: Collection[str]) -> list[Notice]:
    """Return what the processes have found, as far as it still holds. `members` are the names in the schedule's group."""
    notices = []
    processes = rival_processes(state.rivals, members)
    if processes:
        reason = f"two services have this schedule, in the processes {' and '.join(processes)}, and each tick runs in only one of them"
        notices.append(Notice("schedule_clash", reason, "give each schedule its own name="))
    if state.is_out_of_reach and members:
        reason = "its next tick is out of reach, because the broker's clock is behind that of its processes"
        notices.append(Notice("schedule_clock", reason, "correct the clock that is wrong"))
    return notices
