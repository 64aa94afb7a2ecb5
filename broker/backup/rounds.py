"""Makes one backup after the other, on the leader of `__meta`. A manifest has all partitions at one cut, except those that it calls stale.

Uploads that end in no manifest are kept as progress, in memory and in the bucket. Each further attempt therefore has less to do.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Set
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice

import msgspec

from broker.backup.archive import Archive, BackupError, Chain, Manifest, Progress
from broker.backup.cutting import ClusterCut, cut_cluster
from broker.backup.source import Request, Response, Step, place_of
from broker.backup.verifying import Verified, Verifier
from broker.metadata.builder import image_records
from broker.metadata.image import MetadataImage
from broker.metadata.operations.prefixes import origin_of
from broker.metadata.records import encode_records
from broker.remote.bucket import BucketError, MissingObject
from broker.tiering.store import Store

log = logging.getLogger("chronik_cluster")

CUT_TIMEOUT_MS = 5_000
SAVE_TIMEOUT_MS = 1_800_000
CUT_ATTEMPTS = 3
AGAIN_S = 0.3
CHAINS_PER_STEP = 5_000
PROGRESS_MS = 30_000
LEADERLESS_MS = 30_000
"""A backup waits this long for a partition without a leader, so that an election tears no transaction."""
KEPT_MS = 3_600_000
"""A backup stays whole for this long after the next one, for restores that are reading it."""


@dataclass(frozen=True, slots=True)
class RoundContext:
    """`image` raises BackupError unless this node leads `__meta`. `call(broker, payload, timeout_ms)` reaches the `Source` of a broker."""

    store: Store
    image: Callable[[], MetadataImage]
    brokers: Callable[[], Collection[int]]
    call: Callable[[int, bytes, int], Awaitable[bytes]]
    wall_time_ms: Callable[[], int]
    new_id: Callable[[], bytes]


def _lost_chains(image: MetadataImage, last: Manifest | None) -> dict[bytes, Chain]:
    """The backup may have the only copy of partitions that were lost in a forced recovery. It keeps them until their topics are deleted."""
    if last is None or not image.lost:
        return {}
    groups = (one.group_id for topic in image.topics.values() for one in topic.partitions)
    return {group: last.chains[group] for group in groups if group in image.lost and group in last.chains}


def _without(names: set[str], chains: dict[bytes, Chain]) -> dict[bytes, Chain]:
    return {group: chain for group, chain in chains.items() if names.isdisjoint(chain.object_names())}


class Rounds:
    """One per leadership. `complete_ms`: the newest backup has everything up to this wall time, or 0. `obstacle`: why a cut is repeated.

    `stale`: the names of the partitions that the newest backup has in an older state.
    """

    def __init__(self, context: RoundContext) -> None:
        self._context, self._store = context, context.store
        self.last: Manifest | None = None
        self.complete_ms = self.size_bytes = 0
        self.obstacle = ""
        self.stale: list[str] = []
        self._missing_ms: dict[bytes, int] = {}  # since when each partition has had no leader
        self._loaded = False
        self._progress = Progress(0, "", {})
        self._unnoted = self._noted = False  # there is progress that the bucket lacks; the bucket has some
        self._noted_ms = 0
        self._metadata = -1, b""
        self._oldest: tuple[int, Manifest] | None = None
        self._collected = 0
        self.unusable: set[str] = set()  # objects of `last` that are missing or damaged
        self._verifier = Verifier(context.store)

    async def run(self) -> None:
        """Save everything that is committed now. Makes no request to the bucket if nothing has changed. Raises BackupError and BucketError."""
        try:
            if not self._loaded:
                await self._load()
            self._noted_ms = self._context.wall_time_ms()
            while not await self._attempt():  # noqa: ASYNC110 - a pause between attempts
                await asyncio.sleep(AGAIN_S)
        except (BackupError, BucketError):
            self._loaded = False  # another node may have published since
            await asyncio.gather(self._note_progress(), return_exceptions=True)
            await self._end()
            raise
        await self._end()

    async def _end(self) -> None:
        held, self.obstacle = self.obstacle, ""
        if held:
            await self._ask_all(b"", "end")

    async def collect(self) -> None:
        """Call this after `run`. Deletes older backups and orphans, and notices objects that are gone."""
        last, now_ms = self.last, self._context.wall_time_ms()
        if last is None:
            return
        if self._oldest is None and last.number > self._collected:
            self._oldest = (now_ms, last)
        if self._oldest is not None and now_ms >= self._oldest[0] + KEPT_MS:
            oldest = self._oldest[1]
            unneeded, found = await self._store.call(lambda bucket: Archive(bucket).garbage(oldest))
            if missing := last.object_names() - found:
                log.error("%s and %d more objects of the backup are gone; their partitions are uploaded again", min(missing), len(missing) - 1)
                self.unusable |= missing
            await self._store.delete(unneeded)
            self._collected, self._oldest = oldest.number, None

    async def verify(self, after: str) -> Verified:
        """Check the next objects of the newest backup. The next backup replaces those that are unusable."""
        if self.last is None:
            return Verified(errors=["this controller knows no backup yet; see kraft-ctl remote status"])
        found = await self._verifier.step(self.last, after)
        self.unusable |= found.unusable
        return found

    def _history(self) -> str:
        """Chains are continued only within one history. A forced recovery changes the cluster's id."""
        image = self._context.image()
        claim = image.prefixes.get(self._store.url)
        return f"{image.cluster_id}/{claim.history if claim else ''}"

    async def _load(self) -> None:
        await self._store.check_owner(False)
        last, noted = await self._store.call(lambda bucket: (Archive(bucket).newest(), Archive(bucket).progress()))
        if last is not None and last.origin != origin_of(self._context.image()):
            raise BackupError(f"remote.url has the backup of cluster {last.origin}; give this cluster another prefix")
        if (last.number if last else 0) < (self.last.number if self.last else 0):
            self._oldest, self._collected = None, 0  # the prefix was emptied
        if last != self.last:
            self.complete_ms = min([last.time_ms, *last.stale.values()]) if last is not None and last.history == self._history() else 0
        self.last, self._loaded, self._noted = last, True, noted is not None
        self.size_bytes = last.size_bytes() if last else 0
        if noted is not None and (noted.number, noted.history) != (self._progress.number, self._progress.history) and self._is_current(noted):
            self._progress = noted

    def _is_current(self, progress: Progress) -> bool:
        return (progress.number, progress.history) == (self.last.number + 1 if self.last else 1, self._history())

    async def _attempt(self) -> bool:
        """Return False if a later cut is needed."""
        context, last, history = self._context, self.last, self._history()
        if not self._is_current(self._progress):
            self._progress = Progress(last.number + 1 if last else 1, history, {})
        attempt, time_ms, cut = await self._cut()
        saved = last.chains if last is not None and last.history == history else {}
        lost = _lost_chains(cut.image, last)
        kept = {group: saved[group] for group in cut.missing if group in saved}
        stale = {group: last.stale.get(group, last.time_ms) if last is not None and group in kept else 0 for group in cut.missing}
        # The objects of a partition without a leader cannot be replaced yet.
        replaced = self.unusable.difference(*(chain.object_names() for chain in kept.values()))
        if unusable := set(self.unusable):
            saved, lost = _without(unusable, saved), _without(unusable, lost)
            self._progress = Progress(self._progress.number, history, _without(unusable, self._progress.chains))
        progress, work = self._progress, dict[int, dict[bytes, Chain]]()
        for group, end in cut.ends.items():
            chain = progress.chains.get(group) or saved.get(group, Chain())
            if end.last_index and (group in progress.chains or (chain.term, chain.index) != end[:2]):
                work.setdefault(end.broker, {})[group] = chain
        metadata = self._encode(cut.image)
        if work or replaced or last is None or (history, metadata, cut.committed, stale) != (last.history, last.metadata, last.committed, last.stale):
            request = Request(attempt, place_of(self._store), "save", bool(self.obstacle), progress.number, time_ms, self.complete_ms)
            results = await asyncio.gather(*(self._save(request, broker, some) for broker, some in work.items()), return_exceptions=True)
            for result in results:
                if isinstance(result, BaseException):
                    raise result
            await self._store.check_owner(True)
            if obstacle := next(filter(None, map(str, results)), "") or self._outdated(cut.image, history, time_ms):
                self.obstacle = obstacle
                return False
            chains = lost | kept | {group: progress.chains.get(group) or saved.get(group, Chain()) for group in cut.ends}
            term = max([end.term for end in cut.ends.values()] + [chain.term for chain in (lost | kept).values()], default=0)
            origin = origin_of(context.image())
            await self._publish(Manifest(progress.number, origin, history, time_ms, term, metadata, chains, cut.committed, stale))
            self.unusable -= replaced
        self.stale = list(cut.missing.values())
        if not stale:
            self.complete_ms = time_ms
        return True

    def _may_lack(self, groups: Set[bytes]) -> bool:
        """A chain of another history cannot be kept, and may be the only copy of its partition."""
        last, now_ms = self.last, self._context.wall_time_ms()
        self._missing_ms = {group: self._missing_ms.get(group, now_ms) for group in groups}
        if last is not None and last.history != self._history() and not groups.isdisjoint(last.chains):
            return False
        return all(now_ms >= since_ms + LEADERLESS_MS or (last is not None and group in last.stale) for group, since_ms in self._missing_ms.items())

    def _outdated(self, image: MetadataImage, history: str, time_ms: int) -> str:
        """Tiering keeps the objects of a deleted topic only for a while, unless a published manifest has it."""
        now = self._context.image()
        if history != self._history():
            return "the prefix was taken over during the backup"
        if self._context.wall_time_ms() > time_ms + KEPT_MS and image.topics_by_id.keys() - now.topics_by_id.keys():
            return "topics were deleted during the backup"
        return ""

    def _encode(self, image: MetadataImage) -> bytes:
        """Owner records and the answers to operations are left out, because a backup changes them itself."""
        if self._metadata[0] != image.version:
            self._metadata = image.version, encode_records(image_records(replace(image, prefixes={}, answers={})))
        return self._metadata[1]

    async def _publish(self, manifest: Manifest) -> None:
        await self._store.call(lambda bucket: Archive(bucket).publish(manifest))
        self.last, self.size_bytes, self._unnoted = manifest, manifest.size_bytes(), False
        if self._noted:
            self._noted = False
            await asyncio.gather(self._store.call(lambda bucket: Archive(bucket).drop_progress(manifest.number)), return_exceptions=True)

    async def _cut(self) -> tuple[bytes, int, ClusterCut]:
        attempts_left = CUT_ATTEMPTS
        while True:
            attempt, time_ms = self._context.new_id(), self._context.wall_time_ms()
            self._context.image()
            try:
                return attempt, time_ms, await cut_cluster(partial(self._ask_all, attempt), self._context.image, self._may_lack)
            except BackupError:
                attempts_left -= 1
                if not attempts_left:
                    raise
            await asyncio.sleep(AGAIN_S)

    async def _save(self, request: Request, broker: int, left: dict[bytes, Chain]) -> str:
        """Let a broker upload its partitions, step by step. Returns why some need a later cut, or ""."""
        overtaken = ""
        while left:
            self._context.image()
            await self._store.check_owner(False)
            step = msgspec.structs.replace(request, chains=dict(islice(left.items(), CHAINS_PER_STEP)))
            response = await self._ask(broker, step, SAVE_TIMEOUT_MS)
            if response.uploaded:
                await self._check_shared(broker, response.uploaded)
            self._progress.chains.update(response.chains)
            self._unnoted |= bool(response.chains)
            if response.error:
                raise BackupError(f"node {broker}: {response.error}")
            left.update(response.chains)
            for group in (*response.done, *response.overtaken):
                del left[group]
            overtaken = overtaken or next(iter(response.overtaken.values()), "")
            if (left or overtaken) and self._context.wall_time_ms() >= self._noted_ms + PROGRESS_MS:
                await self._note_progress()
        return overtaken

    async def _note_progress(self) -> None:
        if self._unnoted:
            self._unnoted, self._noted, self._noted_ms = False, True, self._context.wall_time_ms()
            progress, time_ms = msgspec.structs.replace(self._progress, chains=dict(self._progress.chains)), self._noted_ms
            await self._store.check_owner(True)
            await self._store.call(lambda bucket: Archive(bucket).note_progress(progress, time_ms))

    async def _check_shared(self, broker: int, name: str) -> None:
        """A URL may mean another place on each node, such as a directory that is not mounted."""
        try:
            await self._store.call(lambda bucket: bucket.get(name, 0, 1))
        except MissingObject as error:
            raise BackupError(f"{name} of node {broker} is not there; remote.url must be the same storage on all nodes") from error

    async def _ask(self, broker: int, request: Request, timeout_ms: int) -> Response:
        try:
            return msgspec.msgpack.decode(await self._context.call(broker, msgspec.msgpack.encode(request), timeout_ms), type=Response)
        except OSError as error:
            return Response(error=str(error) or repr(error))

    async def _ask_all(self, attempt: bytes, step: Step) -> dict[int, Response]:
        request, brokers = Request(attempt, place_of(self._store), step, bool(self.obstacle)), sorted(self._context.brokers())
        return dict(zip(brokers, await asyncio.gather(*(self._ask(broker, request, CUT_TIMEOUT_MS) for broker in brokers)), strict=True))
