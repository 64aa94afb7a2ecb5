"""Takes the place of the state machine of a closed group.

A group and its machine refer to each other. The garbage collector never frees such a cycle if it dates from the node's start, because those objects
are frozen. Without it, both are freed at once.
"""

from __future__ import annotations

from collections.abc import Sequence

from chronik._base.errors import InvariantError
from raft.api import Proposal
from wal.api import AppliedState
from wal.entry import Entry


class ClosedMachine:
    """Implements `raft.api.StateMachine`. It ignores the events of work that was in flight at the closing, and has no state."""

    apply_bytes_max = 0

    def collect(self, max_bytes: int) -> Proposal | None:
        return None

    def apply(self, entries: Sequence[Entry]) -> None: ...

    def on_leadership(self, leader: bool) -> None: ...

    def on_leader_change(self, leader_node: int, term: int) -> None: ...

    def on_flushed(self) -> None: ...

    def on_progress(self) -> None: ...

    def restore(self, state: AppliedState | None) -> int:
        raise InvariantError("a closed group cannot be opened again")

    def capture(self) -> AppliedState | None:
        return None

    def snapshot(self) -> bytes:
        raise InvariantError("a closed group has no snapshot")

    def install(self, index: int, data: bytes) -> None: ...
