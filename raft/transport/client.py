"""Opens sessions: one per peer and lane, each on its own TCP connection. Reconnects when a session is lost.

Each attempt starts with a plain TCP connection. It shows at once whether the port is closed (the process has ended) or does not respond. A grpc
channel is created only if the port is open, so that grpc's own reconnect timers never delay us. A session runs on the event loop, unless the
settings say otherwise or only grpcio can connect. Loop thread only.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Any

import grpc

from chronik._base.address import split_address
from raft.api import Lane
from raft.transport.channels import open_channel
from raft.transport.compression import Compressor
from raft.transport.headers import failure
from raft.transport.login import ChannelLogin
from raft.transport.loop_calls import LoopCalls, NotGreetedError
from raft.transport.options import (
    EXCHANGE_METHOD,
    KEY_CLUSTER,
    KEY_COMPRESSION,
    KEY_INCARNATION,
    KEY_LANE,
    KEY_SENDER,
    KEY_TARGET,
    LOGIN_METHOD,
    OUTDATED_STATUS,
    ZSTD,
    NetworkConfig,
    UnreachableError,
)
from raft.transport.refusals import is_closed_at_once
from raft.transport.registry import Registry
from raft.transport.session import Session
from raft.transport.stream import Stream

logger = logging.getLogger("chronik_raft")

_PROBE_TIMEOUT_MS = 300  # limit for detecting that the process of a lost session has ended
_PROBES_AFTER_MS = (0, 15, 45)  # an ending process may close its connections shortly before its port
_STABLE_MS = 1000  # a shorter session does not reset the back-off
_LOOP_AGAIN_MS = 1000  # while a session runs on grpcio, the event loop tries again after this time, then ever less often
_LOOP_AGAIN_MS_MAX = 60_000
_NOT_CONNECTED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNAUTHENTICATED)  # the second: the certificate lacks the host
_ONLY_GRPCIO = (
    "replication to node %d takes more CPU time, because only grpcio can connect to it (%s); "
    'check the certificates of both nodes with `openssl verify -auth_level 2`, or set cluster.network.stream = "grpcio"'
)


async def probe(address: str, timeout_ms: int) -> str:
    """Try a TCP connection. Returns "" if accepted, "refused" if the port is closed, otherwise the error."""
    try:
        host, port = split_address(address)
        async with asyncio.timeout(timeout_ms / 1000):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    except TimeoutError:
        return f"no answer within {timeout_ms} ms"
    except OSError as error:
        return "refused" if _is_refusal(error) else f"{type(error).__name__}: {error}"
    except ValueError as error:  # the address comes from another node or from the settings, so this is no error of ours
        return str(error)
    transport.abort()
    return ""


def _is_refusal(error: OSError) -> bool:
    """Whether the port is closed. asyncio reports the errors of several addresses of one host name as one text."""
    text, mark = str(error), f"[Errno {errno.ECONNREFUSED}]"
    return error.errno == errno.ECONNREFUSED or (mark in text and text.count(mark) == text.count("[Errno "))


async def _beside(background: Coroutine[Any, Any, None], work: Awaitable[str]) -> str:
    """The result of `work`. `background` runs at most as long."""
    task = asyncio.create_task(background)
    try:
        return await work
    finally:
        task.cancel()


class PeerLink:
    """Our connection to one peer on one lane. Its only task is `run`: connect, serve, report the loss, wait, reconnect."""

    __slots__ = ("_address", "_attempt", "_complaint", "_compresses", "_config", "_lane", "_loop_calls", "_peer", "_registry", "_rng")

    def __init__(self, registry: Registry, config: NetworkConfig, loop_calls: LoopCalls, rng: Random, peer: int, lane: Lane, address: str) -> None:
        self._registry = registry
        self._config = config
        self._loop_calls = loop_calls
        self._rng = rng
        self._peer = peer
        self._lane = lane
        self._address = address
        self._compresses = config.compresses and lane is Lane.DATA
        self._attempt = 0
        self._complaint = ""

    async def run(self) -> None:
        """Keep a session open until cancelled. Raises only errors that neither the peer nor the network has caused."""
        loop = asyncio.get_running_loop()
        while True:
            trouble = await probe(self._address, self._config.connect_timeout_ms)
            if not trouble:
                opened_s = loop.time()
                trouble = await self._dial()
                if not trouble and loop.time() - opened_s >= _STABLE_MS / 1000:
                    self._attempt = 0
                    continue
            if trouble:
                self._complain(trouble)
            await asyncio.sleep(self._delay_ms() / 1000)

    def _delay_ms(self) -> float:
        """Back-off: 50 ms, doubled with each attempt up to 1 s, and reduced at random by up to half."""
        attempt = self._attempt
        self._attempt += 1
        longest = min(self._config.backoff_max_ms, self._config.backoff_min_ms << min(attempt, 10))
        return longest * (0.5 + 0.5 * self._rng.random())

    def _complain(self, trouble: str) -> None:
        """Log that the peer is unreachable, once per reason and not per attempt."""
        text = "ConnectionRefused" if trouble == "refused" else trouble
        if self._lane == Lane.CONTROL:
            self._registry.failures[self._address] = text
        if text != self._complaint:
            self._complaint = text
            if self._lane == Lane.CONTROL:  # the other lane has the same problem
                logger.info("node %d at %s unreachable: %s; retrying", self._peer, self._address, text)

    async def _dial(self) -> str:
        """Open a session and serve it until it ends. Returns "", or why it could not be opened."""
        try:
            await (self._dial_on_loop() if self._config.stream_on_loop else self._dial_with_grpcio())
        except UnreachableError as error:
            return str(error)
        except grpc.aio.AioRpcError as error:
            if error.code() is OUTDATED_STATUS:
                self._registry.stop_outdated(error.details() or "")
            trouble = f"{error.code().name}: {error.details()}"
            if is_closed_at_once(trouble):
                await self._maybe_show_certificate()
            return trouble
        return ""

    async def _maybe_show_certificate(self) -> None:
        """Connect on the event loop, so that the peer logs why it refuses our certificate. Its grpcio does not say."""
        if self._config.channel_pem is not None and self._config.stream_on_loop and self._lane is Lane.CONTROL:
            with suppress(NotGreetedError, UnreachableError):
                async with self._in_time():
                    await self._loop_calls.greet(self._address)

    async def _dial_on_loop(self) -> None:
        """If the connection fails, grpcio says why. If it has no objection and we fail again, it may accept certificates that OpenSSL refuses."""
        try:
            await self._run_on_loop()
            return
        except NotGreetedError:
            await self._check_with_grpcio()
        try:
            await self._run_on_loop()
        except NotGreetedError as error:
            if self._config.channel_pem is None:
                raise UnreachableError(str(error), unknown=False) from None
            await self._dial_with_grpcio()

    async def _run_on_loop(self) -> None:
        metadata = self._metadata()
        if self._config.login is not None:
            async with self._channel() as channel, self._in_time():
                metadata += await ChannelLogin(channel, self._config).metadata(EXCHANGE_METHOD)
        elif self._config.channel_pem is not None:  # OpenSSL accepts some certificates with which no call and no snapshot would pass
            await self._check_with_grpcio()
        async with self._in_time():
            stream, answer = await self._loop_calls.open(self._address, metadata)
        try:
            await self._serve(answer, stream, stream.close)
        finally:
            stream.close()

    async def _check_with_grpcio(self) -> None:
        """Raises AioRpcError if grpcio cannot connect. Anyone may call this method, and any answer of a node will do."""
        async with self._channel() as channel, self._in_time():
            call: Any = channel.unary_unary(LOGIN_METHOD, request_serializer=None, response_deserializer=None)(b"")
            if await call.code() in _NOT_CONNECTED:
                await call

    async def _dial_with_grpcio(self) -> None:
        async with self._channel() as channel:
            exchange: Any = channel.stream_stream(EXCHANGE_METHOD, request_serializer=None, response_deserializer=None)
            async with self._in_time():
                proof = await ChannelLogin(channel, self._config).metadata(EXCHANGE_METHOD)
                call = exchange(metadata=(*self._metadata(), *proof))
                answer = await call.initial_metadata()
                if KEY_INCARNATION not in answer:
                    raise failure(await call.code(), await call.details())
            await self._serve(answer, call, call.cancel)

    async def _return_to_loop(self, session: Session) -> None:
        """End `session`, which runs on grpcio, when the event loop can connect. A refused certificate looks like a dropped connection."""
        delay_ms, has_warned = _LOOP_AGAIN_MS, False
        while True:
            await asyncio.sleep(delay_ms / 1000)
            delay_ms = min(2 * delay_ms, _LOOP_AGAIN_MS_MAX)
            try:
                async with self._in_time():
                    await self._loop_calls.greet(self._address)
            except UnreachableError:
                continue
            except NotGreetedError as error:
                if self._lane is Lane.DATA and not has_warned:
                    logger.warning(_ONLY_GRPCIO, self._peer, error)
                    has_warned = True
            else:
                session.end("the event loop can connect now")
                return

    @asynccontextmanager
    async def _channel(self) -> AsyncIterator[grpc.aio.Channel]:
        channel = await open_channel(self._address, self._config)
        try:
            yield channel
        finally:
            await channel.close(None)

    @asynccontextmanager
    async def _in_time(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self._config.connect_timeout_ms / 1000):
                yield
        except TimeoutError:
            raise UnreachableError(f"no answer within {self._config.connect_timeout_ms} ms", unknown=False) from None

    async def _serve(self, answer: Any, call: Any, close: Callable[[], object]) -> None:
        """Serve a call that the peer has accepted with the metadata `answer`, until it ends."""
        registry = self._registry
        try:
            incarnation = int(str(answer.get(KEY_INCARNATION)))
        except ValueError:
            raise UnreachableError("the answer is not that of a node", unknown=False) from None
        if incarnation < registry.incarnation_of(self._peer):
            raise UnreachableError(f"the port belongs to an older process of the node (incarnation {incarnation})", unknown=False)
        registry.observe(self._peer, incarnation)
        session = Session(self._peer, self._lane, True, incarnation, self._config.queue_bytes(self._lane))
        read, write, receive = call.read, self._writer(call.write, answer), registry.receiver(session)
        if isinstance(call, Stream):
            read = partial(session.forward, call, receive)
            session.stream = None if self._compresses else call
        self._complaint = ""
        registry.failures.pop(self._address, None)
        if self._lane is Lane.CONTROL:
            registry.sessions_opened[self._address] += 1
        reason, refused = "the connection is closed, because the peer was removed or has a new address", False
        is_fallback = self._config.stream_on_loop and not isinstance(call, Stream)
        try:
            registry.opened(session)
            running = session.run(read, write, receive)
            reason = await (_beside(self._return_to_loop(session), running) if is_fallback else running)
            registry.closed(session)
            close()
            refused = await self._refuses_now()
        finally:
            registry.lost(session, reason, refused)

    def _writer(self, write: Callable[[bytes], Awaitable[None]], answer: Any) -> Callable[[bytes], Awaitable[None]]:
        """Compress only if the peer has agreed to it in its initial metadata, `answer`."""
        if not self._compresses:
            return write
        if answer.get(KEY_COMPRESSION) != ZSTD:
            logger.warning("entries for node %d are not compressed, because it runs a release before 0.4.0; upgrade it", self._peer)
            return write
        return Compressor(write, self._registry.count_saved).write

    async def _refuses_now(self) -> bool:
        """Whether the peer's port is closed, as after its process was killed."""
        for delay_ms in _PROBES_AFTER_MS:
            await asyncio.sleep(delay_ms / 1000)
            trouble = await probe(self._address, _PROBE_TIMEOUT_MS)
            if trouble:
                return trouble == "refused"
        return False

    def _metadata(self) -> tuple[tuple[str, str | bytes], ...]:
        identity = self._registry.identity
        return (
            (KEY_CLUSTER, identity.cluster_id),
            (KEY_SENDER, str(identity.node)),
            (KEY_TARGET, str(self._peer)),
            (KEY_INCARNATION, str(identity.incarnation)),
            (KEY_LANE, str(int(self._lane))),
            *([(KEY_COMPRESSION, ZSTD)] if self._compresses else []),
        )
