"""TCP connections from simulated clients to the real Kafka connections of whole nodes.

A connection may stall for any time in either direction, but loses and reorders no byte. Requests that are on their way still arrive after
their client has closed the connection or died.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from functools import partial

from broker.network.connection import Connection
from broker.node.apis import SERVED_APIS
from chronik._kafka.protocol.api_keys import APIS
from tests.simulation.invariants import Broken
from tests.simulation.jobs.wire import use_virtual_time
from tests.simulation.scheduler import SECOND_US
from tests.unit.handlers.fakes import decode_answer

SIZE = struct.Struct(">i")


class Direction:
    """One direction of a connection. `stall_us()` returns an additional delay for the next bytes, which all later ones wait for."""

    def __init__(self, scheduler, stall_us):
        self._scheduler = scheduler
        self._stall_us = stall_us
        self._last_arrival_us = 0

    def carry(self, arrive):
        now_us = self._scheduler.now_us
        delay_us = self._scheduler.random.randrange(50, 500) + self._stall_us()
        self._last_arrival_us = max(self._last_arrival_us, now_us + delay_us)
        self._scheduler.at(self._last_arrival_us - now_us, arrive)


class NodeSocket(asyncio.Transport):
    """The node's end of a connection. `send` gets the bytes that the node writes, and b"" when it closes."""

    def __init__(self, process, client_port, send):
        super().__init__({"peername": ("10.0.0.9", client_port), "sockname": ("10.0.0.1", 9092)})
        self._clock = process.clock
        self._send = send
        self._unread = deque()  # frames; b"" is the end
        self._is_paused = False
        self._is_closing = False
        self._connection = Connection(use_virtual_time(process).listener)
        self._clock.run(partial(self._connection.connection_made, self))

    def arrive(self, frame):
        self._unread.append(frame)
        self._clock.call_soon(self._read)

    def _read(self):
        """Pass on all frames that fit into one read. A part of a frame would make the node look at the real clock."""
        while self._unread and not self._is_paused and not self._is_closing:
            if not self._unread[0]:
                self.close()
                return
            buffer = self._connection.get_buffer(-1)
            data = self._unread.popleft()
            while self._unread and 0 < len(self._unread[0]) <= len(buffer) - len(data):
                data += self._unread.popleft()
            buffer[: len(data)] = data
            self._connection.buffer_updated(len(data))

    def pause_reading(self):
        self._is_paused = True

    def resume_reading(self):
        self._is_paused = False
        self._clock.call_soon(self._read)

    def write(self, data):
        if data and not self._is_closing:
            self._send(bytes(data))

    def writelines(self, list_of_data):
        self.write(b"".join(list_of_data))

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        """The responses of this workload fit into the buffers of the network."""

    def is_closing(self):
        return self._is_closing

    def close(self):
        if not self._is_closing:
            self._is_closing = True
            self._send(b"")
            self._clock.call_soon(partial(self._connection.connection_lost, None))

    abort = close


class Link:
    """The client's end of a connection. It is closed when a request has no response after `timeout_s`."""

    def __init__(self, cluster, process, client_id, timeout_s, stall_us):
        self._cluster = cluster
        self._client_id = client_id.encode()
        self._timeout_us = int(timeout_s * SECOND_US)
        self._upward = Direction(cluster.scheduler, stall_us)
        self._downward = Direction(cluster.scheduler, stall_us)
        cluster.counts["connections"] += 1
        self._socket = NodeSocket(process, cluster.counts["connections"], lambda data: self._downward.carry(partial(self._receive, data)))
        self._received = b""
        self._correlation_id = 0
        self._in_flight = deque()
        self.is_closed = False
        self.has_abandoned_requests = False
        process.waiting.append(self.close)

    def send(self, request, version):
        """Return a future for the response, which is None if the connection is closed first."""
        future = self._cluster.clients.loop.create_future()
        self._correlation_id += 1
        header = struct.pack(">hhih", request.api_key, version, self._correlation_id, len(self._client_id)) + self._client_id
        tagged_fields = b"\0" if version >= APIS[request.api_key].first_flexible_version else b""
        frame = header + tagged_fields + bytes(request.encode(version))
        self._upward.carry(partial(self._socket.arrive, SIZE.pack(len(frame)) + frame))
        self._in_flight.append((self._correlation_id, SERVED_APIS[request.api_key].response, version, future))
        self._cluster.counts["five_in_flight"] += len(self._in_flight) == 5
        self._cluster.scheduler.at(self._timeout_us, partial(self._maybe_time_out, future))
        return future

    def _maybe_time_out(self, future):
        if not future.done():
            self._cluster.counts["request_timed_out"] += 1
            self.close()

    def _receive(self, data):
        if not data:
            self.close()
        self._received += data
        while len(self._received) >= SIZE.size and not self.is_closed:
            end = SIZE.size + SIZE.unpack_from(self._received)[0]
            if len(self._received) < end:
                return
            self._answer(self._received[SIZE.size : end])
            self._received = self._received[end:]

    def _answer(self, frame):
        correlation_id, kind, version, future = self._in_flight.popleft()
        (answered_id,) = SIZE.unpack_from(frame)
        if answered_id != correlation_id:
            raise Broken(f"ResponseOutOfOrder: {self._client_id!r} waits for response {correlation_id}, and gets {answered_id}")
        if not future.done():  # otherwise its client has died
            future.set_result(decode_answer(frame, correlation_id, kind, version))

    def close(self):
        if self.is_closed:
            return
        self.is_closed = True
        self.has_abandoned_requests = bool(self._in_flight)
        self._upward.carry(partial(self._socket.arrive, b""))
        for *_, future in self._in_flight:
            if not future.done():
                future.set_result(None)
