"""Tells a reader whether records are gone: retention deletes the start of a log, and thinning deletes records inside it (docs/adr/0138). Pure.

Compaction and restores also leave offsets without records. So a reader that passes such offsets asks the leader what it has retained.
"""

from __future__ import annotations

from typing import NamedTuple

from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartitionResponse
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES


class Retained(NamedTuple):
    """Describes what retention has left of a partition. Both offsets only rise."""

    log_start_offset: int
    intact_offset: int
    """Nothing is deleted from here on. Below it, only unfinished jobs are left."""

    @classmethod
    def of(cls, earliest: ListOffsetsPartitionResponse) -> Retained:
        """Read the answer to a request with `include_intact`. Other brokers, and Chronik before 0.7.0, name only the log start."""
        return cls(earliest.offset, max(earliest.offset, earliest.intact_offset))

    def gone_from(self, offset: int, accepted_offset: int = 0) -> str:
        """Describe the deleted offsets that a reader at `offset` has not read. It is "" if there are none.

        `accepted_offset` is the intact offset from when the reader began. Records that were gone by then are no loss.
        """
        is_thinned_since = self.intact_offset > max(offset, accepted_offset, self.log_start_offset)
        if is_thinned_since:
            return f"the finished jobs among offsets {offset} to {self.intact_offset - 1}"
        return f"offsets {offset} to {self.log_start_offset - 1}" if offset < self.log_start_offset else ""


def skips_offsets(records: Buffer, offset: int) -> bool:
    """Return whether the batches of a fetch at `offset` pass offsets whose batch is missing or empty."""
    position = 0
    while position + HEADER_BYTES <= len(records):
        base_offset, length, _, _, _, _, last_delta, *_, count = HEADER.unpack_from(records, position)
        if base_offset > offset or not count:
            return True
        offset = base_offset + last_delta + 1
        position += LOG_OVERHEAD_BYTES + max(length, 0)
    return False
