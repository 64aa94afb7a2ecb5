"""The node's side of the gateway process, which serves the live feed, the console and the schema registry (docs/adr/0081-gateway.md).

The process starts with the first connection, and again with the first one after a crash. Each message between the two is a socket with a description
in JSON: connections of clients go to the process; its questions and Kafka connections come back. Imports no web framework.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import closing, suppress
from typing import Any

import msgspec

from admin_api.handover import Handover
from admin_api.view import GatewayHost
from broker.io import audit, helper
from broker.partition.schemas import Question, Verdict
from broker.refused import Refused
from broker.security.caller import Caller
from broker.serving.summary import summary
from chronik import _processes as processes

log = logging.getLogger("chronik_server")

SEND_S, STOP_S, RETRY_S = 10.0, 2.0, 0.02
VERDICT_S = 25.0
_PUBLIC_FIELDS = ("reason", "mode", "compatibility", "compatibilityLevel")


async def _audit(action: str, result: str, user: str, host: str, details: dict[str, Any]) -> None:
    audit.write(action, result, user, host, **summary(details, lambda field, _: field in _PUBLIC_FIELDS))


class Gateway:
    """Loop thread only. `answers`: questions that this layer answers, by name; all others go to `host()`."""

    def __init__(self, host: Callable[[], GatewayHost]) -> None:
        self.answers: dict[str, Callable[..., Awaitable[Any]]] = {"audit": _audit}
        self._host = host
        self._process: processes.Process | None = None
        self._channel: Handover | None = None
        self._passing = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopped = False

    async def pass_on(self, service: str, connection: socket.socket, details: Mapping[str, Any]) -> None:
        """Give the process a copy of `connection`. `service`: see `gateway.process`. Raises OSError."""
        message = json.dumps({"service": service, "node_id": self._host().node_id, **details}).encode()
        async with self._passing, asyncio.timeout(SEND_S):
            while True:
                channel = self._channel or await self._start()
                if channel.is_congested:
                    await asyncio.sleep(RETRY_S)
                    continue
                try:
                    channel.send(connection, message)
                    return
                except ConnectionError:
                    self._close_channel()

    def judge(self, question: Question, then: Callable[[Verdict], None]) -> None:
        """Let the process check records against their schemas; see `broker.partition.schemas`."""
        self._spawn(self._judge(question, then))

    async def _judge(self, question: Question, then: Callable[[Verdict], None]) -> None:
        try:
            own, other = processes.socket_pair()
            with other:
                reader, writer = await asyncio.open_connection(sock=own)
                with closing(writer):
                    await self.pass_on("validation", other, {})
                    other.close()
                    writer.write(msgspec.msgpack.encode(question))
                    writer.write_eof()
                    verdict = msgspec.msgpack.decode(await asyncio.wait_for(reader.read(), VERDICT_S), type=Verdict)
        except (OSError, RuntimeError, msgspec.DecodeError) as error:  # uvloop raises RuntimeError for a closed transport
            verdict = Verdict(failure=f"the gateway process gave no answer ({error!r})")
        then(verdict)

    def listen(self, service: str, port: socket.socket, details: Mapping[str, Any] | None = None) -> None:
        """Pass on all connections of a listening socket. `stop` closes it."""
        port.setblocking(False)
        self._spawn(self._accept(service, port, details or {}))

    async def _accept(self, service: str, port: socket.socket, details: Mapping[str, Any]) -> None:
        with port:
            while True:
                try:
                    connection, _ = await asyncio.get_running_loop().sock_accept(port)
                    with connection:
                        await self.pass_on(service, connection, details)
                except OSError as error:
                    log.error("a connection to the %s cannot be served: %r", service, error)
                    await asyncio.sleep(1)

    async def stop(self) -> None:
        """Close all connections. Their clients continue on other nodes."""
        async with self._passing:
            self._stopped = True
            for task in self._tasks:
                task.cancel()
            await self._end()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _start(self) -> Handover:
        if self._stopped:
            raise ConnectionError("the node stops")
        await self._end()
        own, other = processes.socket_pair()
        with own, other:
            self._process = await asyncio.to_thread(helper.launch, "gateway", link=other)
            self._channel = Handover(own.dup(), self._process.pid, self._receive, self._report_end)
        return self._channel

    async def _end(self) -> None:
        """The process ends when its channel is closed."""
        self._close_channel()
        process, self._process = self._process, None
        if process is not None:
            await asyncio.to_thread(helper.end, process, STOP_S)

    def _close_channel(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    def _report_end(self) -> None:
        log.error("the gateway process has ended; it starts again with the next request")
        self._close_channel()

    def _receive(self, end: socket.socket, description: bytes) -> None:
        wanted = json.loads(description)
        if "question" in wanted:
            self._spawn(self._answer(end, wanted["node"], wanted["question"]))
        else:
            self._spawn(self._host().connect(end, wanted["node"], msgspec.convert(wanted["caller"], Caller)))

    async def _answer(self, end: socket.socket, node: int, question: str) -> None:
        reader, writer = await asyncio.open_connection(sock=end)
        with closing(writer), suppress(OSError):  # the process no longer waits
            arguments = json.loads(await reader.read())
            try:
                own = self.answers.get(question)
                result = {"answer": await (own(**arguments) if own else self._host().ask(node, question, arguments))}
            except Refused as refused:
                result = {"refused": (refused.code, str(refused), refused.hint)}
            if not writer.is_closing():
                writer.write(msgspec.json.encode(result))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
