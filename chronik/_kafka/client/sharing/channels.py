"""Lets many share sessions use one connection to their leader (docs/adr/0137). All of it runs on the thread of a `ShareLoop`.

The leader must agree to respond in any order, or one waiting fetch would hold up all responses. Otherwise each session gets its own connection.
"""

from __future__ import annotations

import selectors
from collections import deque
from collections.abc import Callable
from functools import partial

from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.wakeup import Wakeup
from chronik._kafka.client.errors import ClientError, NetworkError
from chronik._kafka.protocol.message import Message

VERSION = 2
"""ShareFetch and ShareAcknowledge can renew locks from this version on."""
CHANNELS_MAX = 100
"""One connection has at most so many. A broker stops reading it at 1,000 open requests."""


class Channel:
    """A channel is one session's part of a connection. It calls `wake` when it becomes ready, gets a response or fails."""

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
        self._senders: dict[int, Channel] = {}
        background.start(partial(_connect, node), self._connected, self.fail)

    @property
    def is_ready(self) -> bool:
        """A login can be renewed only when all responses have arrived, so further requests wait for that."""
        return self.connection is not None and not (self._expected and self.connection.renews_login)

    def _connected(self, connection: Connection) -> None:
        self.connection = connection
        if connection.keeps_order:
            self.room = 1
        self._selector.register(connection, selectors.EVENT_READ, self.receive)
        self._wake_all()

    def send(self, channel: Channel, request: Message, response: type[Message]) -> int:
        if self.connection is None:
            raise NetworkError(f"there is no connection to node {self.node}")
        try:
            number = self.connection.start(request, VERSION)
        except Exception as error:
            self.fail(error)
            raise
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
            channel = self._senders.pop(number)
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

    def descriptors(self) -> list[int]:
        """Return those of the connections whose end gives the locks back."""
        return [one.connection.fileno() for one in self._connections if one.connection is not None]

    def close(self) -> None:
        for connection in self._connections:
            connection.close()
