"""Responses that grow with what the cluster stores: all partitions, all groups, all producers of a partition.

A generator builds such a response or its bytes, and yields the number of elements before it adds them. A short response is sent at once. A long one
is dropped, waits for other long ones, and is then built again in several turns of the event loop. So only one of them takes memory at a time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from broker.io.steps import TURN, Steps, advance
from broker.network.dispatcher import Dispatcher
from broker.network.request import Request
from broker.serving.codec_thread import CodecThread, encode_and_discard
from broker.serving.turns import RankedLock, turn_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.message import Message

ELEMENT_BYTES = 8
"""Size of a request that takes as much memory, when it is decoded, as one element of a response."""
WAITING_MAX = 5_000

Build = Callable[[], Steps[Message]]


def respond_if_short(request: Request, steps: Steps[Message | bytes]) -> bool:
    response = advance(steps)
    if isinstance(response, bytes):
        request.reply(response)
    elif response is not None:
        request.respond(response)
    return response is not None


class LongResponses:
    """One per node."""

    def __init__(self, dispatcher: Dispatcher, thread: CodecThread) -> None:
        self.thread = thread
        self._dispatcher = dispatcher
        self._building = RankedLock()
        self._waiting = 0

    def send(self, request: Request, build: Build) -> None:
        """Respond with what `build` makes, now or later."""
        if not respond_if_short(request, build()):
            self._dispatcher.start(request, self.send_long(request, build))

    async def send_long(self, request: Request, build: Callable[[], Steps[Message | bytes]]) -> None:
        async with self.alone(request):
            request.reply(await self.encode(request, build()))

    @asynccontextmanager
    async def alone(self, request: Request) -> AsyncIterator[None]:
        """Wait until no other long response is being built; modest connections are first. Raises KafkaError if too many wait."""
        if self._waiting >= WAITING_MAX:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"{self._waiting} other long responses are waiting; try again")
        share = request.connection.administrative
        self._waiting += 1
        try:
            async with self._building.hold(share.turns.start_of(share)):
                yield
        finally:
            self._waiting -= 1

    async def encode(self, request: Request, steps: Steps[Message | bytes]) -> bytes:
        """Build and encode a response, inside `alone`. Empty if the client has disconnected."""
        size = 0
        while not request.connection.closed:
            await turn_of(request)
            size += TURN * ELEMENT_BYTES
            response = advance(steps)
            if isinstance(response, bytes):
                return response
            if response is not None:
                return await self.thread.compute(request, size, encode_and_discard, response, request.api_version)
        return b""
