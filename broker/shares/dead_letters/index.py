"""The dead-letter index of a partition: a queue without members or coordinator, whose unfinished records are the open letters (docs/adr/0140).

One index serves all groups that share the dead-letter topic. The `failure` of a run is the label of its group, followed by its exception.
"""

from __future__ import annotations

from broker.partition.shares import LetterEvent, LetterEventKind
from broker.shares.dead_letters.window import LetterWindow, label_of
from broker.shares.delivery.queue import Queue
from broker.shares.operators.job_requests import Spans
from chronik._jobs.queries import LetterAction, LetterState

_STATES = {LetterEventKind.RESENT: LetterState.RESENT, LetterEventKind.DISCARDED: LetterState.DISCARDED, None: LetterState.CLOSED}


class DeadLetterIndex(Queue):
    """Knows which letters of one partition are open. Closing a letter is cancelling its record."""

    has_members = False
    window_type = LetterWindow

    def report_lost(self, count: int, below_offset: int) -> None:
        self.context.warn("%s-%d: %d open dead letters were deleted", self.partition.topic, self.partition.index, count)

    def state_of(self, offset: int) -> LetterState:
        ledger = self.ledger
        is_open = offset >= ledger.end_offset or ledger.waiting.find(offset) is not None
        return LetterState.OPEN if is_open else _STATES[ledger.history.closing_of(offset)]

    def close_letters(self, group: str, action: LetterAction, spans: Spans) -> int:
        """Return how many of these were open letters of the group. One whose copy is written is resent, even if it was discarded meanwhile."""
        label = label_of(group)
        count = 0
        for first, stop in spans:
            for run in self.ledger.waiting.between(first, stop):
                if not run.failure.startswith(label):
                    continue
                own = max(run.first, first), min(run.stop, stop)
                closed, _ = self.ledger.cancel(*own)
                count += closed
                if action == LetterAction.DISCARD:
                    self.ledger.history.add(LetterEvent(LetterEventKind.DISCARDED, *own))
            if action == LetterAction.RESEND:
                self.ledger.history.add(LetterEvent(LetterEventKind.RESENT, first, stop))
        return count
