"""Replicated state of a partition that a mirror or a restore fills. A command in the partition's log replaces it as a whole."""

from __future__ import annotations

from typing import Final

import msgspec

COPYING: Final = 0
SEALED: Final = 1
"""Nothing more is copied. Open transactions are being aborted."""
PROMOTED: Final = 2
"""Clients may write."""


class CopyState(msgspec.Struct, frozen=True, array_like=True):
    """`start_offset`: the source's log start; ours follows it as far as the log reaches.

    Copied batches carry our term, so the source's leader epochs are kept here. Batches from `epoch_offset` on have `epoch` there; the batch that ends
    at `earlier_end` has `earlier_epoch`. -1: unknown. `complete_ms`: a wall time at which nothing was missing, or the copy began.
    `stopped`: why the copy cannot go on. `warning`: the last records that the source deleted before they were copied.

    `copied_ms`: a wall time at which batches arrived. `resumed_offset`: the end of the log when the copy last rested for delete.retention.ms.

    `closings` counts how often a revert has closed or opened the partition, so it is odd while writes are refused. `warned_ms` is the wall time
    of the warning. Below `sealed_offset`, the log had the source's records and no open transaction when the promotion began.

    From 0.6.0 on, a restore sets two more. `ancestors`: (topic id, offset) of the topics that had the same records below that offset, the oldest
    first. `shift`: what is added to the offsets of the replaced topic's later records; -1 until their copy begins.
    """

    phase: int = COPYING
    start_offset: int = 0
    epoch: int = -1
    epoch_offset: int = 0
    earlier_epoch: int = -1
    earlier_end: int = 0
    complete_ms: int = 0
    stopped: str = ""
    warning: str = ""
    copied_ms: int = 0
    resumed_offset: int = 0
    closings: int = 0
    warned_ms: int = 0
    sealed_offset: int = 0
    ancestors: tuple[tuple[bytes, int], ...] = ()
    shift: int = -1

    @property
    def keeps_producers(self) -> bool:
        """Whether the log continues that of a replaced topic, whose producers and transactions go on here."""
        return self.shift >= 0

    @property
    def closed(self) -> bool:
        return self.closings % 2 == 1

    def last_epoch(self, end_offset: int) -> tuple[int, int]:
        """(leader epoch, offset): that epoch must reach this offset in the source, if our log ends at `end_offset`.

        An epoch is stored before its first batch, which a new leader may not have.
        """
        if self.epoch >= 0 and end_offset > self.epoch_offset:
            return self.epoch, end_offset
        return self.earlier_epoch, self.earlier_end


NOT_COPIED: Final = CopyState()
