"""Follows topics for one client of the live feed: filters, limits the rate, and says how far the client is. Blocking, one thread each."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from chronik._formats.json_records import to_json
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets, offsets_from_time
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED, FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import DamagedBatchError, committed_records, size_in_memory
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from gateway.live.filters import Matches

WAIT_MS = 2_000
PARTITION_BYTES, RESPONSE_BYTES = 64 << 10, 256 << 10
RECORDS_BYTES = 1 << 20
"""Of one fetch, and of its records when they are decompressed. They limit the memory for a client that reads slowly."""
MESSAGE_BYTES = 128 << 10
REPORT_S, HEARTBEAT_S = 1.0, 5.0
REFRESH_S = 30.0
"""How often the feed looks for new partitions of its topics."""

NOW, BEGINNING = "now", "beginning"
Message = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Subscription:
    """`start`: NOW, BEGINNING, a time in ms, or the next offset of each partition. `per_second`: records; 0 = all."""

    topics: tuple[str, ...]
    start: str | int | Mapping[TopicPartition, int]
    matches: Matches
    per_second: int = 0


class Feed:
    """`position` has the next offset of each partition. Invariant: each message brings the client exactly to the position in it."""

    def __init__(self, client: Client, subscription: Subscription, now_s: Callable[[], float]) -> None:
        self._client = client
        self._subscription = subscription
        self._now_s = now_s
        self._fetcher = Fetcher(client, FetchOptions(WAIT_MS, PARTITION_BYTES, RESPONSE_BYTES))
        self._sent_s = self._refreshed_s = self._filled_s = now_s()
        self._allowed = float(subscription.per_second)
        self._skipped = 0
        self.position = self._start()
        self._changed = set(self.position)

    def _places(self, client: Client) -> list[TopicPartition]:
        return [(name, one.partition_index) for name in self._subscription.topics for one in client.topic(name).partitions]

    def _start(self) -> dict[TopicPartition, int]:
        places, start = self._places(self._client), self._subscription.start
        if start == NOW:
            return list_offsets(self._client, dict.fromkeys(places, LATEST), READ_COMMITTED)
        if isinstance(start, int):
            return offsets_from_time(self._client, places, start)
        known = {} if isinstance(start, str) else {place: start[place] for place in places if place in start}
        return known | list_offsets(self._client, dict.fromkeys((place for place in places if place not in known), EARLIEST))

    def messages(self) -> Iterator[Message]:
        """Yield messages for the client, without end. The first one has the position from which the feed starts."""
        yield self._message([])
        while True:
            for place, found in self._fetcher.fetch(self.position):
                if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                    yield self._skip_deleted(place)
                else:
                    yield from self._records(place, *committed_records(found, self.position[place], RECORDS_BYTES, self._skip_damaged))
            now = self._now_s()
            if now - self._sent_s >= (REPORT_S if self._changed else HEARTBEAT_S):
                yield self._message([])
            if now - self._refreshed_s >= REFRESH_S:
                self._refreshed_s = now
                self._find_partitions()

    def _records(self, place: TopicPartition, end: int, records: Iterable[Record]) -> Iterator[Message]:
        """Messages with the records that the client wants. `end`: the offset behind all of them."""
        rows: list[Message] = []
        size = 0
        for record in records:
            if not self._subscription.matches(record):
                continue
            if not self._may_send():
                self._skipped += 1
                continue
            rows.append({"topic": place[0], **to_json(place[1], record)})
            size += size_in_memory(record)
            if size >= MESSAGE_BYTES:
                self._move(place, record.offset + 1)
                yield self._message(rows)
                rows, size = [], 0
        self._move(place, end)
        if rows:
            yield self._message(rows)

    def _move(self, place: TopicPartition, offset: int) -> None:
        if self.position[place] != offset:
            self.position[place] = offset
            self._changed.add(place)

    def _message(self, rows: list[Message]) -> Message:
        message = {"type": "records", "records": rows, "position": self._take_position(), "skipped": self._skipped}
        self._skipped = 0
        return message

    def _take_position(self) -> dict[str, int]:
        """The partitions that have moved since the last message."""
        found = {f"{topic}-{number}": self.position[topic, number] for topic, number in sorted(self._changed)}
        self._changed.clear()
        self._sent_s = self._now_s()
        return found

    def _skip_deleted(self, place: TopicPartition) -> Message:
        before = self.position[place]
        self._move(place, self._fetcher.nearest(place, before))
        return {
            "type": "deleted",
            "topic": place[0],
            "partition": place[1],
            "from": before,
            "to": self.position[place],
            "position": self._take_position(),
        }

    def _skip_damaged(self, error: DamagedBatchError) -> None:
        self._skipped += len(error.offsets)

    def _may_send(self) -> bool:
        """Whether the rate allows another record."""
        limit = self._subscription.per_second
        if not limit:
            return True
        now = self._now_s()
        self._allowed = min(float(limit), self._allowed + (now - self._filled_s) * limit)
        self._filled_s = now
        if self._allowed < 1:
            return False
        self._allowed -= 1
        return True

    def _find_partitions(self) -> None:
        """Follow partitions that were added, from their first record."""
        added = {place for place in self._places(self._client) if place not in self.position}
        if added:
            self.position |= list_offsets(self._client, dict.fromkeys(added, EARLIEST))
            self._changed |= added
