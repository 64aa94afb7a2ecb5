"""Lets many share sessions use one connection to their leader (docs/adr/0137). All of it runs on the thread of a `ShareLoop`.

The leader must agree to respond in any order, or one waiting fetch would hold up all responses. Otherwise each session gets its own connection.

The fetch of an idle session waits for long, so it cannot reveal a silent leader. One probe does that for all sessions of a connection.
"""

from __future__ import annotations

import selectors
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

from chronik._clock import monotonic
from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.wakeup import Wakeup
from chronik._kafka.client.errors import ClientError, NetworkError
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol.message import Message

VERSION = 2
"""ShareFetch and ShareAcknowledge can renew locks from this version on."""
CHANNELS_MAX = 250
"""One connection has at most so many. A broker stops reading it at 1,000 open requests, and goes on at 500: waiting fetches must be fewer."""
PROBE_S = 0.6
"""A connection that waits for responses sends a probe when it has had none for so long."""
DOUBT_S = 1.5
"""Without a response for so long, the members look for another leader."""


class Channel:
    """A channel is one session's part of a connection. It calls `wake` when it becomes ready, gets a response, falls silent or fails."""

    def __init__(self, connection: SharedConnection, wake: Callable[[], None]) -> None:
        self.wake = wake
        self.responses: deque[tuple[int, Message]] = deque()
        """Each comes with the number that `send` has returned."""
        self.error: Exception | None = None
        """The connection has ended with it."""
        self.connection = connection
        connection.channels.append(self)

    @property
    def is_ready(self) -> bool:
        return self.connection.is_ready

    def send(self, request: Message, response: type[Message]) -> int:
        """Raises what `Connection` raises."""
        return self.connection.send(self, request, response)

    def close(self) -> None:
        self.connection.channels.remove(self)
        if not self.connection.channels:
            self.connection.close()


class SharedConnection:
    """Carries the channels to one leader. It opens in the background, and lasts until it fails or has no channel left."""

    def __init__(self, node: int, background: BackgroundClient, selector: selectors.BaseSelector) -> None:
        self.node = node
        self.channels: list[Channel] = []
        self.connection: Connection | None = None
        self.is_closed = False
        self.room = CHANNELS_MAX
        self.background = background
        self._selector = selector
        self._expected: dict[int, type[Message]] = {}
        self._senders: dict[int, Channel | None] = {}
        """A probe has no sender."""
        self._heard_s = monotonic()
        """The last response has come at this time, or the wait for one has begun."""
        self._probed_s = inf
        """It has sent a probe at this time, and has had no response of any kind since."""
        self.is_silent = False
        """It has had no response for `DOUBT_S`, in spite of a probe."""
        background.start(partial(_connect, node), self._connected, self.fail)

    @property
    def is_ready(self) -> bool:
        """A login can be renewed only when all responses have arrived, so further requests wait for that."""
        return self.connection is not None and not (self._expected and self.connection.renews_login)

    @property
    def idle_wait_s_max(self) -> float:
        """A fetch may wait so long without holding up a probe or the renewal of the login."""
        if self.connection is None or self.connection.keeps_order:
            return 0.0
        return max(self.connection.renews_login_at_s - monotonic(), 0.0)

    def silence_s(self, now_s: float) -> float:
        """Return for how long a leader that was probed has sent nothing."""
        return max(now_s - self._probed_s + PROBE_S, 0.0)

    def watch(self, now_s: float) -> float:
        """Send a probe if one is due, and wake the channels if it gets no response. Returns when to call it again."""
        if self.connection is None or self.connection.keeps_order or not self._expected or self.is_silent:
            return inf
        if self._probed_s == inf:
            if now_s < self._heard_s + PROBE_S:
                return self._heard_s + PROBE_S
            self._probe(now_s)
        doubt_at_s = self._probed_s + DOUBT_S - PROBE_S
        if now_s >= doubt_at_s:
            self.is_silent = True
            self._wake_all()
        return doubt_at_s

    def _probe(self, now_s: float) -> None:
        """While the login waits for its renewal, the fetches are about to end, and their responses serve as well."""
        self._probed_s = now_s
        if self.is_ready:
            with suppress(ClientError, OSError):  # the channels have got it
                self.send(None, ApiVersionsRequest(), ApiVersionsResponse)

    def _connected(self, connection: Connection) -> None:
        self.connection = connection
        if connection.keeps_order:
            self.room = 1
        self._selector.register(connection, selectors.EVENT_READ, self.receive)
        self._wake_all()

    def send(self, channel: Channel | None, request: Message, response: type[Message]) -> int:
        if self.connection is None:
            raise NetworkError(f"there is no connection to node {self.node}")
        try:
            number = self.connection.start(request, VERSION)
        except Exception as error:
            self.fail(error)
            raise
        if not self._expected:
            self._heard_s = monotonic()
        self._expected[number] = response
        self._senders[number] = channel
        return number

    def receive(self) -> None:
        """Call it when the connection is readable."""
        while self.connection is not None:
            try:
                number, response = self.connection.finish_any(self._expected, VERSION)
            except (ClientError, OSError) as error:
                self.fail(error)
                return
            del self._expected[number]
            self._heard_s = monotonic()
            self._probed_s = inf
            self.is_silent = False
            channel = self._senders.pop(number)
            if channel is not None:
                channel.responses.append((number, response))
                channel.wake()
            if not self._expected and self.connection.renews_login:
                self._wake_all()
            if not self.connection.has_decrypted_bytes:
                return

    def fail(self, error: Exception) -> None:
        self.close()
        for channel in self.channels:
            channel.error = error
        self._wake_all()

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        if self.connection is not None:
            self._selector.unregister(self.connection)
            self.connection = None
        self.background.close()

    def _wake_all(self) -> None:
        for channel in self.channels:
            channel.wake()


def _connect(node: int, client: Client) -> Connection:
    connection = client.broker(node)
    connection.allow_any_order()
    return connection


class Channels:
    """Holds one loop's connections to all leaders. The loop calls the data of each readable key of `selector`, and `step` after a wakeup."""

    def __init__(self, pattern: Client, selector: selectors.BaseSelector, wakeup: Wakeup) -> None:
        self._pattern = pattern
        self._selector = selector
        self._wakeup = wakeup
        self._connections: list[SharedConnection] = []

    def open(self, node: int, wake: Callable[[], None]) -> Channel:
        usable = (one for one in self._connections if one.node == node and not one.is_closed and len(one.channels) < one.room)
        return Channel(next(usable, None) or self._add(node), wake)

    def _add(self, node: int) -> SharedConnection:
        connection = SharedConnection(node, BackgroundClient(self._pattern.another(), self._wakeup), self._selector)
        self._connections = [*(one for one in self._connections if not one.is_closed), connection]
        return connection

    def step(self) -> None:
        for connection in self._connections:
            connection.background.collect()
            while len(connection.channels) > connection.room:  # its leader has turned out to keep the order
                channel = connection.channels.pop()
                channel.connection = self._add(connection.node)
                channel.connection.channels.append(channel)

    def watch(self, now_s: float) -> float:
        """Probe the leaders. Returns when to call it again."""
        return min([one.watch(now_s) for one in self._connections], default=inf)

    def descriptors(self) -> list[int]:
        """Return those of the connections whose end gives the locks back."""
        return [one.connection.fileno() for one in self._connections if one.connection is not None]

    def close(self) -> None:
        for connection in self._connections:
            connection.close()
