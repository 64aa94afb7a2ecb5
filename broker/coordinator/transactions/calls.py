"""Connects the transaction coordinators of this node to other nodes and to the controller.

This is the asyncio side of the package. Calls to other nodes travel with Raft's messages (`raft.calls`); calls to this node are served directly.
A unary call of gRPC remains for older nodes, and for whatever the session cannot take.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

from broker.coordinator.runtime.shard import Shard
from broker.coordinator.transactions.markers import MarkerPartition, MarkerReceiver, SenderParts
from broker.coordinator.transactions.service import ServiceParts, TransactionService
from broker.coordinator.transactions.wire import METHOD_MARKERS, METHOD_VERIFY, Reply
from broker.io.ages import Ages
from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.levels import RELEASE_0_8, is_finalized
from broker.metadata.operations.controller import Controller
from broker.metadata.operations.operations import NewTopic
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock
from raft.calls import TIMEOUT_MS, Calls
from wal.entry import GroupId
from wal.troubles import Troubles

EXISTS_TIMEOUT_MS = 3_000

Result = TypeVar("Result")


class NodeContext(NamedTuple):
    """Services of the node that the coordinators use."""

    node_id: int
    clock: Clock
    wall_time_ms: Callable[[], int]
    settings: Mapping[str, object]
    image: Callable[[], MetadataImage]
    leaders: LeaderTable
    troubles: Troubles | None = None
    ages: Callable[[], Ages] | None = None


class TransactionCalls:
    """One per node. `service` must be started when the node serves, and stopped before the node stops."""

    def __init__(
        self,
        node: NodeContext,
        find: Callable[[GroupId], MarkerPartition | None],
        calls: Calls,
        links: Links,
        controller: Controller,
        tasks: Tasks,
        incarnation: int,
    ) -> None:
        self._node_id = node.node_id
        self._image = node.image
        self._calls = calls
        self._links = links
        self._controller = controller
        self._tasks = tasks
        sender = SenderParts(node.clock, node.leaders, node.image, self.send, self._topic_exists, node.troubles)
        parts = ServiceParts(node.node_id, sender, node.wall_time_ms, node.settings, self._allocate, node.ages)
        self.service = TransactionService(parts, MarkerReceiver(node.clock, find))
        self.service.set_incarnation(incarnation)
        for method in (METHOD_MARKERS, METHOD_VERIFY):
            calls.serve(method, partial(self.service.serve, method))
            links.serve(method, partial(self._serve, method))

    def observe(self, partition: int) -> Shard:
        """Return the observer of a replica of `__transaction_state` that is being opened."""
        return self.service.observe(partition)

    def send(self, node: int, method: str, payload: bytes, reply: Reply) -> None:
        """Implements `broker.coordinator.transactions.wire.Send`."""
        if node == self._node_id:
            self.service.serve(method, node, payload, reply)
            return
        is_on_session = is_finalized(self._image(), RELEASE_0_8) and self._calls.maybe_call(node, method, payload, reply)
        if not is_on_session:
            self._tasks.spawn(_then(partial(self._links.call, node, method, payload, TIMEOUT_MS), reply))

    async def _serve(self, method: str, sender: int, payload: bytes) -> bytes:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.service.serve(method, sender, bytes(payload), lambda answer: _complete(future, answer))
        return await future

    def _topic_exists(self, name: str, done: Callable[[bool | None], None]) -> None:
        self._tasks.spawn(_then(partial(self._check_topic, name), done))

    async def _check_topic(self, name: str) -> bool | None:
        """Ask the controller whether the topic exists. Unlike our image, its committed metadata is never old."""
        result = (await self._controller.create_topics([NewTopic(name, 1, 1)], EXISTS_TIMEOUT_MS, True))[0]
        return {ErrorCode.TOPIC_ALREADY_EXISTS: True, ErrorCode.NONE: False}.get(result.error)

    def _allocate(self, done: Callable[[int | None], None]) -> None:
        self._tasks.spawn(_then(self._controller.allocate_producer_id, done))


async def _then(call: Callable[[], Awaitable[Result]], done: Callable[[Result | None], None]) -> None:
    """Pass the result to `done`, or None after any error. The caller would otherwise wait for ever."""
    try:
        result = await call()
    except Exception as error:
        done(None)
        if not isinstance(error, OSError | KafkaError):
            raise
    else:
        done(result)


def _complete(future: asyncio.Future[bytes], answer: bytes) -> None:
    if not future.done():
        future.set_result(answer)
