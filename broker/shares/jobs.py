"""The counts and the position that the leader of a partition reports for a share group."""

from __future__ import annotations

import msgspec

from broker.shares.problems import GroupProblem
from chronik._kafka.errors import ErrorCode


class Jobs(msgspec.Struct, frozen=True):
    """Records by their state. `due` includes all offsets that the group has not read yet. `dying` ones wait for the dead-letter topic.

    `retrying` ones have failed, and are also `delayed` or `due`.
    `dead`, `lost`, `unreadable_times`, `done`, `failed`, `cancelled` and `replaced` count since the group began or was reset, as in `Totals`.
    `behind_key` ones wait until their key has room. `hot_key_records` of them have the same key as the one at `hot_key_offset`.
    """

    due: int = 0
    delayed: int = 0
    locked: int = 0
    dying: int = 0
    dead: int = 0
    lost: int = 0
    unreadable_times: int = 0
    behind_key: int = 0
    hot_key_records: int = 0
    hot_key_offset: int = -1
    retrying: int = 0
    done: int = 0
    failed: int = 0
    cancelled: int = 0
    replaced: int = 0

    @property
    def unfinished(self) -> int:
        return self.due + self.delayed + self.locked + self.dying + self.behind_key

    @property
    def resting(self) -> int:
        """Those that wait on purpose, so that no member could take them."""
        return self.delayed + self.behind_key


class Position(msgspec.Struct, frozen=True, array_like=True):
    """`start_offset`, `lag`: -1 if the group has not read the partition. `jobs` then counts from offset 0.

    `overdue_ms`: the longest that a delayed record has been due. `due_offset`: the first due record without a delay, -1 if there is none.
    `obstacle`: the `Obstacle` that the leader has found, if any. It is text, because a later version may know more.
    `long_running_offset`: the oldest locked record if it seems to hang, otherwise -1. `has_blocked_key`: a line has stood still for long.
    `repeated`: records that repeat a failed job, as Celery's retries do, since this leader began.
    `key_obstacle`: the `Obstacle` of the records behind their key.
    Version 0.2.0 sends and reads the first six fields.
    """

    error: ErrorCode = ErrorCode.NONE
    message: str = ""
    start_offset: int = -1
    end_offset: int = -1
    lag: int = -1
    leader_epoch: int = -1
    jobs: Jobs | None = None
    overdue_ms: int = 0
    due_offset: int = -1
    stalled: bool = False
    obstacle: str = ""
    long_running_offset: int = -1
    repeated: int = 0
    problems: tuple[GroupProblem, ...] = ()
    has_blocked_key: bool = False
    key_obstacle: str = ""
