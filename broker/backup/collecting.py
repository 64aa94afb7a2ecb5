"""Deletes the backups that are no longer kept, and the objects that only they need. It runs beside the rounds. Loop thread only.

A manifest names only objects of the manifest before it, and objects with its own number. So a data object is needed if, and only if, the first
remaining manifest at or after its number names it. Objects with a higher number than the newest manifest belong to a round that is running.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from functools import partial

from broker.backup.archive import DATA, LABELS, MANIFESTS, Archive, Backup, Damaged, Manifest, manifest_name
from broker.backup.keeping import kept_numbers
from broker.backup.tiered import Download, tiered_objects
from broker.io.ages import Ages
from broker.remote.bucket import Bucket, BucketError, DamagedObject, MissingObject, Readable
from broker.remote.spans import Span
from broker.remote.store import Store

Numbered = list[tuple[int, str]]


class Collector:
    """One per leadership. `in_use` returns the numbers of the backups that are being read."""

    def __init__(self, store: Store, download: Download, in_use: Callable[[], Set[int]]) -> None:
        self._store = store
        self._download = download
        self._in_use = in_use
        self._refusal: BucketError | None = None
        self._needed: dict[tuple[int, int], int] = {}  # by the numbers of two manifests: how many objects between them the second needs

    async def collect(self, last: Manifest, ages: Ages) -> None:
        """`last`: the newest backup, which must be of this cluster's history. Raises BucketError."""
        listed = await self._store.read(lambda bucket: Archive(bucket).backups())
        backups = [one for one in listed if one.number <= last.number]
        data = await self._numbered(DATA)
        needed, is_whole = await self._store.on_thread(partial(_objects_of, last, data))
        if not is_whole or last.number not in {one.number for one in backups}:
            return  # an older backup may be the only whole one
        backups[-1] = Backup.of(last)
        dated = [one._replace(time_ms=ages.dated_ms(one.time_ms)) for one in backups]
        kept = kept_numbers(dated, last.keep_ms, ages.dated_ms(last.history_ms), self._store.limits.backup)
        kept |= self._in_use()
        abandoned = await self._abandoned(backups, kept, last)
        expired = {one.number for one in backups} - kept - self._in_use()
        self._refusal = None
        await self._delete([manifest_name(number) for number in sorted(expired)])

        # A manifest that the store has not deleted keeps its objects.
        remaining = [number for number, _ in await self._numbered(MANIFESTS) if number <= last.number]
        gone = {one.number for one in backups}.difference(remaining)
        if all(one.number in kept or one.number in gone for one in backups if one.history != backups[-1].history):
            await self._delete(abandoned)
        await self._mend_labels([one for one in backups if one.number not in gone], last.number)
        unneeded = await self._unneeded(data, remaining)
        await self._delete([name for name in unneeded if name not in needed])  # a former controller may have left a manifest that misleads
        if self._refusal is not None:
            raise self._refusal

    async def _delete(self, names: Sequence[str]) -> None:
        """A store may lock each object for longer than backups are kept. Some deletions then always fail, and must not stop the others."""
        try:
            await self._store.delete(names)
        except BucketError as error:
            self._refusal = self._refusal or error

    async def _numbered(self, folder: str) -> Numbered:
        return await self._store.read(lambda bucket: Archive(bucket).numbered(folder))

    async def _manifest(self, number: int) -> Manifest | None:
        """None if it is damaged or gone."""
        with suppress(Damaged, MissingObject):
            return await self._store.read(lambda bucket: Archive(bucket).manifest(number))
        return None

    async def _mend_labels(self, backups: Sequence[Backup], up_to: int) -> None:
        wanted = {one.label for one in backups if one.readable}
        found = {name for number, name in await self._numbered(LABELS) if number <= up_to}
        await self._delete(sorted(found - wanted))
        for label in sorted(wanted - found):
            await self._store.write(partial(_create_label, label))

    async def _unneeded(self, data: Numbered, manifests: Sequence[int]) -> list[str]:
        """Reads only the manifests whose predecessors were deleted, and each only once."""
        numbers = [number for number, _ in data]
        unneeded: list[str] = []
        needed: dict[tuple[int, int], int] = {}
        for gap in zip([-1, *manifests], manifests, strict=False):
            before, number = gap
            if before == number - 1:
                continue  # it has only orphans of its own round, which go when the manifest before it does
            names = [name for _, name in data[bisect_right(numbers, before) : bisect_right(numbers, number)]]
            if self._needed.get(gap, 0) == len(names):
                needed[gap] = len(names)
                continue
            unused = await self._store.read(partial(_unused, number, names))
            needed[gap] = len(names) - len(unused)
            unneeded += unused
        self._needed = needed
        return unneeded

    async def _abandoned(self, backups: Sequence[Backup], kept: Set[int], last: Manifest) -> list[str]:
        """The tiered objects that only expired backups of earlier histories point to.

        After a return to an earlier time, they have offsets that the partition uses again, or never reaches. So tiering cannot delete them.
        """
        history = backups[-1].history
        expired = [one.number for one in backups if one.number not in kept and one.history != history]
        names: dict[bytes, set[str]] = {}
        for number in expired:
            manifest = await self._manifest(number)
            for group, chain in manifest.chains.items() if manifest else ():
                if chain.spans and group in last.chains:  # tiering deletes the objects of deleted topics
                    with suppress(MissingObject, DamagedObject):
                        await self._add_names(names.setdefault(group, set()), chain.spans, chain.log_start_offset)
        if not names:
            return []
        # Within this history, no backup gains an object of an earlier one.
        own = [one.number for one in backups if one.number in kept and one.history == history]
        earlier = [one.number for one in backups if one.number in kept and one.history != history]
        for number in sorted({*earlier, own[0], own[-1]}):
            manifest = await self._manifest(number)
            if manifest is None:
                return []
            await self._drop_needed(names, manifest)
        return sorted(name for some in names.values() for name in some)

    async def _drop_needed(self, names: dict[bytes, set[str]], manifest: Manifest) -> None:
        """If it is unknown what `manifest` needs of a partition, all of its objects stay."""
        for group in list(names):
            chain = manifest.chains.get(group)
            is_unknown = group in manifest.stale if chain is None else chain.may_be_tiered and chain.spans is None
            if is_unknown:
                del names[group]
            if chain is None or not chain.spans:
                continue
            needed: set[str] = set()
            try:
                await self._add_names(needed, chain.spans, chain.log_start_offset)
            except MissingObject, DamagedObject:
                del names[group]
            else:
                names[group] -= needed

    async def _add_names(self, names: set[str], spans: Sequence[Span], start: int) -> None:
        """Backups are taken oldest first, so an index that is in `names` was read from the same or a lower offset on."""
        async for span in tiered_objects(self._download, spans, start, names):
            names.add(span.name)


def _objects_of(manifest: Manifest, data: Numbered) -> tuple[set[str], bool]:
    """The names of its objects, and whether `data` has them all."""
    names = manifest.object_names()
    return names, names <= {name for _, name in data}


def _create_label(label: str, bucket: Bucket) -> None:
    bucket.create(label, b"")


def _unused(number: int, names: Sequence[str], bucket: Readable) -> list[str]:
    """A damaged manifest may be repaired, so it keeps all objects."""
    try:
        used = Archive(bucket).manifest(number).object_names()
    except Damaged, MissingObject:
        return []
    return [name for name in names if name not in used]
