"""Makes one backup after the other, on the leader of `__meta`. A manifest is published only if it has every partition.

Groups are cut before records, and schemas after them. So no group is ahead of its data, and no record lacks its schema. A transaction that is
undecided or complete, and the same before and after these cuts, cannot be torn.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from broker.backup.archive import Archive, BackupError, Chain, Manifest
from broker.backup.source import Request, Response, Standing, Step, step_of
from broker.coordinator.transactions.state import DECIDED
from broker.metadata.builder import image_records
from broker.metadata.image import MetadataImage
from broker.metadata.records import encode_records
from broker.remote.bucket import MissingObject
from broker.remote.owner import claim
from broker.remote.threads import on_thread

log = logging.getLogger("chronik_cluster")

CUT_TIMEOUT_MS = 5_000
SAVE_TIMEOUT_MS = 86_400_000
CUT_ATTEMPTS = 5
KEPT_MS = 3_600_000
"""A backup stays whole for this long after the next one, for restores that are reading it."""
_ORDER: tuple[Step, ...] = ("transactions", "groups", "records", "schemas", "transactions")

Call = Callable[[int, bytes, int], Awaitable[bytes]]
Ends = dict[bytes, tuple[int, int, int]]
"""Term, last index and leader of each partition."""


def doubtful(before: Mapping[str, Standing], after: Mapping[str, Standing]) -> tuple[str, ...]:
    return tuple(sorted(name for name, standing in after.items() if before.get(name) != standing or standing[0] in DECIDED))


class Rounds:
    """Call `forget` after an error and after the leadership: another node may have published since."""

    def __init__(self, archive: Archive, call: Call, place: int) -> None:
        self._archive = archive
        self._call = call
        self._place = place
        self._last: Manifest | None = None
        self._version = -1
        self._oldest: tuple[int, Manifest] | None = None
        self._collected = 0
        self._missing: set[str] = set()

    async def run(self, image: MetadataImage, brokers: list[int], time_ms: int) -> None:
        """Save everything that was committed at `time_ms`. Makes no request to the bucket if nothing has changed."""
        if self._last is None:
            await on_thread(claim, self._archive.bucket, image.cluster_id)
            self._last = await on_thread(self._archive.newest)
        last = self._last
        if last is not None and last.cluster_id != image.cluster_id:
            raise BackupError(f"remote.url has the backup of cluster {last.cluster_id}; give this cluster another prefix")
        for _ in range(CUT_ATTEMPTS):
            attempt = secrets.token_bytes(16)
            ends, torn = await self._cut(attempt, image, brokers)
            if not torn:
                break
        known, number = (last.chains, last.number + 1) if last else ({}, 1)
        if self._missing:
            known = {group: chain for group, chain in known.items() if not chain.object_names() & self._missing}
        chains = {group: known.get(group, Chain()) for group in ends}
        work: dict[int, dict[bytes, Chain]] = {}
        for group, (_, index, broker) in ends.items():
            if index != chains[group].index:
                work.setdefault(broker, {})[group] = chains[group]
        if last is None or work or image.version != self._version or torn != last.doubtful:
            saved = await self._ask({broker: Request(attempt, self._place, "save", number, some) for broker, some in work.items()}, SAVE_TIMEOUT_MS)
            for broker, response in saved.items():
                if response.error:
                    raise BackupError(f"node {broker}: {response.error}")
                await on_thread(self._check_shared, broker, response)
                chains.update(response.chains)
            term = max((term for term, _, _ in ends.values()), default=0)
            last = Manifest(number, image.cluster_id, time_ms, term, encode_records(image_records(image)), chains, torn)
            await on_thread(self._archive.publish, last)
            self._last, self._version, self._missing = last, image.version, set()
        await self._collect(last, time_ms)

    def _check_shared(self, broker: int, response: Response) -> None:
        """A URL may mean another place on each node, such as a directory that is not mounted."""
        name = max(name for chain in response.chains.values() for name in chain.object_names())
        try:
            self._archive.bucket.get(name, 0, 1)
        except MissingObject as error:
            raise BackupError(f"{name} of node {broker} is not there; remote.url must be the same storage on all nodes") from error

    def forget(self) -> None:
        """Read the newest manifest again before the next backup."""
        self._last, self._version = None, -1

    async def _collect(self, last: Manifest, time_ms: int) -> None:
        if self._oldest is None and last.number > self._collected:
            self._oldest = (time_ms, last)
        if self._oldest is not None and time_ms >= self._oldest[0] + KEPT_MS:
            found = await on_thread(self._archive.collect, self._oldest[1])
            if missing := last.object_names() - found:
                log.error("%s and %d more objects of the backup are gone; their partitions are uploaded again", min(missing), len(missing) - 1)
                self._missing = missing
            self._collected, self._oldest = self._oldest[1].number, None

    async def _ask(self, requests: Mapping[int, Request], timeout_ms: int) -> dict[int, Response]:
        async def ask(broker: int) -> Response:
            try:
                return msgspec.msgpack.decode(await self._call(broker, msgspec.msgpack.encode(requests[broker]), timeout_ms), type=Response)
            except OSError as error:
                return Response(error=str(error) or repr(error))

        return dict(zip(requests, await asyncio.gather(*map(ask, requests)), strict=True))

    async def _cut(self, attempt: bytes, image: MetadataImage, brokers: list[int]) -> tuple[Ends, tuple[str, ...]]:
        ends: Ends = {}
        standings = []
        for step in _ORDER:
            topics = [topic for topic in image.topics.values() if step_of(topic.name) == step]
            responses = await self._ask(dict.fromkeys(brokers, Request(attempt, self._place, step)), CUT_TIMEOUT_MS)
            found = dict(sorted((group, (*end, broker)) for broker, one in responses.items() for group, end in one.ends.items()))
            for topic in topics:
                for partition in topic.partitions:
                    if partition.group_id in found:
                        ends[partition.group_id] = found[partition.group_id]
                    elif partition.group_id not in image.lost:
                        errors = "".join(f"; node {broker}: {one.error}" for broker, one in responses.items() if one.error)
                        raise BackupError(f"no leader of {topic.name}-{partition.partition} has answered{errors}")
            standings.append({name: standing for one in responses.values() for name, standing in one.transactions.items()})
        return ends, doubtful(standings[0], standings[-1])
