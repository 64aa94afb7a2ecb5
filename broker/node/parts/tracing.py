"""Follows one Produce request through the node that receives it: connection, log, disks of the replicas, response.

An operator names a key. Until a record with that key arrives, or the time is over, each node looks into all Produce requests. Loop thread only.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence

import msgspec

from broker.io.links import Links
from broker.metadata.image import MetadataImage
from broker.network.phases import Sample, Sampler
from broker.network.request import Request
from broker.partition.partition import Partition
from chronik._kafka.records.reader import RecordError, read_batches
from raft.api import Clock
from raft.core.replica_id import NO_NODE
from wal.entry import Buffer, GroupId

METHOD_TRACE = "request.trace"
RECORDS_BYTES_MAX = 1 << 20
"""Larger requests are not searched, because that would hold the event loop."""
WATCH_MS = 1_000
"""Replicas that need longer for a record are left out."""
BUSY_MS = 20
MARGIN_MS = 2_000
WAIT_MS_MAX = 60_000
SEARCHES_MAX = 10

_TEXTS = {
    "queue": "waited for earlier requests",
    "decode": "decoded",
    "append": "appended to the log; flush to disk begins",
    "fsync": "on the disk of node {node}",
    "replicate": "committed: on the disks of a majority",
    "respond": "response sent",
}


class Wanted(msgspec.Struct, frozen=True):
    """`topic` "": any. `wait_ms` 0 ends the search of this key."""

    key: str
    topic: str
    wait_ms: int


class Step(msgspec.Struct, frozen=True):
    """`ms`: time since the request was received."""

    ms: float
    text: str


class Trace(msgspec.Struct, frozen=True):
    topic: str
    partition: int
    offset: int
    node_id: int
    client_id: str | None
    client: str
    steps: tuple[Step, ...]


Topics = Sequence[tuple[str | bytes, Sequence[tuple[int, Buffer | None]]]]
"""Topics of a Produce request, by name or id, with the records of their partitions."""

_wanted_decoder = msgspec.msgpack.Decoder(Wanted)
_trace_decoder = msgspec.msgpack.Decoder(Trace | None)


class _Search:
    """One search on one node."""

    def __init__(self, wanted: Wanted) -> None:
        self.wanted = wanted
        self.key = wanted.key.encode()
        self.watching = False
        self.found: asyncio.Future[Trace | None] = asyncio.get_running_loop().create_future()

    def end(self, trace: Trace | None) -> None:
        if not self.found.done():
            self.found.set_result(trace)


class Tracing:
    """`partitions`: the replicas of this node. `alive()`: this node and those that respond."""

    def __init__(
        self,
        sampler: Sampler,
        partitions: Mapping[GroupId, Partition],
        image: Callable[[], MetadataImage],
        links: Links,
        alive: Callable[[], frozenset[int]],
        clock: Clock,
        node_id: int,
    ) -> None:
        self._sampler = sampler
        self._partitions = partitions
        self._image = image
        self._links = links
        self._alive = alive
        self._clock = clock
        self._node_id = node_id
        self._searches: list[_Search] = []
        links.serve(METHOD_TRACE, self._serve)

    async def find(self, wanted: Wanted) -> Trace | None:
        """The next request with the key on any node, None if none has come in time."""
        payload = msgspec.msgpack.encode(wanted)
        others = sorted(self._alive() - {self._node_id})
        waiting = {asyncio.ensure_future(self._own(wanted)), *(asyncio.ensure_future(self._ask(node, payload, wanted.wait_ms)) for node in others)}
        found: Trace | None = None
        try:
            while waiting and found is None:
                ended, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                found = next((task.result() for task in ended if task.result() is not None), None)
        finally:
            end = msgspec.structs.replace(wanted, wait_ms=0)
            self._stop(end)
            if waiting:
                await asyncio.gather(*(self._ask(node, msgspec.msgpack.encode(end), 0) for node in others))
                await asyncio.gather(*waiting)
        return found

    async def _ask(self, node: int, payload: bytes, wait_ms: int) -> Trace | None:
        try:
            return _trace_decoder.decode(await self._links.call(node, METHOD_TRACE, payload, wait_ms + MARGIN_MS))
        except OSError, msgspec.MsgspecError:
            return None  # it has just stopped, or has another version

    async def _serve(self, _sender: int, payload: bytes) -> bytes:
        return msgspec.msgpack.encode(await self._own(_wanted_decoder.decode(payload)))

    def _stop(self, wanted: Wanted) -> None:
        for search in self._searches:
            if search.wanted.key == wanted.key:
                search.end(None)

    async def _own(self, wanted: Wanted) -> Trace | None:
        if not wanted.wait_ms or len(self._searches) >= SEARCHES_MAX:
            self._stop(wanted)
            return None
        search = _Search(wanted)
        self._searches.append(search)
        self._sampler.choose, self._sampler.countdown = self._choose, 0
        try:
            return await asyncio.wait_for(search.found, min(wanted.wait_ms, WAIT_MS_MAX) / 1000)
        except TimeoutError:
            return None
        finally:
            self._searches.remove(search)
            if not self._searches:
                self._sampler.choose = None

    def _choose(self, sample: Sample, request: Request, topics: Topics) -> None:
        """Called for each Produce request, before it is appended."""
        for search in self._searches:
            if not (search.watching or search.found.done() or request.size > RECORDS_BYTES_MAX):
                self._match(search, sample, request, topics)

    def _match(self, search: _Search, sample: Sample, request: Request, topics: Topics) -> None:
        """Follow the request if it has a record with the key."""
        image = self._image()
        for key, parts in topics:
            topic = image.topics.get(key) if isinstance(key, str) else image.topics_by_id.get(key)
            if topic is None or search.wanted.topic not in ("", topic.name):
                continue
            for number, records in parts:
                partition = self._partitions.get(topic.partitions[number].group_id) if 0 <= number < len(topic.partitions) else None
                place = _position(records, search.key) if partition is not None and records is not None else -1
                if partition is not None and place >= 0:
                    search.watching = True
                    watch = _Watch(sample, partition, partition.log_end_offset + place, self._node_id, self._clock)
                    watch.begin(request, search.end)
                    return


def _position(records: Buffer, key: bytes) -> int:
    """How many records come before the first one with the key; -1 if there is none."""
    try:
        return next((place for place, record in enumerate(read_batches(records, RECORDS_BYTES_MAX)) if record.key == key), -1)
    except RecordError:
        return -1


class _Watch:
    """Notes when each replica has the record, and makes the trace."""

    def __init__(self, sample: Sample, partition: Partition, offset: int, node_id: int, clock: Clock) -> None:
        self._sample = sample
        self._partition = partition
        self._offset = offset
        self._node_id = node_id
        self._clock = clock
        self._stored_ns: dict[int, int] = {}
        self._begin_ms = clock.now_ms()

    def begin(self, request: Request, done: Callable[[Trace | None], None]) -> None:
        client, client_id = request.connection.peer, request.client_id

        def look() -> None:
            group, waited_ms = self._partition.group, self._clock.now_ms() - self._begin_ms
            index = group.log.index_of_offset(self._offset) if group.log.next_offset > self._offset else None
            replicas = [one for one in group.replicas() if one.node not in (self._node_id, NO_NODE)]
            if index is not None:
                for one in replicas:
                    if one.match_index >= index:
                        self._stored_ns.setdefault(one.node, time.perf_counter_ns())
            complete = len(self._stored_ns) == len(replicas) and {"fsync", "respond"} <= self._sample.times_ns.keys()
            if complete or waited_ms >= WATCH_MS:
                done(Trace(self._partition.topic, self._partition.index, self._offset, self._node_id, client_id, client, self._steps()))
            else:
                self._clock.call_later(0 if waited_ms < BUSY_MS else 1, look)

        self._clock.call_soon(look)

    def _steps(self) -> tuple[Step, ...]:
        times = dict(self._sample.times_ns)
        begin_ns = times.pop("received")
        if times["queue"] - begin_ns < 1_000:
            del times["queue"]
        found = [(at_ns, _TEXTS[phase].format(node=self._node_id)) for phase, at_ns in times.items()]
        found += [(at_ns, f"on the disk of node {node}") for node, at_ns in self._stored_ns.items()]
        if self._sample.failed:
            found = [(at_ns, "refused" if text == _TEXTS["replicate"] else text) for at_ns, text in found]
        return (Step(0.0, "request received"), *(Step(round((at_ns - begin_ns) / 1e6, 3), text) for at_ns, text in sorted(found)))
