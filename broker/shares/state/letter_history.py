"""Remembers the recent resends and discards of dead letters for one queue (docs/adr/0140). The history is replicated with the ledger. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from broker.partition.runs import Run
from broker.partition.shares import HISTORY_MAX, LetterEvent, LetterEventKind
from chronik._jobs.dead_letters import Copy


class LetterHistory:
    """Keeps the last `HISTORY_MAX` events.

    A queue of jobs keeps the deduplication ids of resent jobs, so that it delivers a repeated resend once. A dead-letter index keeps how its
    letters were closed.
    """

    def __init__(self, stored: Iterable[LetterEvent]) -> None:
        self._known = dict.fromkeys(stored)
        """The oldest event comes first."""
        self._new: list[LetterEvent] = []
        """These events are not in a command yet."""

    def add(self, event: LetterEvent) -> None:
        self._new.append(event)
        self._known[event] = None
        if len(self._known) > HISTORY_MAX:
            del self._known[next(iter(self._known))]

    def take(self, whole: bool) -> list[LetterEvent]:
        """Return the events for the next command: all of them, or the new ones."""
        new = self._new
        self._new = []
        return self.events() if whole else new

    def events(self) -> list[LetterEvent]:
        return list(self._known)

    def closing_of(self, offset: int) -> LetterEventKind | None:
        """Return how a letter was closed, if that is still known."""
        return next((event.kind for event in reversed(self._known) if event.first <= offset < event.stop), None)

    def jobs_in(self, run: Run, copies: deque[Copy], group: str) -> Iterator[Run]:
        """Yield the parts of a new run without the resends for other groups and the repeated ones. This uses up the run's `copies`."""
        first = run.first
        while copies and copies[0].offset < run.stop:
            copy = copies.popleft()
            is_job = copy.group == group and self._is_first_copy(copy.deduplication_id)
            if not is_job:
                if first < copy.offset:
                    yield run.part(first, copy.offset)
                first = max(first, copy.offset + 1)
        if first < run.stop:
            yield run.part(first, run.stop)

    def _is_first_copy(self, deduplication_id: int) -> bool:
        event = LetterEvent(LetterEventKind.COPY_SEEN, deduplication_id)
        if event in self._known:
            return False
        self.add(event)
        return True
