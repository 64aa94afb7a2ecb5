"""Replication status of the members of `__meta`, for DescribeQuorum. Only the leader knows it; other nodes ask the leader."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from broker.io.clock import wall_time_ms
from broker.io.links import Links
from broker.metadata.image import MetadataImage
from broker.serving.broker import QuorumMember, QuorumStatus
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock, ReplicaStatus
from raft.core.core import Role
from raft.core.replica_id import node_of
from raft.group import RaftGroup

METHOD_QUORUM = "meta.quorum"
CALL_TIMEOUT_MS = 3_000
_decoder = msgspec.msgpack.Decoder(QuorumStatus)


class Quorum:
    __slots__ = ("_clock", "_group", "_image", "_links")

    def __init__(self, group: RaftGroup, image: Callable[[], MetadataImage], links: Links, clock: Clock) -> None:
        self._group = group
        self._image = image
        self._links = links
        self._clock = clock
        links.serve(METHOD_QUORUM, self._serve)

    async def describe(self) -> QuorumStatus:
        """Status from the leader. Raises KafkaError if there is no leader or it does not respond."""
        leader = self._group.leader
        if leader == node_of(self._group.core.replica):
            return self._own()
        if leader == -1:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "No leader of the metadata is known; a majority of its voters must be running.")
        try:
            return _decoder.decode(await self._links.call(leader, METHOD_QUORUM, b"", CALL_TIMEOUT_MS))
        except (OSError, msgspec.MsgspecError) as error:
            text = f"Broker {leader}, the leader of the metadata, did not respond; try again."
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, text) from error

    async def _serve(self, _sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_QUORUM. An empty response means that this node is not the leader."""
        try:
            return msgspec.msgpack.encode(self._own())
        except KafkaError:
            return b""

    def _own(self) -> QuorumStatus:
        group = self._group
        if group.core.role != Role.LEADER:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "The leader of the metadata is changing; try again.")
        offset_ms, brokers = wall_time_ms() - self._clock.now_ms(), self._image().brokers

        def member(status: ReplicaStatus) -> QuorumMember:
            def wall(at_ms: int) -> int:
                return at_ms + offset_ms if at_ms >= 0 else -1

            broker = brokers.get(status.node)
            directory = broker.directory_id if broker is not None else ""
            return QuorumMember(status.node, directory, status.match_index + 1, wall(status.contact_ms), wall(status.at_end_ms))

        replicas = group.replicas()
        voters = tuple(member(status) for status in replicas if status.voter)
        learners = tuple(member(status) for status in replicas if not status.voter)
        return QuorumStatus(node_of(group.core.leader), group.term, group.commit_index + 1, voters, learners)
