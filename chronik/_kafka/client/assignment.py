"""The partitions that a consumer reads: their positions, and the records that are fetched but not yet returned. Knows nothing of rebalances.

For one thread. Requests run on lanes, and a result is dropped if its partition has moved or changed owners meanwhile. A partition without a leader,
or of a deleted topic, holds up no other.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from chronik._kafka.client import groups
from chronik._kafka.client.client import RETRY_S, Client
from chronik._kafka.client.consumer_settings import ConsumerSettings
from chronik._kafka.client.errors import ConsumerStateError, RefusedError, is_temporary
from chronik._kafka.client.fetching import Asked, Fetched, Piece, fetch
from chronik._kafka.client.lane import Lane
from chronik._kafka.client.layout import Layout
from chronik._kafka.client.offsets import Place, list_offsets
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record

_MOVED = frozenset(
    {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.INCONSISTENT_TOPIC_ID, ErrorCode.UNKNOWN_LEADER_EPOCH}
)
"""With the temporary errors, they say that the layout is outdated."""


class Polled(NamedTuple):
    place: Place
    record: Record


@dataclass(eq=False)
class Partition:
    topic_id: bytes | None = None
    position: int | None = None
    """The offset after the returned records; a commit stores it. None until it is looked up."""
    fetch_offset: int | None = None
    """The offset after `records`. None while a lookup must say where to continue. Invariant: at least `position`."""
    records: deque[Record] = field(default_factory=deque)
    committed: int | None = None
    has_uncommitted: bool = False
    """Whether records were returned since the last commit."""
    failure: Exception | None = None
    """For the next poll. Until then, nothing is requested."""

    def seek(self, offset: int) -> None:
        self.position = offset
        self.fetch_offset = offset
        self.records.clear()
        self.failure = None


class Assignment:
    """`partitions` is in the order of service: a partition moves to the end when it has returned records.

    `dropped`: for partitions that were taken away, the offset after their returned and uncommitted records.
    """

    def __init__(self, connect: Callable[[], Client], settings: ConsumerSettings, wake: threading.Event) -> None:
        self.partitions: dict[Place, Partition] = {}
        self.dropped: dict[Place, int] = {}
        self.layout = Layout()
        self.is_layout_outdated = False
        self._connect = connect
        self._settings = settings
        self._wake = wake
        self._lanes: dict[int, Lane] = {}

    def replace(self, places: Collection[Place], keep_positions: bool = True) -> None:
        for place in list(self.partitions):
            if place not in places or not keep_positions:
                self._drop(place)
        for place in sorted(places):
            self.partitions.setdefault(place, Partition())

    def _drop(self, place: Place) -> None:
        partition = self.partitions.pop(place)
        if partition.has_uncommitted and partition.position is not None:
            self.dropped[place] = partition.position

    def forget_dropped(self, kept_topics: Collection[str]) -> None:
        """A user who turns away from a topic expects no commit for it."""
        self.dropped = {place: offset for place, offset in self.dropped.items() if place[0] in kept_topics}

    def use_layout(self, layout: Layout) -> None:
        self.layout = layout
        for place, partition in list(self.partitions.items()):
            topic_id = layout.topic_id(place[0])
            if partition.topic_id is None:
                partition.topic_id = topic_id
            elif topic_id not in (None, partition.topic_id):  # the topic was deleted and created again
                self._drop(place)
                self.partitions[place] = Partition(topic_id)
        for node in self._lanes.keys() - layout.brokers.keys():
            self._lanes.pop(node).close()

    def has_all_leaders(self) -> bool:
        return all(place in self.layout.leaders for place in self.partitions)

    def has_all_positions(self) -> bool:
        return all(one.position is not None for one in self.partitions.values())

    def _readable(self) -> Iterator[tuple[Place, Partition]]:
        for place, partition in self.partitions.items():
            if place in self.layout.leaders and partition.topic_id is not None and partition.failure is None:
                yield place, partition

    def maybe_look_up(self, lane: Lane) -> None:
        """Begin to find the offsets at which partitions start or continue."""
        wanted = {place: one for place, one in self._readable() if one.fetch_offset is None}
        if wanted and lane.is_free:
            new = [place for place, one in wanted.items() if one.position is None]
            work = partial(_find_offsets, settings=self._settings, new=new, places=list(wanted))
            lane.start(work, partial(self._start_at, wanted), partial(self._fail, wanted.values()))

    def _start_at(self, wanted: Mapping[Place, Partition], found: tuple[dict[Place, int], dict[Place, int]]) -> None:
        committed, reset = found
        for place, partition in wanted.items():
            if partition.fetch_offset is not None:
                continue  # a seek came first
            if place in committed:
                partition.committed = committed[place]
                partition.seek(committed[place])
            elif place in reset:
                partition.seek(reset[place])
            else:
                problem = "no committed offset" if partition.position is None else f"no offset {partition.position}"
                partition.failure = ConsumerStateError(f"{place[0]}-{place[1]} has {problem}, and auto.offset.reset is none; set a position")

    def _fail(self, partitions: Iterable[Partition], error: Exception) -> None:
        if is_temporary(error) or (isinstance(error, RefusedError) and error.code in _MOVED):
            self.is_layout_outdated = True
        else:
            for partition in partitions:
                partition.failure = error

    def maybe_fetch(self, wait_ms: int) -> None:
        """Ask each leader whose earlier records are all returned. So at most one response of each is in memory."""
        by_leader: dict[int, dict[Place, Partition]] = {}
        for place, partition in self._readable():
            by_leader.setdefault(self.layout.leaders[place], {})[place] = partition
        for node, partitions in by_leader.items():
            if node not in self._lanes:
                self._lanes[node] = Lane(self._connect(), self._wake)
            if self._lanes[node].is_free and not any(one.records for one in partitions.values()):
                self._fetch(node, partitions, wait_ms)

    def _fetch(self, node: int, partitions: Mapping[Place, Partition], wait_ms: int) -> None:
        asked = {place: Asked(one.topic_id, one.fetch_offset) for place, one in partitions.items() if one.topic_id and one.fetch_offset is not None}
        lane = self._lanes[node]

        def done(fetched: Fetched) -> None:
            lane.rest(fetched.throttle_ms / 1000)
            for place, piece in fetched.pieces.items():
                partition = partitions[place]
                has_moved = partition.fetch_offset != asked[place].offset or partition.records
                if not has_moved:
                    self._take(partition, piece)
            if self.is_layout_outdated:
                lane.rest(max(RETRY_S, fetched.throttle_ms / 1000))

        if asked:
            work = partial(fetch, node=node, address=self.layout.brokers[node], asked=asked, settings=self._settings, wait_ms=wait_ms)
            lane.start(work, done, partial(self._fail, partitions.values()))

    def _take(self, partition: Partition, piece: Piece | Exception) -> None:
        if isinstance(piece, Piece):
            partition.records.extend(piece.records)
            partition.fetch_offset = piece.next_offset
            if not piece.records:
                partition.position = piece.next_offset  # past the markers of transactions
        elif isinstance(piece, RefusedError) and piece.code == ErrorCode.OFFSET_OUT_OF_RANGE:
            partition.fetch_offset = None
        else:
            self._fail([partition], piece)

    def collect(self) -> None:
        for lane in self._lanes.values():
            lane.collect()

    def check(self) -> None:
        """Raise the failure of a partition. All partitions then try again."""
        failures = [one.failure for one in self.partitions.values() if one.failure is not None]
        for partition in self.partitions.values():
            partition.failure = None
        if failures:
            raise failures[0]

    def peek(self, records_max: int, bytes_max: int) -> list[Polled]:
        found: list[Polled] = []
        for place, partition in self._readable():
            for record in partition.records:
                bytes_max -= len(record.key or b"") + len(record.value or b"")
                if len(found) == records_max or (found and bytes_max < 0):
                    return found
                found.append(Polled(place, record))
        return found

    def advance(self, returned: Iterable[Polled]) -> None:
        for place, record in returned:
            partition = self.partitions.pop(place)
            self.partitions[place] = partition
            first = partition.records.popleft()
            assert first is record
            partition.position = record.offset + 1 if partition.records else partition.fetch_offset
            partition.has_uncommitted = True

    def close(self) -> None:
        for lane in self._lanes.values():
            lane.close()
        self._lanes.clear()


def _find_offsets(client: Client, settings: ConsumerSettings, new: list[Place], places: list[Place]) -> tuple[dict[Place, int], dict[Place, int]]:
    """The committed offsets of the `new` partitions, and for the remaining `places` those of auto.offset.reset."""
    committed = groups.committed(client, settings.group, new, stable=True) if new else {}
    if settings.reset is None:
        return committed, {}
    return committed, list_offsets(client, {place: settings.reset for place in places if place not in committed}, settings.isolation)
