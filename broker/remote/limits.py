"""Sizes and times of tiering and backup that no setting changes. The simulator passes tiny ones, so that rare events happen all the time."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TierLimits:
    object_bytes: int = 16 << 20
    block_bytes: int = 1 << 20
    fanout: int = 16
    """So many spans of one level are replaced by one index."""
    versions_per_folder: int = 500
    """Objects are spread over numbered folders, so that no step lists all objects of a partition."""
    deletes_per_step: int = 1_000
    """Uploads go on while much is deleted."""
    workers: int = 4
    behind_ms: int = 300_000
    """Records that have waited this long for their upload are reported."""
    topic_sweep_ms: int = 3_600_000
    refused_deletion_ms: int = 60_000
    """A deletion that the store has refused is tried again after this time."""
    elsewhere_fresh_ms: int = 10_000
    """The status looks again whether remote.url has got the objects of other prefixes."""


@dataclass(frozen=True, slots=True)
class BackupLimits:
    piece_bytes: int = 4 << 20
    shared_bytes: int = 1 << 20
    """Smaller pieces share an object."""
    step_bytes: int = 256 << 20
    """A failure costs at most this much of a node's uploads."""
    step_timeout_ms: int = 1_800_000
    progress_ms: int = 30_000
    """Time between two notes of progress in the bucket."""
    leaderless_ms: int = 30_000
    """A backup waits this long for a partition without a leader, so that an election tears no transaction."""
    kept_ms: int = 3_600_000
    """A backup stays whole for this long after the next one, for restores that are reading it. The first in each such period is settled."""
    hourly_ms: int = 2 * 86_400_000
    """Settled backups stay for this long. After that, only the first of each day does."""
    day_ms: int = 86_400_000
    small_pieces_max: int = 256
    """So many small pieces in a row are merged although they are settled."""
    probe_ms: int = 60_000
    """Time between two looks for the newest manifest."""
    check_ms: int = 3_600_000
    """Time between two checks of the objects."""
    check_pause_ms: int = 200
    """Time between two requests for tiered objects in such a check."""


@dataclass(frozen=True, slots=True)
class RemoteLimits:
    tiering: TierLimits = TierLimits()
    backup: BackupLimits = BackupLimits()
    lease_ms: int = 30_000
    """A node uploads for this long after it has found that its cluster owns the prefix."""
    pins_fresh_ms: int = 60_000
    """The pins are read again when they are this old."""
    pins_grace_ms: int = 3_600_000
    """A backup that is not published yet may point to a deleted topic for this long, plus one interval of the backup."""


DEFAULT_LIMITS = RemoteLimits()
