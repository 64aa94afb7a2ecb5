"""Reads the positions of queues and dead-letter indexes in the source, and fits them to the copy.

Chronik 0.7.0 or later tells the whole position. Other sources tell only the first unfinished offset, so the finished jobs after it run again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import blake2b
from typing import NamedTuple, TypeVar

import msgspec

from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.mirror.connection import CLIENT_ID, ForbiddenGroupError, SourceError, UnsupportedError, check_code
from broker.mirror.positions import GroupOffsets
from broker.mirror.source import SHARE, Place, Source
from broker.partition.positions import unread_from
from broker.partition.shares import PackedProgress
from broker.settings.share_groups import LETTERS
from chronik._base.errors import DamageError
from chronik._jobs.queries import END, JobAnswer, JobQuery
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import describe_share_group_offsets as shares
from chronik._kafka.protocol._generated.list_groups import ListedGroup

QUERIES_PER_REQUEST = 20
_TELLS_NOTHING = (ErrorCode.UNSUPPORTED_VERSION, ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.GROUP_AUTHORIZATION_FAILED)

_Decoded = TypeVar("_Decoded")
Told = dict[Place, PackedProgress | None]
"""It has the partitions whose whole position the source tells. None says that a partition has none yet."""


class CopiedPosition(NamedTuple):
    """A position of the source, as the copy can take it."""

    packed: PackedProgress
    start_offset: int
    lag: int
    """So many offsets of the copy are unfinished."""
    digest: int
    """It changes when the position does."""


class SourceQueues:
    """Asks the source for whole positions. The methods raise SourceError."""

    def __init__(self, source: Source, image: MetadataImage) -> None:
        self._source = source
        self._is_wanted = is_finalized(image, RELEASE_0_7)
        """Until the upgrade is finalized, a node of 0.6.0 may be the one that copies a group."""

    async def of_group(self, broker: int, group: str, places: Sequence[Place]) -> Told:
        return await self._ask(broker, group, places, letters=False)

    async def of_all(self, groups: Mapping[str, GroupOffsets], letters: Sequence[Place]) -> dict[str, Told]:
        """Return the positions of the share groups among `groups`, and as `LETTERS` the indexes of the partitions in `letters`."""
        if not self._is_wanted:
            return {}
        told = {LETTERS: await self.of_letters(await self._source.groups(), letters)} if letters else {}
        for name, group in groups.items():
            if group.share:
                told[name] = await self.of_group(await self._source.coordinator(name), name, list(group.offsets))
        return told

    async def of_letters(self, groups: Sequence[tuple[int, ListedGroup]], places: Sequence[Place]) -> Told:
        """An index has no coordinator, so that of any group passes the question on."""
        if not places or not self._is_wanted:
            return {}
        for broker, group in groups:
            if group.protocol_type == SHARE:
                return await self._ask(broker, group.group_id, places, letters=True)
        return await self._ask(await self._source.coordinator(CLIENT_ID), CLIENT_ID, places, letters=True)

    async def takes_position(self, group: str, place: Place) -> bool:
        """Return whether a revert can give the source whole positions. The question is about letters, so the source need not know the group."""
        if not self._is_wanted:
            return False
        try:
            broker = await self._source.coordinator(group)
        except ForbiddenGroupError:
            return False
        (answer,) = await self._request(broker, group, [place], letters=True)
        return answer is not None and answer.takes_position

    async def position(self, group: str, place: Place, letters: bool) -> PackedProgress | None:
        """Return one position of a source that `takes_position`, or None if it has none yet."""
        told = await self._ask(await self._source.coordinator(group), group, [place], letters)
        if place not in told:
            raise SourceError(f"the source no longer tells the position of group {group} in {place[0]}-{place[1]}")
        return told[place]

    async def _ask(self, broker: int, group: str, places: Sequence[Place], letters: bool) -> Told:
        told: Told = {}
        left = places if self._is_wanted else ()
        while left:
            count = QUERIES_PER_REQUEST if told else 1  # most sources show at once that they tell nothing
            for place, answer in zip(left[:count], await self._request(broker, group, left[:count], letters), strict=True):
                if answer is None or answer.position is None:
                    return told
                told[place] = _decoded(answer.position, PackedProgress) if answer.position else None
            left = left[count:]
        return told

    async def _request(self, broker: int, group: str, places: Sequence[Place], letters: bool) -> list[JobAnswer | None]:
        """The queries cover no offset, so they cost a source on 0.6.0 nothing."""
        queries = (msgspec.msgpack.encode(JobQuery(*place, END - 1, spans_max=0, letters=letters, position=True)) for place in places)
        asked = [shares.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=[], job_query=query) for query in queries]
        request = shares.DescribeShareGroupOffsetsRequest(groups=asked)
        try:
            results = (await self._source.broker(broker).ask(request, shares.DescribeShareGroupOffsetsResponse, 0, 1)).groups
        except UnsupportedError:
            return [None] * len(places)
        if len(results) != len(places):
            raise SourceError("the source has returned the positions of other partitions than the requested ones")
        for (topic, number), result in zip(places, results, strict=True):
            if result.error_code not in _TELLS_NOTHING:
                check_code(result.error_code, f"the jobs in {topic}-{number}")
        return [_decoded(result.job_answer, JobAnswer) if result.job_answer else None for result in results]


@contextmanager
def reading_positions() -> Iterator[None]:
    """Blame the source for a position that cannot be decoded or unpacked."""
    try:
        yield
    except (msgspec.MsgspecError, DamageError) as error:
        raise SourceError(f"the source has sent a position that cannot be read: {error}") from error


def _decoded(data: bytes, kind: type[_Decoded]) -> _Decoded:
    with reading_positions():
        return msgspec.msgpack.decode(data, type=kind)


async def fitted(positions: Mapping[Place, PackedProgress], ends: Mapping[Place, int], last: bool) -> dict[Place, CopiedPosition]:
    """Limit positions to the `ends` of the copy. `last`: before a promotion. Raises SourceError."""
    with reading_positions():
        return await asyncio.to_thread(lambda: {place: _fitted(packed, ends[place], last) for place, packed in positions.items()})


def _fitted(packed: PackedProgress, end: int, last: bool) -> CopiedPosition:
    progress = unread_from(packed.unpack(), end)
    for run in () if last else list(progress.runs.dead_runs()):  # the source writes their letters; if it is lost first, they get another attempt
        if run.is_started:
            progress.runs.discard(run.first)  # it must not run twice
        else:
            progress.runs.put(msgspec.structs.replace(run, cause=0))
    copied = progress.pack()
    digest = int.from_bytes(blake2b(msgspec.msgpack.encode(copied), digest_size=8).digest())
    return CopiedPosition(copied, progress.start_offset, progress.runs.records + end - progress.end_offset, digest)
