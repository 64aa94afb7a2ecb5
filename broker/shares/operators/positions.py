"""Reads, sets and deletes the start offsets of a share group, wherever the leaders of its partitions are."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from broker.partition.partition import Partition
from broker.shares.base.peers import PeerCall, Peers, called_back
from broker.shares.delivery.table import QueueTable
from broker.shares.reports.position import Position, position_of, unread_position
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId

PARTITIONS_PER_CALL = 200
_READ, _DELETE = -1, -2
"""A request has one of these in place of an offset to set."""

FindPartition = Callable[[GroupId], Partition | None]
"""Such a function also returns the partitions of deleted topics that can be restored."""
_Question = tuple[str, list[tuple[bytes, int]]]


class Positions:
    """Asks the leaders of partitions for these operations, and carries them out on this node."""

    def __init__(self, table: QueueTable, find: FindPartition, peers: Peers) -> None:
        self._table = table
        self._find = find
        self._peers = peers
        self._call = PeerCall(peers, "share.positions", tuple[str, list[tuple[bytes, int]]], list[Position], self._serve)

    async def read(self, group: str, partitions: Iterable[GroupId]) -> dict[GroupId, Position]:
        return await self.set(group, dict.fromkeys(partitions, _READ))

    async def delete(self, group: str, partitions: Iterable[GroupId]) -> dict[GroupId, Position]:
        return await self.set(group, dict.fromkeys(partitions, _DELETE))

    async def set(self, group: str, offsets: Mapping[GroupId, int]) -> dict[GroupId, Position]:
        by_node: dict[int, list[GroupId]] = {}
        for partition_id in offsets:
            by_node.setdefault(self._peers.leader_of(partition_id), []).append(partition_id)
        found: dict[GroupId, Position] = {}
        for node, ids in by_node.items():
            for start in range(0, len(ids), PARTITIONS_PER_CALL):
                part = ids[start : start + PARTITIONS_PER_CALL]
                try:
                    found.update(zip(part, await self._call.ask(node, (group, [(one, offsets[one]) for one in part])), strict=True))
                except KafkaError as error:
                    found.update(dict.fromkeys(ids[start:], Position(error.code, error.message)))
                    break
        return found

    async def _serve(self, question: _Question) -> list[Position]:
        group, wanted = question
        return await asyncio.gather(*(self._one(group, GroupId(partition_id), offset) for partition_id, offset in wanted))

    async def _one(self, group: str, partition_id: GroupId, offset: int) -> Position:
        try:
            queues = self._table.led(self._find(partition_id))
            partition = queues.partition
            if offset == _READ:
                queue = queues.queues.get(group)
                return position_of(queue) if queue else unread_position(queues, group)
            change = partial(queues.delete, group) if offset == _DELETE else partial(queues.reset, group, max(offset, partition.log_start_offset))
            return Position(await called_back(change))
        except KafkaError as error:
            return Position(error.code, error.message)
