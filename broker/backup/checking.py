"""Checks in the background that the objects of the backups exist, also the tiered ones. Loop thread only.

It lists objects instead of downloading them, so it finds damage only in a few samples. `broker.backup.verifying` downloads everything.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from broker.backup.archive import DATA, MANIFESTS, Archive, Chain, Damaged, Manifest, manifest_name
from broker.backup.rounds import Rounds
from broker.backup.tiered import Download, tiered_objects
from broker.backup.verifying import Verifier
from broker.remote.bucket import DamagedObject, MissingObject, Readable
from broker.remote.spans import Span
from broker.remote.store import Store

log = logging.getLogger("chronik_cluster")

OLDER_PER_CHECK = 2


class Checker:
    """One per leadership. Data objects that it misses go to `Rounds.unusable`, so that the next round replaces them.

    `faults`: by number, why an older backup cannot be restored. All methods that wait raise BucketError.
    """

    def __init__(self, store: Store, download: Download, rounds: Rounds, name_of: Callable[[bytes], str]) -> None:
        self._store = store
        self._download = download
        self._rounds = rounds
        self._name_of = name_of
        self._pause_s = store.limits.backup.check_pause_ms / 1000
        self._verifier = Verifier(store)
        self._sampled = ""  # the name of the last data object that was downloaded
        self._older = 0  # the number of the last older backup that was checked
        self._lost: dict[bytes, Span] = {}  # of each partition, the first tiered object that is missing
        self.faults: dict[int, str] = {}

    def tiered_loss(self) -> str:
        """Describes the tiered objects that the newest backup lacks, or returns ""."""
        lost = [group for group in self._lost if self._is_needed(group)]
        if not lost:
            return ""
        more = f", and so are objects of {len(lost) - 1} more partitions" if len(lost) > 1 else ""
        return self._describe(lost[0], self._lost[lost[0]]) + more

    def _is_needed(self, group: bytes) -> bool:
        chain = self._newest_chain(group)
        return bool(chain.spans) and self._lost[group].end_offset > chain.log_start_offset

    def _newest_chain(self, group: bytes) -> Chain:
        last = self._rounds.last
        return last.chains.get(group, Chain()) if last is not None else Chain()

    def _describe(self, group: bytes, span: Span) -> str:
        return f"the tiered object {span.name} with offsets {span.first_offset} to {span.end_offset - 1} of {self._name_of(group)} is lost"

    async def probe(self) -> bool:
        """Look for the newest manifest, and for one lost object. Returns whether something has changed, so that a check is due."""
        last = self._rounds.last
        if last is None:
            return False
        manifests = await self._store.names(MANIFESTS)
        if last is self._rounds.last and manifest_name(last.number) not in manifests:
            log.error("%s is gone; the backup is made again", manifest_name(last.number))
            self._rounds.unusable.add(manifest_name(last.number))
            await self.check_data()
            return True
        for group, span in list(self._lost.items())[:1]:
            return not self._is_needed(group) or await self._exists(span)
        return False

    async def check(self) -> None:
        """Check the newest backup, and the next few of the older ones, at a low rate."""
        await self.check_data()
        await self.check_tiered(self._pause_s)
        await self._sample()
        numbers = [number for number, _ in await self._store.read(lambda bucket: Archive(bucket).numbered(MANIFESTS))]
        self.faults = {number: fault for number, fault in self.faults.items() if number in numbers}
        older = sorted(numbers[:-1], key=lambda number: number <= self._older)
        for number in older[:OLDER_PER_CHECK]:
            fault = await self._fault_of(number)
            self._older = number
            self.faults.pop(number, None)
            if fault:
                self.faults[number] = fault

    async def check_data(self) -> None:
        """Look for the data objects of the newest backup."""
        last = self._rounds.last
        if last is None:
            return
        missing = await self._store.read(partial(_missing_data, last))
        if missing and self._rounds.last is not None:
            missing &= self._rounds.last.object_names()
        if missing - self._rounds.unusable:
            log.error("%s and %d more objects of the backup are gone; their partitions are uploaded again", min(missing), len(missing) - 1)
            self._rounds.unusable |= missing

    async def check_tiered(self, pause_s: float) -> None:
        """Look for the tiered objects of the newest backup, with a pause before each request."""
        last = self._rounds.last
        tiered = [group for group, chain in last.chains.items() if chain.spans] if last is not None else []
        for group in dict.fromkeys((*self._lost, *tiered)):
            span = await self._first_lost(self._newest_chain(group), pause_s)
            if span is None:
                self._lost.pop(group, None)
            elif self._lost.get(group) != span:
                self._lost[group] = span
                log.error("No restore is whole, because %s", self._describe(group, span))

    async def _sample(self) -> None:
        if self._rounds.last is None:
            return
        found = await self._verifier.step(self._rounds.last, self._sampled)
        self._sampled = found.next
        last = self._rounds.last  # it may be a later one by now, which needs other objects
        if found.unusable and last is not None:
            self._rounds.unusable |= found.unusable & {manifest_name(last.number), *last.object_names()}

    async def _fault_of(self, number: int) -> str:
        try:
            manifest = await self._store.read(lambda bucket: Archive(bucket).manifest(number))
        except MissingObject:
            return ""  # it was collected
        except Damaged:
            return "its manifest is damaged"
        missing = await self._store.read(partial(_missing_data, manifest))
        if missing:
            return f"{min(missing)} is missing"
        for group, chain in manifest.chains.items():
            span = await self._first_lost(chain, self._pause_s)
            if span is not None:
                return self._describe(group, span)
        return ""

    async def _first_lost(self, chain: Chain, pause_s: float) -> Span | None:
        """One listing finds the objects of a partition. Those that it lacks may be at an earlier remote.url."""
        if not chain.spans:
            return None

        async def download(span: Span) -> bytes:
            await asyncio.sleep(pause_s)
            return await self._download(span)

        await asyncio.sleep(pause_s)
        partition_folder = chain.spans[-1].name.rsplit("/", 2)[0]
        listed = set(await self._store.names(partition_folder))
        span = chain.spans[0]
        try:
            async for span in tiered_objects(download, chain.spans, chain.log_start_offset):
                if span.name not in listed:
                    await download(span)
        except MissingObject, DamagedObject:
            return span
        return None

    async def _exists(self, span: Span) -> bool:
        try:
            await self._download(span)
        except MissingObject, DamagedObject:
            return False
        return True


def _missing_data(manifest: Manifest, bucket: Readable) -> set[str]:
    return manifest.object_names() - {one.name for one in bucket.list(DATA)}
