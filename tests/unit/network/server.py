"""A Kafka listener with a few handlers that the test controls."""

from __future__ import annotations

import itertools

from broker.network.dispatcher import Dispatcher
from broker.network.limits import ConnectionLimits
from broker.network.listener import KafkaListener
from broker.network.pressure import Pressure
from broker.network.request import NEVER_FLEXIBLE, Request, Route
from broker.network.stats import NetworkStats
from tests.support.clock import ManualClock
from tests.unit.handlers.fakes import Client

PRODUCE, FETCH, METADATA = 0, 1, 3


class Server:
    """Produce and Fetch keep their requests for the test to respond to (Produce is pipelined); Metadata responds with the request's body."""

    def __init__(self, limits: ConnectionLimits | None = None, max_connections: int = 1_000) -> None:
        self.clock = ManualClock()
        self.stats = NetworkStats()
        self.pressure = Pressure()
        self.dispatcher = Dispatcher(self.stats, itertools.count(step=1000).__next__)  # no request takes long
        self.requests: list[Request] = []
        self.bodies: list[bytes] = []
        self.kinds: list[type] = []
        self.dispatcher.register(
            [
                Route(PRODUCE, "Produce", (0, 3), NEVER_FLEXIBLE, self.take, pipelined=True, administrative=False, request_bytes_max=2**31 - 1),
                Route(FETCH, "Fetch", (0, 3), NEVER_FLEXIBLE, self.take, administrative=False),
                Route(METADATA, "Metadata", (0, 3), NEVER_FLEXIBLE, self.echo),
            ]
        )
        self.listener = KafkaListener(self.dispatcher, self.clock, self.stats, self.pressure, limits, max_connections)
        self.listener.administrative_turns.rest_factor = 0  # the clock stands still

    def take(self, request: Request) -> None:
        self.requests.append(request)
        self.bodies.append(bytes(request.buffer[request.position :]))
        self.kinds.append(type(request.buffer))

    def echo(self, request: Request) -> None:
        request.reply(bytes(request.buffer[request.position :]))

    def client(self) -> Client:
        return Client(self.listener, self.clock)
