"""Unary methods of the gRPC service RaftService: status, ReadIndex, leadership transfer, single messages, joining."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import NODE_ID_MAX, removed_broker_text, wiped_directory_text
from broker.metadata.replication.membership import MetaMembers
from raft.core.core import Role
from raft.core.message import Message
from raft.core.replica_id import NO_NODE, node_of
from raft.driver import Driver
from raft.group import RaftGroup
from raft.transport.options import FAILED_CODE, RemoteError
from raft.transport.services import GroupStatus, JoinRequest, JoinResponse
from wal.entry import META_GROUP, GroupId

READ_INDEX_TIMEOUT_S = 5.0
STEP_TIMEOUT_S = 5.0


_T = TypeVar("_T")


def _setter(future: asyncio.Future[_T]) -> Callable[[_T], None]:
    """Returns a callback that completes `future`, unless it is done or cancelled."""

    def done(result: _T) -> None:
        if not future.done():
            future.set_result(result)

    return done


class Inspector:
    """Implements `raft.transport.services.RaftInspector`."""

    __slots__ = ("_driver", "_machine", "_members")

    def __init__(self, driver: Driver, machine: MetadataMachine, members: MetaMembers) -> None:
        self._driver = driver
        self._machine = machine
        self._members = members

    def _group(self, group: GroupId) -> RaftGroup:
        found = self._driver.groups.get(group)
        if found is None:
            raise RemoteError(FAILED_CODE, f"node {self._driver.identity.node} has no replica of this group")
        return found

    def status(self, group: GroupId) -> GroupStatus | None:
        found = self._driver.groups.get(group)
        if found is None:
            return None
        core = found.core
        role = core.role.name.lower() if core.role != Role.FOLLOWER or found.is_voter() else "learner"
        return GroupStatus(core.term, found.leader, core.commit_index, role, found.log.last_index, found.applied_index)

    async def read_index(self, group: GroupId) -> int:
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._group(group).read_index(_setter(future))
        try:
            return await asyncio.wait_for(future, READ_INDEX_TIMEOUT_S)
        except TimeoutError:
            return -1

    def transfer(self, group: GroupId, target: int) -> str:
        found = self._group(group)
        if found.core.role != Role.LEADER:
            return f"not leader, leader is node {found.leader}"
        replicas = [r for r in found.core.membership.voters if r != found.core.replica]
        if target != NO_NODE:
            replicas = [r for r in replicas if node_of(r) == target]
        if not replicas:
            return f"node {target} is not another voter of this group"
        best = max(replicas, key=lambda r: found.core.progress[r].match_index)
        return found.transfer(best)

    async def step_unary(self, group: GroupId, message: Message) -> Message:
        found = self._group(group)
        if found.log.quarantined:
            raise RemoteError(FAILED_CODE, f"the replica of this node is quarantined: {found.log.quarantined}")
        if message.receiver != found.core.replica:
            raise RemoteError(FAILED_CODE, f"the message is for replica {message.receiver}, this is {found.core.replica}")
        future: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        forget = self._driver.ask(found, message, _setter(future))
        try:
            return await asyncio.wait_for(future, STEP_TIMEOUT_S)
        except TimeoutError:
            raise RemoteError(FAILED_CODE, "no response to the message; those of an old term or of an unknown replica are ignored") from None
        finally:
            forget()

    async def join(self, request: JoinRequest) -> JoinResponse:
        """Check whether a node may join the cluster. The leader of `__meta` decides; other nodes return its address.

        A node without a cluster id has an empty data directory. It is accepted if its node id is free; the request changes nothing, because the node
        registers itself later. A node with the id of this cluster is a returning member. If its address is the registered one, it becomes a learner
        of `__meta`, unless it is a member already.
        """
        image, leader = self._machine.image, self._machine.leader_node
        broker = image.brokers.get(leader)
        cluster_id, address = bytes.fromhex(image.cluster_id or ""), broker.raft_address if broker is not None else ""

        def refused(why: str) -> JoinResponse:
            return JoinResponse(False, cluster_id, leader, address, why)

        if not 0 <= request.node_id <= NODE_ID_MAX:
            return refused(f"node id {request.node_id} is not in 0…{NODE_ID_MAX}")
        if not self._machine.serving:
            return refused(f"not leader, leader is node {leader}" if leader != NO_NODE else "not leader, leader is unknown; try again later")
        known = image.brokers.get(request.node_id)
        if not request.cluster_id:
            return JoinResponse(True, cluster_id, leader, address, "") if known is None else refused(wiped_directory_text(request.node_id, known))
        if known is None:
            return refused(
                removed_broker_text(request.node_id)
                if request.node_id in image.generations
                else f"node {request.node_id} is not registered; start it with a node of this cluster in its seed_nodes"
            )
        if request.address and request.address != known.raft_address:
            return refused(
                f"node {request.node_id} is registered at {known.raft_address}, not at {request.address}; start it there to change its address"
            )
        replica = image.replica_id(request.node_id, META_GROUP)
        if replica is None or not await self._members.add_learner(replica):
            return refused("the membership change is not committed yet; try again")
        return JoinResponse(True, cluster_id, leader, address, "")
