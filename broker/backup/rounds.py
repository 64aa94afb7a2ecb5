"""Makes one backup after the other, on the leader of `__meta`. A manifest has all partitions at one cut, except those that it calls stale.

`broker.backup.planning` decides what a round does; this module carries it out.
Uploads that end in no manifest are kept as progress, in memory and in the bucket. Each further attempt therefore has less to do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Set
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice

import msgspec

from broker.backup.archive import Archive, BackupError, Chain, Manifest, NodeSettings, OwnedArchive, Progress
from broker.backup.cutting import ClusterCut, cut_cluster
from broker.backup.keeping import period_ms
from broker.backup.leaderless import LeaderlessTimes
from broker.backup.planning import Plan, may_go_on_without, plan_round
from broker.backup.saving import Upkeep
from broker.backup.source import Request, Response, Step, place_of
from broker.backup.verifying import Verified, Verifier
from broker.config import RemoteConfig
from broker.metadata.builder import image_records
from broker.metadata.image import MetadataImage
from broker.metadata.operations.prefixes import origin_of, read_only_prefixes
from broker.metadata.records import encode_records
from broker.remote.bucket import BucketError, MissingObject
from broker.remote.store import Store
from raft.core.cluster_id import shown_id

CUT_TIMEOUT_MS = 5_000
CUT_ATTEMPTS = 3
AGAIN_S = 0.3
CHAINS_PER_STEP = 5_000
SMALL_PIECES_MAX = 200_000
"""In a manifest. With many partitions, settled pieces are merged sooner, but not before a partition has `SMALL_PIECES_MIN`."""
SMALL_PIECES_MIN = 16


def history_of(image: MetadataImage, url: str) -> str:
    """Chains are continued only within one history. A forced recovery changes the cluster's id, and a takeover the claim."""
    claim = image.prefixes.get(url)
    return f"{image.cluster_id}/{claim.history if claim else ''}"


@dataclass(frozen=True, slots=True)
class RoundContext:
    """`image` raises BackupError unless this node leads `__meta`. `call(broker, payload, timeout_ms)` reaches the `Source` of a broker."""

    store: Store
    image: Callable[[], MetadataImage]
    brokers: Callable[[], Collection[int]]
    call: Callable[[int, bytes, int], Awaitable[bytes]]
    wall_time_ms: Callable[[], int]
    new_id: Callable[[], bytes]
    node_settings: Callable[[MetadataImage], NodeSettings | None] = lambda _: None
    keep_ms: int = RemoteConfig().backup_keep_ms
    leaderless: LeaderlessTimes = field(default_factory=LeaderlessTimes)


