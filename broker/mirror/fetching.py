"""Fetches the partitions of one mirror that this node leads, with one task for each broker of the source.

The next fetch is sent while the batches of the last one are replicated. A partition with an error waits for the next `look_up`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from broker.io.tasks import OneAtATime
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.controller import sleep
from broker.mirror.connection import SourceError, UnsupportedError, check_code
from broker.mirror.context import MirrorContext
from broker.mirror.copy import Copy
from broker.mirror.source import EARLIEST, LATEST, Leader, Source, leaders_of
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import PartitionData
from wal.entry import GroupId

FETCH_BYTES, FETCH_BYTES_MIN = 8 << 20, 64 << 10
"""For all brokers of the source together, and for each one."""
WAIT_MS, BUSY_MS = 500, 5
BEHIND_WAIT_MS = 20_000
"""Kafka 3.6 cancels a read from tiered storage after the wait of the fetch. Records that are at hand come at once anyway."""
PARTITIONS_PER_MS = 20
"""Each fetch names all partitions. After a small response, records gather for a time that grows with their number."""
BATCHES_PER_TURN = 1_000
NOT_LISTED = "the source does not list the topic: it was deleted, or the mirror's user may not see it"


class _Asked(NamedTuple):
    """A copy as it was when a request was sent."""

    copy: Copy
    leader: Leader
    position: int

    @property
    def current(self) -> bool:
        return self.copy.writer.copying and self.copy.leader == self.leader and self.copy.position == self.position


class Fetcher:
    """Fetches the partitions of one mirror from the brokers of its source.

    `copies`: the one that got records last is at the end, so that all get their turn.
    """

    def __init__(self, context: MirrorContext, mirror: Mirror, source: Source) -> None:
        self._context = context
        self._source = source
        self._memory = context.memory.account("mirrors")
        self._fetches = OneAtATime(context.tasks.spawn)  # by broker
        self._throttled_until_ms = 0.0
        self._mirror = mirror
        self.copies: dict[GroupId, Copy] = {}
        self.copied_bytes = 0

    def configure(self, mirror: Mirror) -> None:
        if mirror.bytes_per_second != self._mirror.bytes_per_second:
            self._throttled_until_ms = 0.0
        if mirror.paused != self._mirror.paused:
            for copy in self.copies.values():
                copy.wait("the source has not answered yet")
        self._mirror = mirror

    @property
    def lacks_leaders(self) -> bool:
        """A topic that the source has deleted does not count: it may stay here for years."""
        return any(copy.leader is None and copy.writer.copying and copy.trouble != NOT_LISTED for copy in self.copies.values())

    async def look_up(self) -> None:
        """Find the leaders in the source, and start to fetch from them."""
        copies = [copy for copy in self.copies.values() if copy.writer.copying]
        if not copies:
            return
        try:
            topics = await self._source.topics(sorted({copy.place[0] for copy in copies}))
            leaders = leaders_of(topics.values())
            for copy in copies:
                if copy.place in leaders:
                    copy.follow(leaders[copy.place])
                else:
                    copy.wait(NOT_LISTED)
            led = {copy.place: copy.leader for copy in copies if copy.leader is not None}
            for broker in sorted({leader.broker for leader in led.values()}):
                self._fetches.maybe_start(partial(self._fetch_from, broker), key=broker)
            if self._mirror.paused or not self._may_fetch():  # otherwise the responses to fetches show the lag
                ends = await self._source.offsets(led, LATEST)
                for copy in copies:
                    if copy.place in ends:
                        copy.saw_end(ends[copy.place])
        except SourceError as error:
            for copy in copies:
                copy.wait(str(error))

    def _may_fetch(self) -> bool:
        return self._context.clock.now_ms() >= self._throttled_until_ms and self._context.has_room()

    def _led_by(self, broker: int) -> list[_Asked]:
        copies = (copy for copy in self.copies.values() if copy.writer.copying)
        return [_Asked(copy, copy.leader, copy.position) for copy in copies if copy.leader is not None and copy.leader.broker == broker]

    async def _fetch_from(self, broker: int) -> None:
        try:
            while not (self._source.closed or self._mirror.paused):
                if not self._may_fetch():
                    await sleep(self._context.clock, BUSY_MS)
                elif not (asked := self._led_by(broker)):
                    return
                elif unchecked := [one for one in asked if not one.copy.checked]:
                    await self._check(broker, unchecked)
                elif await self._fetch(broker, asked) < FETCH_BYTES_MIN:
                    await sleep(self._context.clock, BUSY_MS + len(asked) // PARTITIONS_PER_MS)
        except SourceError as error:
            for one in self._led_by(broker):
                one.copy.wait(str(error))

    async def _check(self, broker: int, asked: Sequence[_Asked]) -> None:
        """Ask a leader whether it still has what was copied."""
        wanted = []
        for copy, leader, _ in asked:
            epoch, _ = copy.writer.state.last_epoch(copy.writer.end_offset)
            copy.checked = epoch < 0 or leader.epoch < 0
            if not copy.checked:
                wanted.append((copy.place, leader, epoch))
        try:
            ends = await self._source.epoch_ends(broker, wanted) if wanted else {}
        except UnsupportedError:  # `Source.weaker_checks` reports it
            for one in asked:
                one.copy.checked = True
            return
        for one in asked:
            if one.current and not one.copy.checked:
                end = ends.get(one.copy.place)
                if end is None:
                    one.copy.wait("the source does not say where a leader epoch ends")
                elif _succeeded(one.copy, end.error_code):
                    one.copy.check_epoch(one.leader, end.leader_epoch, end.end_offset)

    async def _fetch(self, broker: int, asked: Sequence[_Asked]) -> int:
        """Returns the bytes that were received. A partition whose replicas are slow is left out, so that it does not hold up the others."""
        rate, began_ms = self._mirror.bytes_per_second, self._context.clock.now_ms()
        max_bytes = max(self._context.memory.part(FETCH_BYTES) // self._fetches.running_count, FETCH_BYTES_MIN)
        if rate:
            max_bytes = min(max_bytes, rate // 4 + 1)
        ready = [one for one in asked if one.copy.writer.pending_bytes <= max_bytes]
        if not ready:
            return 0
        wanted = [(copy.place, leader, position) for copy, leader, position in ready]
        behind = any((one.copy.source_end or 0) > one.position for one in ready)
        wait_ms = BEHIND_WAIT_MS if behind else WAIT_MS if len(ready) == len(asked) else BUSY_MS
        self._memory.add(max_bytes)
        try:
            found = await self._source.fetch(broker, wanted, max_bytes, wait_ms)
            await self._take([(one, found[one.copy.place]) for one in ready if one.copy.place in found])
        finally:
            self._memory.add(-max_bytes)
        size = sum(len(data.records or b"") for data in found.values())
        self.copied_bytes += size
        if rate := self._mirror.bytes_per_second:
            self._throttled_until_ms = max(self._throttled_until_ms, began_ms) + 1000 * size / rate
        return size

    async def _take(self, answers: Sequence[tuple[_Asked, PartitionData]]) -> None:
        await self._check_gaps([one for one, data in answers if one.current and one.copy.needs_retained(data)])
        outside = []
        batches = 0
        for one, data in answers:
            if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                outside.append(one)
            elif one.current and _succeeded(one.copy, data.error_code):
                for count in one.copy.take(data):
                    batches += count
                    if batches >= BATCHES_PER_TURN:
                        batches = 0
                        await asyncio.sleep(0)
                group = one.copy.partition.group_id
                if one.copy.position > one.position and group in self.copies:
                    self.copies[group] = self.copies.pop(group)
        if outside:
            leaders = {one.copy.place: one.leader for one in outside}
            starts, ends = await self._source.offsets(leaders, EARLIEST), await self._source.offsets(leaders, LATEST)
            for one in outside:
                if one.current:
                    one.copy.out_of_range(starts[one.copy.place], ends[one.copy.place])

    async def _check_gaps(self, asked: Sequence[_Asked]) -> None:
        left = await self._source.retained({one.copy.place: one.leader for one in asked}) if asked else {}
        for one in asked:
            if one.current:
                one.copy.note_retained(left[one.copy.place])


def _succeeded(copy: Copy, code: int) -> bool:
    try:
        check_code(code, "reading the partition")
    except SourceError as error:
        copy.wait(str(error))
    return not code
