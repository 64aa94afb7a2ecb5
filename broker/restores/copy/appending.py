"""Appends the later records of the replaced topic to one restored partition, on its leader. Loop thread only.

The partition takes over the producers and the open transactions. A coordinator sends each marker to the replaced partition first. Until the last
read, this one confirms markers without storing them, because the copy will bring them. From then on it refuses them until it is promoted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from broker.backup.archive import Damaged
from broker.backup.saved.batches import Stretch
from broker.metadata.records import Later
from broker.partition.copy_state import COPYING, PROMOTED, SEALED
from broker.partition.copy_writer import CopyWriter
from broker.partition.partition import Partition
from broker.partition.producers import ProducerDescription
from broker.remote.requests import Requests
from broker.restores.cluster.replaced import Chunk, ReplacedTopics
from broker.restores.copy.filling import Filler
from broker.restores.copy.left_out import skipped_transactions
from broker.restores.copy.selecting import Markers, Selection, offsets_of, select, transactional
from broker.restores.plan.facts import Bounds
from broker.restores.plan.seams import continues
from wal.entry import group_id

ANCESTORS_MAX = 16


class LaterSource(NamedTuple):
    """The replaced topic, and what a leader must know to copy from it. `committed`: see `Manifest`."""

    replaced: ReplacedTopics
    requests: Requests
    later: Later
    committed: Container[int]
    may_lack_markers: bool = False
    """Whether the backup is so old that compaction may have removed the markers of the transactions that were open in it."""


class LaterCopy:
    """One attempt to append the later records, after the backup's records are appended. A new leader needs only the partition's state."""

    def __init__(self, partition: Partition, writer: CopyWriter, filler: Filler, source: LaterSource) -> None:
        self._partition = partition
        self._writer = writer
        self._filler = filler
        self._source = source
        self._seam = source.later.seams[partition.index]
        self._group = group_id(source.later.topic_id, partition.index)
        self._span = range(source.later.skip_from_ms, source.later.skip_until_ms)

    async def run(self) -> None:
        """Return when the partition is whole. Raises Interrupted, Damaged and KafkaError."""
        writer = self._writer
        await self._wait_applied()
        if not writer.state.keeps_producers:
            await self._join()
        if writer.state.phase == COPYING:
            try:
                await self._copy_and_seal()
            finally:
                writer.holds_markers = writer.state.phase != COPYING  # a failed attempt must not stall transactions
            await self._wait_applied()
        if writer.state.phase == SEALED:
            await self._take_over_producers()
        while self._partition.copy_state.phase != PROMOTED:
            await self._filler.pause()

    async def _wait_applied(self) -> None:
        await self._filler.wait_applied(self._writer.end_offset)
        while self._partition.copy_state != self._writer.state:
            await self._filler.pause()

    async def _join(self) -> None:
        """After a break, the next marker of a producer belongs to another transaction. So those that are open end here, as in any restore."""
        writer = self._writer
        first = await self._read(self._seam.start_offset)
        first_offset = offsets_of(first.batches).start if first.batches else self._seam.start_offset
        ended = list(self._partition.producers.transactions.open)
        if continues(self._seam):
            ended = await self._compacted_away(first.bounds) if self._source.may_lack_markers else []
        else:
            first_offset = min(first_offset, self._seam.start_offset)
        for producer_id in ended:
            writer.end_transaction(producer_id, producer_id in self._source.committed)
        writer.change(replace(writer.state, shift=max(writer.end_offset - first_offset, 0)))
        await self._wait_applied()

    async def _compacted_away(self, bounds: Bounds) -> list[int]:
        """Return the producers of whose open transaction the replaced partition has no batch left before the seam.

        Its marker may be gone, too, and the producer's next commit would then show aborted records. An abort loses nothing: if these records were
        committed, later ones have replaced them.
        """
        opened = self._partition.producers.transactions.open
        gone = {producer_id: first_offset for producer_id, first_offset in opened.items() if first_offset >= bounds.start_offset}
        cut_offset = self._seam.cut_offset
        position = min(gone.values(), default=cut_offset)
        while gone and position < cut_offset:
            batches = (await self._read(position)).batches
            for batch in transactional(batches):
                if gone.get(batch.producer_id, cut_offset) <= batch.base_offset < cut_offset:
                    del gone[batch.producer_id]
            position = offsets_of(batches).stop if batches else cut_offset
        return list(gone)

    async def _copy_and_seal(self) -> None:
        writer = self._writer
        opened = self._partition.producers.transactions.open
        decided = [one for one, first_offset in opened.items() if first_offset < self._seam.cut_offset and one in self._source.committed]
        markers = Markers(self._position, self._span, decided)
        await self._copy(markers)
        writer.holds_markers = True
        bounds = await self._copy(markers)
        if self._seam.aligned and not writer.state.shift:
            ancestors = dict(writer.state.ancestors) | dict(bounds.ancestors) | {self._source.later.topic_id: bounds.end_offset}
            writer.change(replace(writer.state, ancestors=tuple(ancestors.items())[-ANCESTORS_MAX:]))
        writer.seal(writer.end_offset)

    @property
    def _position(self) -> int:
        """The next offset to read in the replaced partition."""
        return max(self._writer.end_offset - self._writer.state.shift, self._seam.start_offset)

    async def _copy(self, markers: Markers) -> Bounds:
        """Copy up to the present end."""
        shift = self._writer.state.shift
        place = self._partition.topic, self._partition.index
        while True:
            position = self._position
            chunk = await self._read(position)
            if not chunk.batches:
                await self._filler.append(Stretch(memoryview(b""), position + shift))
                return chunk.bounds
            skipped = await skipped_transactions(chunk.batches, markers, self._read) if self._span else ()
            selection = Selection(position, self._span, skipped, shift, place)
            kept = await self._source.requests.on_thread(partial(select, chunk.batches, selection))
            earlier_end = self._writer.end_offset
            await self._filler.append(Stretch(memoryview(kept), offsets_of(chunk.batches).stop + shift))
            await self._filler.wait_applied(earlier_end)

    async def _read(self, offset: int) -> Chunk:
        await asyncio.sleep(0)  # the replaced partition may answer at once, from this node's memory
        chunk = await self._source.replaced.read(self._group, offset)
        self._filler.check_current()
        if offset < chunk.bounds.start_offset:
            raise Damaged(f"the later records from offset {offset} on were deleted before they were copied")
        return chunk

    async def _take_over_producers(self) -> None:
        """A producer whose last batch was not copied would be refused for a gap in its sequence, so it is forgotten.

        A transaction whose marker was not copied, because compaction had removed it, would stay open for ever.
        """
        writer, producers = self._writer, self._partition.producers
        theirs = {one.description.producer_id: one for one in await self._source.replaced.producers(self._group)}
        self._filler.check_current()
        copied_end = writer.state.sealed_offset - writer.state.shift
        for producer_id in producers.transactions.open:
            known = theirs.get(producer_id)
            gets_marker = known is not None and (known.description.first_offset >= 0 or known.last_offset >= copied_end)
            if not gets_marker:
                writer.end_transaction(producer_id, producer_id in self._source.committed)
        sequences = {_sequence(one.description) for one in theirs.values()}
        outdated = tuple(one.producer_id for one in producers.describe() if _sequence(one) not in sequences)
        if outdated:
            writer.forget_producers(outdated)
        writer.open_to_clients()


def _sequence(producer: ProducerDescription) -> tuple[int, int, int]:
    return producer.producer_id, producer.epoch, producer.last_sequence
