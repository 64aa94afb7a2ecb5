"""Makes calls to the leaders of partitions and to coordinators, on this node or another."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from broker.io.links import Links
from broker.io.timer_wheel import TimerWheel
from broker.metadata.leaders import NO_LEADER, LeaderTable
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

TIMEOUT_MS = 5_000

Q = TypeVar("Q")
R = TypeVar("R")


class Peers(NamedTuple):
    """Finds and reaches the other nodes."""

    node_id: int
    leaders: LeaderTable
    links: Links

    def leader_of(self, partition_id: GroupId) -> int:
        return self.leaders.leader_of(partition_id)[0]


class PeerCall(Generic[Q, R]):
    """Both serves and calls one method that every node has. The answer is [error code, message, result] in msgpack."""

    def __init__(self, peers: Peers, method: str, question: type[Q], result: type[R], serve: Callable[[Q], Awaitable[R]]) -> None:
        self._peers = peers
        self._method = method
        self._question = question
        self._result = result
        self._serve = serve
        peers.links.serve(method, self._serve_peer)

    async def _serve_peer(self, _sender: int, payload: bytes) -> bytes:
        try:
            return msgspec.msgpack.encode((0, "", await self._serve(msgspec.msgpack.decode(payload, type=self._question))))
        except KafkaError as error:
            return msgspec.msgpack.encode((error.code, error.message, None))

    async def ask(self, node: int, question: Q) -> R:
        """Call the method on a node, which may be this one. Raises KafkaError."""
        if node == self._peers.node_id:
            return await self._serve(question)
        if node == NO_LEADER:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "A partition has no leader; try again.")
        try:
            answer = await self._peers.links.call(node, self._method, msgspec.msgpack.encode(question), TIMEOUT_MS)
        except OSError as error:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"Node {node} does not respond; try again.") from error
        code, message, result = msgspec.msgpack.decode(answer, type=tuple[ErrorCode, str, msgspec.Raw])
        if code:
            raise KafkaError(code, message)
        return msgspec.msgpack.decode(result, type=self._result)


def called_back(start: Callable[[Callable[[Any], None]], None], timeouts: TimerWheel | None = None) -> asyncio.Future[Any]:
    """Call `start(done)` now. The future gets what is passed to `done`; it raises that if it is a KafkaError."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def done(result: Any) -> None:
        if future.done():
            return
        if isinstance(result, KafkaError):
            future.set_exception(result)
        else:
            future.set_result(result)

    start(done)
    if timeouts is not None:
        expire = partial(done, KafkaError(ErrorCode.REQUEST_TIMED_OUT))
        slot = timeouts.add(TIMEOUT_MS, expire)
        future.add_done_callback(lambda _: slot.pop(expire, None))
    return future
