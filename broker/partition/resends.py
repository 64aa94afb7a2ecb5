"""Finds out whether a producer still owes a partition earlier batches than the one that has just arrived.

A batch can be ahead of what the partition has of its producer for two reasons. The earlier batches are still to come, because they were refused
here or at another node, or are on their way. Or they never will, because the partition has forgotten the producer, was created again, or was
restored. The batch itself does not show which, and no waiting time does.

A retry does, because every client resends its oldest unacknowledged batch first. So such a batch is refused once, with a retriable error. If it
comes again on the same connection, with no earlier batch in between, its producer owes nothing earlier. The same holds if it has twice been the
first of a connection, for clients that connect anew for each retry. Any other copy may be late, from a connection that the client has abandoned.

Forgetting is always safe: it costs the producer one more retry. Not replicated; no clock. Loop thread only.
"""

from __future__ import annotations

from typing import Final

from chronik._kafka.records.batch import is_ahead
from wal.entry import GroupId

SENDERS_MAX: Final = 50_000
"""Limit for all partitions of a node, about 20 MB."""
SEQUENCES_MAX: Final = 16
"""Limit for one sender. A client has five batches in flight."""

ANY_NEW_CONNECTION: Final = "new"
"""The connection of a sender, for the first Produce request of each."""

Sender = tuple[GroupId, int, str, int, int]
"""One producer's way to one leader: (partition, term, connection, producer id, producer epoch)."""


class Resends:
    """The batches that have arrived out of sequence, for all partitions of a node.

    Invariant: a sender's sequences ascend, and no earlier batch of the sender has arrived after any of them.
    """

    __slots__ = ("_sequences",)

    def __init__(self) -> None:
        self._sequences: dict[Sender, list[int]] = {}

    def note_out_of_sequence(self, sender: Sender, sequence: int) -> bool:
        """Remember a batch that the partition does not expect. Returns whether it is a resend that no earlier batch has preceded."""
        sequences = [known for known in self._sequences.get(sender, ()) if not is_ahead(known, sequence)]
        is_resend = sequence in sequences
        if not is_resend:
            sequences.append(sequence)
        self._sequences[sender] = sequences[-SEQUENCES_MAX:]
        if len(self._sequences) > SENDERS_MAX:
            self._forget_half()
        return is_resend

    def forget(self, sender: Sender) -> None:
        """Start again for a sender whose next batch in sequence has arrived."""
        self._sequences.pop(sender, None)

    def forget_later(self, sender: Sender, sequence: int) -> None:
        """Forget the batches that follow the one with `sequence`."""
        if sender in self._sequences:
            self._sequences[sender] = [known for known in self._sequences[sender] if not is_ahead(known, sequence)]

    def _forget_half(self) -> None:
        """Forget every second sender. With the oldest ones, a crowd that retries in turns would never get through."""
        for sender in list(self._sequences)[::2]:
            del self._sequences[sender]