class Rounds:
    """One per leadership. `complete_ms`: the newest backup has everything up to this wall time, or 0. `obstacle`: why a cut is repeated.

    `stale`: the names of the partitions that the newest backup has in an older state.
    """

    def __init__(self, context: RoundContext) -> None:
        self._context, self._store = context, context.store
        self._limits = context.store.limits.backup
        self.last: Manifest | None = None
        self.complete_ms = self.size_bytes = 0
        self.obstacle = ""
        self.stale: list[str] = []
        self._loaded = False
        self._progress = Progress(0, "", {})
        self._unnoted = self._noted = False  # there is progress that the bucket lacks; the bucket has some
        self._noted_ms = 0
        self._metadata = -1, b""
        self._period_ms = period_ms(context.keep_ms, self._limits)
        self.unusable: set[str] = set()  # objects of `last` that are missing or damaged
        self._verifier = Verifier(context.store)

    async def run(self, requested: bool = False) -> None:
        """Save everything that is committed now. Raises BackupError and BucketError.

        If nothing has changed, it makes no request to the bucket, unless this round is `requested` or the first of its period.
        """
        try:
            if not self._loaded:
                await self.load()
            self._noted_ms = self._context.wall_time_ms()
            while not await self._attempt(requested):  # noqa: ASYNC110 - a pause between attempts
                await asyncio.sleep(AGAIN_S)
        except BackupError, BucketError:
            self._loaded = False  # another node may have published since
            await asyncio.gather(self._note_progress(), return_exceptions=True)
            await self._end()
            raise
        await self._end()

    async def _end(self) -> None:
        held, self.obstacle = self.obstacle, ""
        if held:
            await self._ask_all(b"", "end")

    async def verify(self, after: str) -> Verified:
        """Check the next objects of the newest backup. The next backup replaces those that are unusable."""
        if self.last is None:
            return Verified(errors=["this controller knows no backup yet; see chronik remote status"])
        found = await self._verifier.step(self.last, after)
        self.unusable |= found.unusable
        return found

    def _history(self) -> str:
        return history_of(self._context.image(), self._store.url)

    def own_last(self) -> Manifest | None:
        """The newest backup, if it is of this cluster's history. Raises BackupError unless this node is the controller."""
        return self.last if self.last is not None and self.last.history == self._history() else None

    async def load(self) -> None:
        """Read the newest backup from the bucket. Never call it during `run`."""
        await self._store.check_owner(fresh=True)
        last, noted = await self._store.read(lambda bucket: (Archive(bucket).newest(), Archive(bucket).progress()))
        if last is not None and last.origin != origin_of(self._context.image()):
            raise BackupError(f"remote.url has the backup of cluster {shown_id(last.origin)}; give this cluster another prefix")
        if last != self.last:
            self.complete_ms = min([last.time_ms, *last.stale.values()]) if last is not None and last.history == self._history() else 0
        self.last, self._loaded, self._noted = last, True, noted is not None
        self.size_bytes = last.size_bytes() if last else 0
        if noted is not None and (noted.number, noted.history) != (self._progress.number, self._progress.history) and self._is_current(noted):
            self._progress = noted

    def _next_number(self) -> int:
        return self.last.number + 1 if self.last else 1

    def _is_current(self, progress: Progress) -> bool:
        return progress.number == self._next_number() and progress.history == self._history()

    async def _attempt(self, requested: bool) -> bool:
        """Cut, plan, upload and publish. Return False if a later cut is needed."""
        if not self._is_current(self._progress):
            self._progress = Progress(self._next_number(), self._history(), {})
        attempt, time_ms, cut = await self._cut()
        last = self.own_last()
        settles = last is None or last.time_ms // self._period_ms != time_ms // self._period_ms
        node_settings = self._context.node_settings(cut.image)
        plan = plan_round(self.last, self._progress, self.unusable, cut, self._encode(cut.image), node_settings, settles=settles)
        self._progress = plan.progress
        has_other_keep = last is not None and last.keep_ms != self._context.keep_ms
        if plan.publishes or requested or has_other_keep:
            overtaken = await self._upload(plan, attempt, time_ms, self._upkeep(cut, settles))
            await self._store.check_owner(fresh=True)
            obstacle = overtaken or self._outdated(plan, time_ms)
            if obstacle:
                self.obstacle = obstacle
                return False
            manifest = plan.manifest(origin_of(self._context.image()), time_ms)
            history_ms = last.history_ms if last is not None and last.history_ms else time_ms
            await self._publish(msgspec.structs.replace(manifest, keep_ms=self._context.keep_ms, history_ms=history_ms, requested=requested))
            self.unusable -= plan.repaired
        self.stale = list(cut.missing.values())
        if not plan.stale:
            self.complete_ms = time_ms
        return True

    def _upkeep(self, cut: ClusterCut, settles: bool) -> Upkeep:
        share = max(SMALL_PIECES_MAX // max(len(cut.ends), 1), SMALL_PIECES_MIN)
        return Upkeep(settles, self._context.keep_ms, min(share, self._limits.small_pieces_max))

    async def _upload(self, plan: Plan, attempt: bytes, time_ms: int, upkeep: Upkeep) -> str:
        """Let all brokers upload side by side. A failure waits for the others, whose progress is kept. Returns why a later cut is needed, or ""."""
        request = Request(attempt, place_of(self._store), "save", bool(self.obstacle), plan.progress.number, time_ms, self.complete_ms, upkeep=upkeep)
        saves = [self._save(request, broker, dict(chains)) for broker, chains in plan.uploads.items()]
        overtaken = ""
        for result in await asyncio.gather(*saves, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            overtaken = overtaken or result
        return overtaken

    def _may_lack(self, groups: Set[bytes]) -> bool:
        leaderless_ms = self._context.leaderless.note_cut(groups, self._context.wall_time_ms())
        return may_go_on_without(leaderless_ms, self._limits.leaderless_ms, self.last, self._history())

    def _outdated(self, plan: Plan, time_ms: int) -> str:
        """Return why a plan must not be published any more, or "". Until then, no pin keeps the objects of a deleted topic."""
        if plan.progress.history != self._history():
            return "the prefix was taken over during the backup"
        image = self._context.image()
        deleted = plan.cut.image.topics_by_id.keys() - image.topics_by_id.keys()
        took_long = self._context.wall_time_ms() > time_ms + self._period_ms
        if (took_long and deleted) or plan.has_tiered_objects(deleted - image.trash.keys()):
            return "topics were deleted during the backup"
        return ""

    def _encode(self, image: MetadataImage) -> bytes:
        """Tokens of owner records and the answers to operations are left out, because a backup changes them itself."""
        if self._metadata[0] != image.version:
            self._metadata = image.version, encode_records(image_records(replace(image, prefixes=read_only_prefixes(image), answers={})))
        return self._metadata[1]

    async def _publish(self, manifest: Manifest) -> None:
        await self._store.write(lambda bucket: OwnedArchive(bucket).publish(manifest))
        self.last, self.size_bytes, self._unnoted = manifest, manifest.size_bytes(), False
        if self._noted:
            self._noted = False
            await asyncio.gather(self._store.write(lambda bucket: OwnedArchive(bucket).drop_progress(manifest.number)), return_exceptions=True)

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
            await self._store.check_owner(fresh=False)
            step = msgspec.structs.replace(request, chains=dict(islice(left.items(), CHAINS_PER_STEP)))
            response = await self._ask(broker, step, self._limits.step_timeout_ms)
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
            if (left or overtaken) and self._context.wall_time_ms() >= self._noted_ms + self._limits.progress_ms:
                await self._note_progress()
        return overtaken

    async def _note_progress(self) -> None:
        if self._unnoted:
            self._unnoted, self._noted, self._noted_ms = False, True, self._context.wall_time_ms()
            progress, time_ms = msgspec.structs.replace(self._progress, chains=dict(self._progress.chains)), self._noted_ms
            await self._store.check_owner(fresh=True)
            await self._store.write(lambda bucket: OwnedArchive(bucket).note_progress(progress, time_ms))

    async def _check_shared(self, broker: int, name: str) -> None:
        """A URL may mean another place on each node, such as a directory that is not mounted."""
        try:
            await self._store.read(lambda bucket: bucket.get(name, 0, 1))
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
