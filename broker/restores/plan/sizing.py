"""Estimates the disk space of a restored partition. Pure. In doubt it takes the smaller figure: a restore that fits must not be refused."""

from __future__ import annotations

from broker.backup.archive import Chain
from broker.metadata.records import Later
from broker.partition.config import TopicConfig


def saved_bytes(chain: Chain) -> int:
    """The size of the partition's records in its backup, with the tiered ones."""
    tiered_end = chain.start.end_offset if chain.start is not None else 0
    tiered = range(chain.log_start_offset, tiered_end)
    total = sum(_share(span.size_bytes, range(span.first_offset, span.end_offset), tiered) for span in chain.spans or ())
    first_offset = tiered_end
    for piece in chain.pieces:
        total += _share(piece.size_bytes, range(first_offset, piece.end_offset), range(chain.log_start_offset, chain.end_offset))
        first_offset = piece.end_offset
    return total


def _share(size_bytes: int, offsets: range, wanted: range) -> int:
    common = min(offsets.stop, wanted.stop) - max(offsets.start, wanted.start)
    return size_bytes * common // (offsets.stop - offsets.start) if common > 0 else 0


def with_later(backup_bytes: int, replaced_bytes: int, later: Later | None, partition: int) -> int:
    """The size of a partition with the later records of the one that it replaces."""
    if later is None or later.skip_until_ms:  # the skipped records may be nearly all of them
        return backup_bytes
    seam = later.seams[partition]
    overlaps = 0 < seam.start_offset <= seam.cut_offset
    return max(backup_bytes, replaced_bytes) if overlaps else backup_bytes + replaced_bytes


def passes_through(config: TopicConfig) -> bool:
    """Whether the records are uploaded during the restore, and can leave the disks again."""
    return config.tiered and not config.compacted and not config.uploads_paused


def disk_bytes(size_bytes: int, config: TopicConfig) -> int:
    """How much of a partition of this size must be on a disk at one time."""
    return min(size_bytes, config.segment_bytes) if passes_through(config) else size_bytes
