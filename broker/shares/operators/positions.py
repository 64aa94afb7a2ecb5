"""Reads, resets, stores and deletes the positions of a share group, wherever the leaders of its partitions are.

Mirrors and restores use `stored` and `store`. Both know the position of a dead-letter index by the name `LETTERS`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.metadata.peers import PeerCall, Peers, called_back
from broker.partition.partition import Partition
from broker.partition.positions import Stored, reset_to
from broker.partition.shares import LetterEvent, PackedProgress, Progress, Totals
from broker.settings.share_groups import LETTERS
from broker.shares.base.topics import index_name, is_index
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.delivery.table import QueueTable
from broker.shares.reports.position import Position, position_of, unread_position
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

PARTITIONS_PER_CALL = 200
_READ, _DELETE = -1, -2
"""A request has one of these in place of an offset to set."""

FindPartition = Callable[[GroupId], Partition | None]
"""Such a function also returns the partitions of deleted topics that can be restored."""


class _Request(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader to read, delete or reset one queue. Nodes of 0.6.0 accept only the first two fields."""

    partition_id: bytes
    offset: int
    keeps_unfinished: bool = False
    has_unread_jobs: bool = False
    """If the group has not begun to read the partition, all its records are jobs."""


class _NewPosition(msgspec.Struct, frozen=True):
    """Gives one queue a position, with the fields of `PackedProgress`. Nodes of 0.6.0 skip the last three."""

    group: str
    partition: bytes
    restoring: bool
    end_offset: int
    pages: list[bytes]
    totals: Totals | None = None
    history: list[LetterEvent] = []
    is_foreign: bool = False
    """A client has sent it, so it may not fit the partition."""


class Positions:
    """Asks the leaders of partitions for these operations, and carries them out on this node."""

    def __init__(self, table: QueueTable, find: FindPartition, peers: Peers, image: Callable[[], MetadataImage]) -> None:
        self._table = table
        self._find = find
        self._peers = peers
        self._image = image
        self._call: PeerCall[Any, list[Position]] = PeerCall(peers, "share.positions", tuple[str, list[_Request]], list[Position], self._serve)
        self._store = PeerCall(peers, "restore.queue", _NewPosition, bool, self._serve_store)
        self._stored: PeerCall[bytes, Any] = PeerCall(peers, "later.queues", bytes, dict[str, PackedProgress], self._serve_stored)

    async def read(self, group: str, partitions: Iterable[GroupId]) -> dict[GroupId, Position]:
        return await self._ask(group, (_Request(one, _READ) for one in partitions))

    async def delete(self, group: str, partitions: Iterable[GroupId]) -> dict[GroupId, Position]:
        return await self._ask(group, (_Request(one, _DELETE) for one in partitions))

    async def reset(self, group: str, offsets: Mapping[GroupId, int], keeps_unfinished: bool, unread: Collection[GroupId]) -> dict[GroupId, Position]:
        """Let the group get all records from these offsets on. The records of the partitions in `unread` are jobs before it has read them."""
        return await self._ask(group, (_Request(one, offset, keeps_unfinished, one in unread) for one, offset in offsets.items()))

    async def stored(self, partition_id: GroupId) -> dict[str, PackedProgress]:
        """Return the committed positions of all groups in a partition. Raises KafkaError."""
        found = await self._stored.ask(self._peers.leader_of(partition_id), partition_id)
        positions = {group: one if isinstance(one, PackedProgress) else PackedProgress(*one) for group, one in found.items()}
        return {LETTERS if is_index(group) else group: one for group, one in positions.items()}

    async def store(self, group: str, partition_id: GroupId, position: PackedProgress, restoring: bool = False, is_foreign: bool = False) -> None:
        """Replace a position. With `restoring`, the topic must still be closed, so that a late call changes nothing. Raises KafkaError."""
        name = index_name(partition_id[:16]) if group == LETTERS else group
        change = _NewPosition(name, partition_id, restoring, position.end_offset, position.pages, position.totals, position.history, is_foreign)
        await self._store.ask(self._peers.leader_of(partition_id), change)

    async def _ask(self, group: str, requests: Iterable[_Request]) -> dict[GroupId, Position]:
        by_node: dict[int, list[_Request]] = {}
        for request in requests:
            by_node.setdefault(self._peers.leader_of(GroupId(request.partition_id)), []).append(request)
        found: dict[GroupId, Position] = {}
        for node, led in by_node.items():
            ids = [GroupId(one.partition_id) for one in led]
            for start in range(0, len(led), PARTITIONS_PER_CALL):
                part = slice(start, start + PARTITIONS_PER_CALL)
                may_be_older = self._may_be_older() and node != self._peers.node_id
                sent = [(one.partition_id, one.offset) for one in led[part]] if may_be_older else led[part]
                try:
                    found.update(zip(ids[part], await self._call.ask(node, (group, sent)), strict=True))
                except KafkaError as error:
                    found.update(dict.fromkeys(ids[start:], Position(error.code, error.message)))
                    break
        return found

    def _may_be_older(self) -> bool:
        return not is_finalized(self._image(), RELEASE_0_7)

    # On the leader

    async def _serve(self, question: tuple[str, list[_Request]]) -> list[Position]:
        group, requests = question
        return await asyncio.gather(*(self._one(group, request) for request in requests))

    async def _one(self, group: str, request: _Request) -> Position:
        try:
            queues = self._table.led(self._find(GroupId(request.partition_id)))
            if request.offset == _READ:
                queue = queues.queues.get(group)
                return position_of(queue) if queue else unread_position(queues, group)
            if request.offset == _DELETE:
                return Position(await called_back(partial(queues.delete, group)))
            return Position(await called_back(partial(queues.store, group, _after_reset(queues, group, request))))
        except KafkaError as error:
            return Position(error.code, error.message)

    async def _serve_store(self, change: _NewPosition) -> bool:
        position = PackedProgress(change.end_offset, change.pages, change.totals, change.history).unpack()
        queues = self._table.led(self._find(GroupId(change.partition)), change.restoring)
        if change.is_foreign and position.end_offset > queues.partition.high_watermark:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, "The position ends after the last record of the partition.")
        code = await called_back(partial(queues.store, change.group, position))
        if code:
            raise KafkaError(code)
        return True

    async def _serve_stored(self, partition_id: bytes) -> Mapping[str, PackedProgress | tuple[int, list[bytes]]]:
        partition = self._find(GroupId(partition_id))
        if partition is None or not partition.leadership()[1]:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "A partition is changing its leader; try again.")
        positions = {group: progress.pack() for group, progress in partition.shares.groups.items()}
        return {group: (one.end_offset, one.pages) for group, one in positions.items()} if self._may_be_older() else positions


def _after_reset(queues: PartitionQueues, group: str, request: _Request) -> Progress:
    partition = queues.partition
    offset = max(request.offset, partition.log_start_offset)
    queue = queues.queues.get(group)
    if queue is not None:
        queue.trim()
        before = queue.ledger.progress()
    else:
        before = Progress(partition.log_start_offset if request.has_unread_jobs else offset)
    stored = Stored(range(partition.log_start_offset, partition.high_watermark), partition.kept)
    return reset_to(before, offset, request.keeps_unfinished, stored)
