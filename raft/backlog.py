"""Work on many groups after a peer was lost or has returned, spread over turns of the driver so that heartbeats continue meanwhile.

Only for work whose delay costs time, never safety: timers and announcements. An action must check the group's state itself, because it may have
changed since.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raft.context import Context
from raft.group import RaftGroup
from wal.entry import META_GROUP, GroupId


class Work:
    """One action and the groups that wait for it. `left`: the next group is the last one. `known`: the same as a set."""

    __slots__ = ("action", "known", "left")

    def __init__(self, action: Callable[[RaftGroup], None]) -> None:
        self.action = action
        self.left: list[GroupId] = []
        self.known: set[GroupId] = set()


class Backlog:
    """One per driver. Invariant: a group waits at most once for each kind of work and peer, however often the peer comes and goes."""

    __slots__ = ("_context", "_groups", "_groups_per_step", "waiting")

    def __init__(self, context: Context, groups: dict[GroupId, RaftGroup], groups_per_step: int) -> None:
        self._context = context
        self._groups = groups
        self._groups_per_step = groups_per_step
        self.waiting: dict[tuple[str, int], Work] = {}

    def add(self, kind: str, node: int, group_ids: Sequence[GroupId], action: Callable[[RaftGroup], None]) -> None:
        """Call `action` for each of the groups that is still open: at once for `__meta` and for the first step of the others."""
        work = self.waiting.pop((kind, node), None) or Work(action)
        work.action = action
        new = [group_id for group_id in reversed(group_ids) if group_id not in work.known and group_id != META_GROUP]
        work.left[:0] = new
        work.known.update(new)
        if META_GROUP in group_ids and META_GROUP in self._groups:
            action(self._groups[META_GROUP])
        self._step((kind, node), work)

    def step(self) -> None:
        """Do one step. The kinds of work take turns."""
        key = next(iter(self.waiting))
        self._step(key, self.waiting.pop(key))

    def _step(self, key: tuple[str, int], work: Work) -> None:
        for _ in range(min(self._groups_per_step, len(work.left))):
            group_id = work.left.pop()
            work.known.remove(group_id)
            group = self._groups.get(group_id)
            if group is not None:
                work.action(group)
        if work.left:
            self.waiting[key] = work
            self._context.schedule_turn()
