"""Finds what a restore leaves out with a span of time: whole transactions, and the jobs of queues. Loop thread only."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from heapq import merge
from operator import attrgetter

from broker.backup.saved.positions import SavedGroup
from broker.metadata.records import Later
from broker.partition.positions import without_jobs
from broker.partition.shares import Progress
from broker.remote.requests import Requests
from broker.restores.cluster.replaced import Chunk, ReplacedTopics
from broker.restores.copy.selecting import Markers, Selection, holes_after, offsets_of, transactional
from wal.entry import group_id

Read = Callable[[int], Awaitable[Chunk]]
"""A function that reads the replaced partition from an offset on."""


async def skipped_transactions(batches: bytes, markers: Markers, read: Read) -> set[int]:
    """Return the base offsets of the batches and markers of skipped transactions. It reads ahead to find their ends."""
    skipped: set[int] = set()
    markers.note(batches)
    has_more = True
    for batch in transactional(batches):
        while has_more and not markers.has_end(batch.producer_id):
            ahead = await read(markers.end_offset)
            markers.note(ahead.batches)
            has_more = bool(ahead.batches)
        if markers.is_skipped(batch):
            skipped.add(batch.base_offset)
    return skipped


async def cancel_left_out(groups: Sequence[SavedGroup], name: str, later: Later, replaced: ReplacedTopics, requests: Requests) -> None:
    """Cancel the jobs whose records are left out, in the positions that `groups` have in the replaced topic. Raises KafkaError.

    Unread records need nothing, because a queue admits only those that exist.
    """
    span = range(later.skip_from_ms, later.skip_until_ms)
    for number, seam in enumerate(later.seams):
        place = name, number
        readers = [group for group in groups if place in group.queues]
        read = partial(replaced.read, group_id(later.topic_id, number))
        holes = await _holes_under([group.queues[place] for group in readers], seam.start_offset, span, read, requests)
        for group in readers:
            group.queues[place] = await requests.on_thread(partial(without_jobs, group.queues[place], holes))


async def _holes_under(positions: Sequence[Progress], first: int, span: range, read: Read, requests: Requests) -> list[range]:
    """Read from `first` on wherever a position has a run, and return the offsets there that are left out."""
    holes: list[range] = []
    offset = first
    markers = Markers(offset, span, ())
    for run in merge(*(position.runs for position in positions), key=attrgetter("first")):
        if offset < run.first:
            offset = run.first
            markers = Markers(offset, span, ())
        while offset < run.stop and (batches := (await read(offset)).batches):
            selection = Selection(offset, span, await skipped_transactions(batches, markers, read), shift=0)
            holes += await requests.on_thread(partial(holes_after, batches, selection))
            offset = offsets_of(batches).stop
    return holes
