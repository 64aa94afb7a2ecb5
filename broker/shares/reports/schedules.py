"""Brings the state of each schedule from the leader of its topic to the coordinator of its group, for metrics and `chronik lag`."""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from broker.metadata.image import TopicImage
from broker.metadata.peers import PeerCall, Peers, called_back
from broker.partition.api import ReadResult
from broker.shares.base.context import ShareContext
from broker.shares.delivery.table import QueueTable
from chronik._jobs.schedules import State, newest_state
from chronik._kafka.errors import KafkaError
from chronik._kafka.records.reader import Record, RecordError, read_batches
from wal.entry import GroupId

SEARCHED_RECORDS = (1, 16, 200)
"""These are the steps of the search for the state. Each process can have left an invalid record after it."""
BYTES_MAX = 128 << 10
"""One step reads at most so much."""


class _Known(NamedTuple):
    """A partition had this state when it ended at `end_offset`."""

    partition_id: GroupId
    end_offset: int
    state: State | None


class ScheduleStates:
    """Keeps the states on the coordinator, and reads them on the leader. A schedule that waits for its tick costs no call."""

    def __init__(self, context: ShareContext, peers: Peers, table: QueueTable) -> None:
        self._context = context
        self._peers = peers
        self._table = table
        self._known: dict[str, _Known] = {}
        self._call = PeerCall(peers, "share.schedule", bytes, list[State], self._serve)

    def keep_only(self, groups: Container[str]) -> dict[str, State]:
        """Forget the schedules of other groups and of deleted topics, and return the remaining states by group."""
        topics = self._context.image().topics
        self._known = {group: known for group, known in self._known.items() if group in groups and group in topics}
        return {group: known.state for group, known in self._known.items() if known.state is not None}

    async def refresh(self, topic: TopicImage, end_offset: int) -> State | None:
        """Return the state of the schedule whose topic ends at this offset. While it cannot be read, the last one stands."""
        partition_id = topic.partitions[0].group_id
        known = self._known.get(topic.name)
        if known is None or known.partition_id != partition_id:
            known = _Known(partition_id, 0, None)
        if end_offset >= 0 and end_offset != known.end_offset:
            with suppress(KafkaError):  # the group's status shows a missing leader, and one of 0.6.0 lacks the method
                found = await self._call.ask(self._peers.leader_of(partition_id), partition_id)
                known = _Known(partition_id, end_offset, found[0] if found else known.state)
        self._known[topic.name] = known
        return known.state

    async def _serve(self, partition_id: bytes) -> list[State]:
        """Return the newest state, if the last records have one."""
        partition = self._table.get(GroupId(partition_id)).partition
        for count in SEARCHED_RECORDS:
            offset = max(partition.high_watermark - count, partition.log_start_offset)
            result: ReadResult = await called_back(partial(partition.read, offset, BYTES_MAX, -1, False, False), self._context.wheel)
            if result.error:
                raise KafkaError(result.error)
            records: list[Record] = []
            with suppress(RecordError):  # no schedule has written this batch
                records.extend(read_batches(b"".join(result.chunks), BYTES_MAX))
            state = newest_state(records)
            if state is not None:
                return [state]
        return []
