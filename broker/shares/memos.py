"""The leader's view of what one queue remembers about resent and discarded letters (docs/adr/0140). Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from broker.partition.runs import Run
from broker.partition.shares import MEMOS_MAX, Memo, MemoKind
from chronik._jobs.dead_letters import Copy


class Memos:
    """`_known`: the last ones, oldest first. `_new`: for the next `take`."""

    def __init__(self, stored: Iterable[Memo]) -> None:
        self._known = dict.fromkeys(stored)
        self._new: list[Memo] = []

    def add(self, memo: Memo) -> None:
        self._new.append(memo)
        self._known[memo] = None
        if len(self._known) > MEMOS_MAX:
            del self._known[next(iter(self._known))]

    def take(self, whole: bool) -> list[Memo]:
        new = self._new
        self._new = []
        return list(self._known) if whole else new

    def closing_of(self, offset: int) -> MemoKind | None:
        """In a book: how a letter was closed, if that is still known."""
        return next((memo.kind for memo in reversed(self._known) if memo.first <= offset < memo.stop), None)

    def jobs_in(self, run: Run, copies: deque[Copy], group: str) -> Iterator[Run]:
        """Yield the parts of a new run without the copies for other groups and the repeated ones. It uses up the run's `copies`."""
        first = run.first
        while copies and copies[0].offset < run.stop:
            copy = copies.popleft()
            is_job = copy.group == group and self._redeem(copy.deduplication_id)
            if not is_job:
                if first < copy.offset:
                    yield run.part(first, copy.offset)
                first = max(first, copy.offset + 1)
        if first < run.stop:
            yield run.part(first, run.stop)

    def _redeem(self, ticket: int) -> bool:
        memo = Memo(MemoKind.TICKET, ticket)
        if memo in self._known:
            return False
        self.add(memo)
        return True
