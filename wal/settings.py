"""Sizes and limits of the log. Very small values are valid: with them, simulations reuse, roll and checkpoint files often."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from chronik._base.errors import check

BLOCK_BYTES: Final = 4096
"""Unit of alignment on disk: what O_DIRECT needs on every common device."""

IDLE_ENTRIES: Final = 4
"""Entries that a log has from its creation and its elections. They are not worth a segment file."""

WIDE: Final = 3
"""Journal files are so many times larger while there are entries that fit into no ordinary one (docs/adr/0083)."""

PROFILES: Final = {"low": (500, 5_000_000), "medium": (2_000, 15_000_000), "high": (10_000, 50_000_000), "ultra": (20_000, 100_000_000)}
"""Upper limits of one flush (entries, bytes) by the name in CHRONIK_WAL_PROFILE. A flush never waits to reach them."""


@dataclass(frozen=True, slots=True)
class WalSettings:
    """Sizes of files, flushes, pieces and memory.

    `memory_limit_bytes` 0: half the journal. `segment_piece_bytes`: a group with this much is written behind; `segment_piece_bytes_max`: largest
    piece. `cache_bytes`: entries kept in memory after they are in segments, for readers of the log's end. `reserve_bytes`: free space that segments
    never use; a full disk needs it for two more journal files, checkpoints and deletions. `checkpoint_segments_max`: sealed segments
    that a checkpoint lists itself; the others are in the catalog. `groups_per_step`: logs that background work visits in one turn of the event loop.
    `headroom_bytes`: see `wal.headroom`.
    """

    journal_file_bytes: int = 32 << 20
    journal_files: int = 4
    segment_bytes: int = 256 << 20
    segment_piece_bytes: int = 256 << 10
    segment_piece_bytes_max: int = 4 << 20
    write_once_bytes: int = 256 << 10  # a log with this much in one flush writes straight to its segment; 0: never
    buffer_bytes: int = 2 << 20  # one huge page
    flush_entries_max: int = 10_000
    flush_bytes_max: int = 50_000_000
    memory_limit_bytes: int = 0
    cache_bytes: int = 32 << 20
    entry_overhead_bytes: int = 2048  # memory of an entry beside its payload, with the gaps it leaves; also limits full garbage collections
    overhead_bytes_max: int = 256 << 20  # of entries that are in no segment; above it, smaller pieces are written
    reserve_bytes: int = 96 << 20
    headroom_bytes: int = 0
    checkpoint_segments_max: int = 1000
    groups_per_step: int = 500
    direct: bool = True

    def __post_init__(self) -> None:
        for name in ("journal_file_bytes", "segment_bytes", "segment_piece_bytes", "buffer_bytes"):
            value = getattr(self, name)
            check(value >= BLOCK_BYTES and value % BLOCK_BYTES == 0, f"{name} must be a multiple of {BLOCK_BYTES} bytes, not {value}")
        check(self.journal_files >= 3, f"journal_files must be at least 3, not {self.journal_files}: one to write, one to empty, one spare")
        check(self.segment_piece_bytes_max >= self.segment_piece_bytes, "segment_piece_bytes_max must be at least segment_piece_bytes")
        check(self.segment_bytes >= 2 * BLOCK_BYTES, f"segment_bytes must be at least {2 * BLOCK_BYTES}")
        check(self.flush_entries_max > 0 and self.flush_bytes_max > 0, "flush limits must be positive")

    @property
    def journal_bytes(self) -> int:
        """Capacity of the whole journal."""
        return self.journal_file_bytes * self.journal_files

    @property
    def memory_limit(self) -> int:
        """Payload bytes that may wait for write-behind before producers are slowed down."""
        return self.memory_limit_bytes or self.journal_bytes // 2

    @property
    def ordinary_bytes_max(self) -> int:
        """Largest payload that fits into an ordinary journal file, with its headers and a few control frames."""
        return self.journal_file_bytes - BLOCK_BYTES

    @property
    def widening_bytes(self) -> int:
        """Free space that a change to wide files needs: two of them, and their reserve."""
        return WIDE * (2 * self.journal_file_bytes + self.reserve_bytes)

    @property
    def entry_bytes_max(self) -> int:
        """Largest payload of one entry. In a wide journal file, it leaves about a third to other logs."""
        return (WIDE - 1) * self.journal_file_bytes + BLOCK_BYTES


def profile_limits(name: str) -> tuple[int, int]:
    """(entries, bytes) of one flush for a profile name. Raises ValueError for an unknown name."""
    if name not in PROFILES:
        raise ValueError(f"unknown WAL profile {name!r}: use one of {', '.join(PROFILES)}")
    return PROFILES[name]
