"""ClusterService: calls between nodes that are not part of Raft, such as joining and requests to the controller or a coordinator.

Owns the channels and the request format; payloads are opaque. Calls are not retried here, because only the caller knows whether that is safe.
Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary

import grpc

from chronik._base.correlation import correlated, current_id, usable_id
from raft.core.cluster_id import is_recovery_of, shown_id
from raft.transport.channels import open_channel
from raft.transport.login import ChannelLogin
from raft.transport.options import (
    BUSY_CODE,
    CALL_METHOD,
    FAILED_CODE,
    OUTDATED_CODE,
    REFUSED_CODE,
    TOO_LARGE_CODE,
    UNKNOWN_METHOD_CODE,
    WRONG_CLUSTER_CODE,
    NetworkConfig,
    RemoteError,
    UnreachableError,
    same_bytes,
)
from raft.transport.protobuf import cluster_classes, parse
from raft.transport.registry import Registry, outdated_text
from raft.transport.tls import Pem

logger = logging.getLogger("chronik_cluster")

Method = Callable[[int, bytes], Awaitable[bytes]]

CHANNELS_MAX = 128
RUNNING_MAX = 1024
"""Limit of calls that run at the same time. Further calls are refused with BUSY_CODE."""


class CallServer:
    """The methods that other nodes can call. An exception other than RemoteError is logged; the caller gets FAILED_CODE without details."""

    __slots__ = ("_methods", "_registry", "_running")

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._methods: dict[str, tuple[Method, bool]] = {}
        self._running = 0

    def serve(self, method: str, handler: Method, open_to_joiners: bool) -> None:
        if method in self._methods:
            raise ValueError(f"the method {method!r} is served already")
        self._methods[method] = (handler, open_to_joiners)

    async def execute(self, method: str, sender: int, cluster_id: bytes, payload: bytes) -> bytes:
        """Run one call. Raises RemoteError if it is refused."""
        known = self._methods.get(method)
        if known is None:
            raise RemoteError(UNKNOWN_METHOD_CODE, f"node {self._registry.identity.node} serves no method {method!r}")
        handler, open_to_joiners = known
        ours = self._registry.identity.cluster_id
        if self._registry.is_outdated(cluster_id):
            raise RemoteError(OUTDATED_CODE, outdated_text(sender))
        if is_recovery_of(cluster_id, ours):  # no reason for the caller to doubt its own cluster
            raise RemoteError(FAILED_CODE, f"node {self._registry.identity.node} has data from before the cluster was recovered")
        if not (cluster_id == ours if cluster_id and ours else open_to_joiners):
            own, other = (shown_id(one.hex()) or "none" for one in (ours, cluster_id))
            raise RemoteError(WRONG_CLUSTER_CODE, f"node {self._registry.identity.node} belongs to cluster {own}, the caller to {other}")
        if sender in self._registry.removed:
            raise RemoteError(WRONG_CLUSTER_CODE, f"node {sender} was removed from the cluster")
        if self._running >= RUNNING_MAX:
            raise RemoteError(BUSY_CODE, f"node {self._registry.identity.node} is busy with {RUNNING_MAX} calls; retry later")
        self._running += 1
        try:
            return await handler(sender, payload)
        finally:
            self._running -= 1

    async def call(self, data: bytes, context: Any) -> bytes:
        """The grpc method."""
        classes = await cluster_classes()
        try:
            request = parse(classes.CallRequest, data)
        except ValueError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            return b""
        with correlated(usable_id(request.correlation_id)):
            return await self._answer(classes, request)

    async def _answer(self, classes: Any, request: Any) -> bytes:
        if current_id():  # not the periodic calls
            logger.debug("Node %d calls %s", request.sender, request.method)
        identity = self._registry.identity
        answer = classes.CallResponse(node_id=identity.node, cluster_id=identity.cluster_id)
        try:
            answer.payload = await self.execute(request.method, request.sender, request.cluster_id, request.payload)
        except RemoteError as error:
            answer.error_code, answer.error = error.code, error.text
        except Exception:
            logger.exception("the call %s of node %d failed", request.method, request.sender)
            answer.error_code, answer.error = FAILED_CODE, f"{request.method} failed on node {identity.node}; see its log"
        return bytes(answer.SerializeToString())


@dataclass(eq=False, slots=True)
class _Open:
    """A channel. It reconnects with the certificates that it was opened with, `pem`."""

    channel: grpc.aio.Channel
    login: ChannelLogin
    pem: Pem | None
    sessions_before: int  # the count in `Registry.sessions_opened` when the channel was opened
    calls: int = 0  # that run


class CallClient:
    """One channel per address, opened at the first call. Above CHANNELS_MAX the least recently used one is retired.

    So is one that is older than the control session to its node. After a cut or a restart, it may wait for seconds in the timers of TCP or grpcio,
    although the node counts as reachable again. A retired channel gets no new calls, and is closed when its last one ends.
    """

    __slots__ = ("_channels", "_config", "_registry", "_retired", "_turns")

    def __init__(self, registry: Registry, config: NetworkConfig) -> None:
        self._registry = registry
        self._config = config
        self._channels: OrderedDict[str, _Open] = OrderedDict()
        self._retired: set[_Open] = set()
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # by address, while a channel is opened

    async def call(self, address: str, method: str, payload: bytes, timeout_ms: int) -> bytes:
        """Return the payload of the response. Raises RemoteError for an error response, UnreachableError if there is none."""
        classes = await cluster_classes()
        identity = self._registry.identity
        request = classes.CallRequest(
            method=method,
            sender=identity.node,
            cluster_id=identity.cluster_id,
            incarnation=identity.incarnation,
            correlation_id=current_id(),
            payload=payload,
        ).SerializeToString()
        opened = await self._channel(address)
        channel, login = opened.channel, opened.login
        call = channel.unary_unary(CALL_METHOD, request_serializer=same_bytes, response_deserializer=same_bytes)
        opened.calls += 1
        try:
            data = await (call(request, timeout=timeout_ms / 1000) if self._config.login is None else _logged_in(call, request, login, timeout_ms))
        except TimeoutError:
            raise UnreachableError(f"{address} did not respond to {method} within {timeout_ms} ms", unknown=True) from None
        except grpc.aio.AioRpcError as error:
            self._registry.failures[address] = f"{error.code().name}: {error.details()}"
            if error.code() is grpc.StatusCode.UNAVAILABLE and self._channels.get(address) is opened and self._is_outdated(opened):
                self._retire(address)
            raise _translated(error, address, method, timeout_ms) from None
        finally:
            opened.calls -= 1
            await self._close_unused()
        self._registry.failures.pop(address, None)
        try:
            answer = parse(classes.CallResponse, data)
        except ValueError as error:
            raise UnreachableError(f"{address} sent an invalid response to {method}: {error}", unknown=True) from None
        if answer.error_code == OUTDATED_CODE:
            self._registry.stop_outdated(answer.error)
        if answer.error_code:
            raise RemoteError(answer.error_code, answer.error)
        return bytes(answer.payload)

    async def close(self) -> None:
        channels = [*self._channels.values(), *self._retired]
        self._channels.clear()
        self._retired.clear()
        await asyncio.gather(*(opened.channel.close(None) for opened in channels))

    def _is_outdated(self, opened: _Open) -> bool:
        """Whether our certificates are renewed, or the other node may return with another name in its own."""
        return self._config.name_in_certificate is not None or opened.pem != self._pem()

    def _pem(self) -> Pem | None:
        return self._config.channel_pem() if self._config.channel_pem is not None else None

    async def _channel(self, address: str) -> _Open:
        found = self._current(address)
        if found is not None:
            return found
        # Opening may need a connection of its own, so a burst of calls opens only one channel.
        turn = self._turns.setdefault(address, asyncio.Lock())
        try:
            async with asyncio.timeout(self._config.connect_timeout_ms / 1000), turn:
                return self._current(address) or await self._open(address)
        except TimeoutError:
            raise UnreachableError(f"no connection to {address} within {self._config.connect_timeout_ms} ms", unknown=False) from None

    def _current(self, address: str) -> _Open | None:
        found = self._channels.get(address)
        if found is None or found.sessions_before != self._registry.sessions_opened[address]:
            return None
        self._channels.move_to_end(address)
        return found

    async def _open(self, address: str) -> _Open:
        self._retire(address)
        sessions = self._registry.sessions_opened[address]
        pem = self._pem()
        channel = await open_channel(address, self._config)
        opened = self._channels[address] = _Open(channel, ChannelLogin(channel, self._config), pem, sessions)
        if len(self._channels) > CHANNELS_MAX:
            self._retire(next(iter(self._channels)))
        return opened

    def _retire(self, address: str) -> None:
        if address in self._channels:
            self._retired.add(self._channels.pop(address))

    async def _close_unused(self) -> None:
        unused = {opened for opened in self._retired if not opened.calls}
        self._retired -= unused
        for opened in unused:
            await opened.channel.close(None)


async def _logged_in(call: Any, request: bytes, login: ChannelLogin, timeout_ms: int) -> Any:
    """A node that has restarted refuses the proof for its earlier challenge. Such a call was not executed, so it can be repeated."""
    async with asyncio.timeout(timeout_ms / 1000):
        proof = await login.metadata(CALL_METHOD)
        try:
            return await call(request, metadata=proof)
        except grpc.aio.AioRpcError as error:
            login.forget()
            if error.code() is not grpc.StatusCode.UNAUTHENTICATED:
                raise
        return await call(request, metadata=await login.metadata(CALL_METHOD))


def _translated(error: grpc.aio.AioRpcError, address: str, method: str, timeout_ms: int) -> RemoteError | UnreachableError:
    code, details = error.code(), error.details() or ""
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return UnreachableError(f"{address} did not respond to {method} within {timeout_ms} ms", unknown=True)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
        return RemoteError(TOO_LARGE_CODE, f"{method} at {address}: {details}")
    if code is grpc.StatusCode.UNAUTHENTICATED:
        return RemoteError(REFUSED_CODE, f"no login at {address}: {details}")
    # The call was certainly not executed only if there was no connection.
    return UnreachableError(f"{address} is unreachable for {method}: {details}", unknown="failed to connect" not in details.lower())
