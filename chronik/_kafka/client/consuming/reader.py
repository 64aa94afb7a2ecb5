"""Reads committed records, without a group."""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Generator, Iterator, Mapping

from chronik._clock import monotonic
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.committed import DamagedBatchError, OnDamage, committed_records
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.reader import Record

Found = tuple[int, Record]
"""A partition and one of its records."""


class Reader:
    """Reads some partitions of a topic, each from its own offset. Without `on_damage`, it raises DamagedBatchError when it reaches such a batch."""

    def __init__(self, client: Client, topic: str, partitions: list[int], on_damage: OnDamage | None = None) -> None:
        self._on_damage = on_damage
        self._topic = topic
        self._patience_s = client.seconds
        self.topic_id = bytes(client.topic(topic).topic_id)
        self._fetcher = Fetcher(client, topic_ids={topic: self.topic_id})
        tps = [(topic, number) for number in partitions]
        self.first = {number: offset for (_, number), offset in list_offsets(client, dict.fromkeys(tps, EARLIEST)).items()}
        self.ends = {number: offset for (_, number), offset in list_offsets(client, dict.fromkeys(tps, LATEST), READ_COMMITTED).items()}
        """Ends of the partitions when the reader was made, without open transactions."""

    def read(self, offsets: Mapping[int, int], follow: bool) -> Iterator[list[Found]]:
        """Yield records in the order in which the brokers return them. Ends at `ends`; with `follow`, never.

        A broker answers without records while it waits for a slow disk or bucket. Without `follow`, that may last for the client's timeout.
        """
        return (found for found in self.steps(dict(offsets), follow) if found)

    def steps(self, offsets: dict[int, int], follow: bool) -> Generator[list[Found]]:
        """Like `read`, but it also yields when a response has no records, and moves `offsets` past what it has yielded."""
        offsets |= {number: max(offset, self.first[number]) for number, offset in offsets.items()}
        with self._fetcher:
            yield from self._read(offsets, follow)

    def _read(self, offsets: dict[int, int], follow: bool) -> Iterator[list[Found]]:
        progress_s = monotonic()
        while True:
            left = offsets if follow else {number: offset for number, offset in offsets.items() if offset < self.ends[number]}
            if not left:
                return
            before = sum(left.values())
            fetched = self._fetcher.fetch({(self._topic, number): offset for number, offset in left.items()})
            if not fetched and self._fetcher.throttled:
                progress_s = monotonic()
                yield []
                continue
            for tp, found in fetched:
                number = tp[1]
                if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                    offsets[number] = self._fetcher.nearest(tp, offsets[number])
                    continue
                yield from self._unpack(number, found, offsets, follow)
            if sum(offsets[number] for number in left) != before:
                progress_s = monotonic()
            elif not follow and monotonic() > progress_s + self._patience_s:
                tps = ", ".join(f"{self._topic}-{number} from offset {offset}" for number, offset in left.items())
                text = f"no broker has returned the records of {tps} for {self._patience_s:g} s; check the cluster's health, or raise the timeout"
                raise RefusedError(text, ErrorCode.REQUEST_TIMED_OUT)
            else:
                yield []

    def _unpack(self, number: int, found: PartitionData, offsets: dict[int, int], follow: bool) -> Iterator[list[Found]]:
        """Yield the records of one partition. A damaged batch is reported in its turn, so a caller that stops before it never hears of it."""
        damaged: list[DamagedBatchError] = []
        next_offset, records = committed_records(found, offsets[number], on_damage=damaged.append if self._on_damage else None)
        end = next_offset if follow else self.ends[number]
        wanted = [(number, record) for record in records if record.offset < end]
        start = 0
        for damage in damaged:
            stop = bisect_left(wanted, damage.offsets.start, key=lambda one: one[1].offset)
            if stop > start:
                offsets[number] = damage.offsets.start
                yield wanted[start:stop]
            start = stop
            if self._on_damage and damage.offsets.start < end:
                self._on_damage(damage)
        offsets[number] = next_offset
        if start < len(wanted):
            yield wanted[start:]

    def last(self, count: int) -> list[Found]:
        """The newest `count` records of all partitions together. Each partition keeps its order; time decides between partitions."""
        window = max(1, count)
        while True:
            start = {number: max(self.first[number], end - window) for number, end in self.ends.items()}
            found: dict[int, list[Found]] = {number: [] for number in start}
            for records in self.read(start, follow=False):
                found[records[0][0]] += records
            if all(start[number] == self.first[number] or len(found[number]) >= count for number in start):
                newest = heapq.merge(*(one[::-1] for one in found.values()), key=lambda one: (one[1].timestamp, one[0]), reverse=True)
                return list(newest)[:count][::-1]
            window *= 4  # markers of transactions and compacted records use offsets, too
