"""Derives the pins on tiered objects from the backups in the bucket (`broker.remote.pins`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import groupby

from broker.backup.archive import Archive, Backup, BackupError, Damaged
from broker.io.ages import Ages
from broker.remote.bucket import BucketError, MissingObject, Readable
from broker.remote.pins import Pinned
from broker.remote.spans import Span

Starts = dict[bytes, tuple[int, Sequence[Span]]]
"""The log start and the spans of each tiered partition in a backup."""


class PinReader:
    """Implements `ReadPins`: each kept backup pins its partitions from their log starts on. One per node; one call runs at a time.

    Without `backs_up`, nobody collects the backups, so their pins end by themselves. They count from the start of the node at the earliest,
    which may have restored an old backup. `keep_ms` holds for backups of 0.3.0.
    """

    def __init__(self, backs_up: bool, keep_ms: int, ages: Callable[[], Ages]) -> None:
        self.backs_up = backs_up
        self.keep_ms = keep_ms
        self._ages = ages
        self._started_ms = ages().passed_ms
        self._starts: dict[Backup, Starts] = {}  # of the older backups that were read

    def read(self, bucket: Readable) -> Pinned:
        archive = Archive(bucket)
        backups = archive.backups()
        if not backups or self._have_expired(backups):
            return Pinned({}, self.backs_up)
        try:
            newest = archive.manifest(backups[-1].number)
        except BackupError as error:
            raise BucketError(f"no tiered object is deleted, because {error}") from error
        # A partition that is not tiered yet may be so in the backup that is being uploaded.
        offsets = {group: chain.log_start_offset for group, chain in newest.chains.items() if self.backs_up or chain.may_be_tiered}
        # Log starts only rise within a history. So among backups with the same tiered partitions, the oldest pins most.
        runs = groupby(backups[:-1], key=lambda one: (one.history, one.tiered))
        self._starts = dict(found for _, run in runs if (found := self._oldest_starts(archive, run)))
        trees: dict[bytes, Sequence[Span]] = {group: newest.chains[group].spans or () for group in offsets}
        for starts in reversed(self._starts.values()):
            for group, (start, spans) in starts.items():
                trees[group] = spans
                offsets[group] = min(start, offsets.get(group, start))
        return Pinned(offsets, self.backs_up, frozenset(one.history for one in backups), trees, backups[-1].number)

    def _have_expired(self, backups: Sequence[Backup]) -> bool:
        ages = self._ages()
        age_ms = min(ages.age_ms(backups[-1].time_ms), ages.age_ms(self._started_ms))
        keep_ms = max(one.keep_ms or self.keep_ms for one in backups)
        return not self.backs_up and age_ms >= keep_ms

    def _oldest_starts(self, archive: Archive, backups: Iterable[Backup]) -> tuple[Backup, Starts] | None:
        """A backup that is damaged, or was collected just now, pins nothing."""
        for backup in backups:
            if backup in self._starts:
                return backup, self._starts[backup]
            with suppress(Damaged, MissingObject):
                chains = archive.manifest(backup.number).chains
                return backup, {group: (chain.log_start_offset, chain.spans or ()) for group, chain in chains.items() if chain.may_be_tiered}
        return None
