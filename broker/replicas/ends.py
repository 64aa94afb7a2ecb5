"""Finds the ends of partitions, and the times of single records, wherever their leaders are. For consumer lag."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

import msgspec

from broker.io.links import Links
from broker.metadata.leaders import NO_LEADER, LeaderTable
from broker.partition.api import ReadResult
from broker.partition.partition import Partition
from chronik._kafka.records.batch import HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT
from raft.api import Clock
from wal.entry import GroupId

METHOD_ENDS = "partition.ends"
CALL_TIMEOUT_MS = 5_000
READ_MS_MAX = 2_000
"""Old records are read from disk, one at a time. After this time the other ones stay unknown until the next question."""
PARTITIONS_MAX = 1_000
"""Partitions in one call."""


class End(msgspec.Struct, frozen=True, array_like=True):
    """`high_watermark`: end of the committed records. `time_ms`: timestamp of the record at the offset that was asked for, -1 unknown."""

    high_watermark: int
    time_ms: int
    log_start_offset: int = 0
    """Nodes before 0.9.0 do not report it."""


Place = tuple[GroupId, int]
"""A partition, and the offset of the record whose time is wanted; -1 for none."""

_question = msgspec.msgpack.Decoder(list[tuple[bytes, int]])
_answer = msgspec.msgpack.Decoder(list[End | None])


class PartitionEnds:
    """`partitions`: the replicas of this node."""

    def __init__(self, node_id: int, partitions: Mapping[GroupId, Partition], leaders: LeaderTable, links: Links, clock: Clock) -> None:
        self._node_id = node_id
        self._partitions = partitions
        self._leaders = leaders
        self._links = links
        self._clock = clock
        links.serve(METHOD_ENDS, self._serve)

    async def _serve(self, _sender: int, payload: bytes) -> bytes:
        places = [(GroupId(group), offset) for group, offset in _question.decode(payload)]
        return msgspec.msgpack.encode(await self._own(places[:PARTITIONS_MAX]))

    async def find(self, places: Sequence[Place]) -> dict[Place, End]:
        """Partitions without a leader, or whose leader does not respond, are missing in the result."""
        by_node: dict[int, list[Place]] = {}
        for place in places:
            leader = self._leaders.leader_of(place[0])[0]
            if leader != NO_LEADER:
                by_node.setdefault(leader, []).append(place)
        found: dict[Place, End] = {}
        for node, asked in by_node.items():
            for start in range(0, len(asked), PARTITIONS_MAX):
                part = asked[start : start + PARTITIONS_MAX]
                answers = await self._own(part) if node == self._node_id else await self._ask(node, part)
                found.update((place, end) for place, end in zip(part, answers, strict=False) if end is not None)
        return found

    async def _ask(self, node: int, places: Sequence[Place]) -> Sequence[End | None]:
        try:
            return _answer.decode(await self._links.call(node, METHOD_ENDS, msgspec.msgpack.encode(places), CALL_TIMEOUT_MS))
        except OSError, msgspec.MsgspecError:
            return ()  # it has just stopped, or has another version; the caller asks again

    async def _own(self, places: Sequence[Place]) -> list[End | None]:
        """Ends of partitions that this node leads; None for others."""
        stop_ms = self._clock.now_ms() + READ_MS_MAX
        found: list[End | None] = []
        for group, offset in places:
            partition = self._partitions.get(group)
            if partition is None or not partition.leadership()[1]:
                found.append(None)
                continue
            end, time_ms = partition.high_watermark, -1
            if 0 <= offset < end and self._clock.now_ms() < stop_ms:
                time_ms = await _time_of(partition, max(offset, partition.log_start_offset))
            found.append(End(end, time_ms, partition.log_start_offset))
        return found


async def _time_of(partition: Partition, offset: int) -> int:
    """First timestamp of the batch that contains the record, -1 unknown. Reads one batch, from memory if it is recent."""
    result: asyncio.Future[ReadResult] = asyncio.get_running_loop().create_future()
    partition.read(offset, 1, -1, False, True, lambda found: None if result.done() else result.set_result(found))
    try:
        chunks = (await asyncio.wait_for(result, READ_MS_MAX / 1000)).chunks
    except TimeoutError:
        return -1  # the disk hangs, or the replica was deleted meanwhile
    head = b"".join(bytes(chunk[:HEADER_BYTES]) for chunk in chunks[:2])[:HEADER_BYTES]
    if len(head) < HEADER_BYTES:
        return -1
    _, _, _, _, _, attributes, _, first_ms, last_ms, *_ = HEADER.unpack(head)
    return int(last_ms if attributes & LOG_APPEND_TIME_BIT else first_ms)
