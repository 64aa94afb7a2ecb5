"""One client connection: decides when its frames (`FrameReader`) are dispatched, and puts the responses into its `Outbox` in the order of requests.

Every frame joins one queue, and only `_dispatch_waiting` takes frames from it. So no frame can pass another, whatever blocks or unblocks the
connection. A request that is not pipelined runs alone: after all earlier requests have ended, and before any later one begins.

The connection reports the memory that it holds to the node's memory budget. While the budget is short, a connection that holds more than its share is
not read. Runs on the loop thread.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from broker.config import PLAIN_LISTENER, ListenerConfig
from broker.io.container import this_container
from broker.memory import MemoryAccount, MemoryBudget
from broker.network import blocked_by, keepalive
from broker.network.deadlines import Deadlines, is_abandoned
from broker.network.frame_reader import FrameReader
from broker.network.leftover import LeftoverTransport, unread_bytes
from broker.network.limits import SMALL_RESPONSE_BYTES, ConnectionLimits
from broker.network.outbox import PIECE_BYTES, Outbox
from broker.network.partial_frame import PartialFrame
from broker.network.pressure import Pressure
from broker.network.read_ahead import ReadAhead
from broker.network.request import Request
from broker.network.stats import NetworkStats
from broker.network.turns import AROUND_NS, TURN_SHARE_NS, CpuMeter, Share, Turns
from broker.security.acls import Rights
from broker.security.session import Session
from chronik._base.address import is_wildcard
from chronik._base.errors import check
from wal.entry import Buffer

log = logging.getLogger("chronik_server")

_REPORT_STEP_BYTES: Final = 16 * 1024
"""The memory budget is updated when the memory that a connection holds has changed by this much."""


class Listener(Protocol):
    """The parts of the listener that a connection uses. `broker.network.listener.KafkaListener` implements it."""

    limits: ConnectionLimits
    stats: NetworkStats
    pressure: Pressure
    steady_keys: set[int]
    pipelined_keys: set[int]
    steady_turns: Turns
    administrative_turns: Turns
    cpu: CpuMeter
    budget: MemoryBudget
    memory: MemoryAccount
    dispatch: Callable[[Connection, Buffer], None]
    call_soon: Callable[[Callable[[], None]], Any]
    receive_view: memoryview  # shared; holds data only during one `buffer_updated` call

    @property
    def share_bytes(self) -> int:
        """Memory that one connection may hold while the budget is short."""

    def register(self, connection: Connection, descriptor: int) -> bool:
        """Count a new connection. False if a limit is reached. `descriptor`: -1 = unknown."""

    def forget(self, connection: Connection) -> None: ...

    def warn(self, text: str) -> None:
        """Log a warning, rate-limited."""


class Connection(asyncio.BufferedProtocol):
    """One client connection.

    Invariants:
    - `slots`: requests in the order of arrival, from the oldest one without a response on. With `any_order`, a response passes the others.
    - `in_flight_bytes`: sizes of the requests in `slots` without a response, and of the responses that wait behind them.
    - `_waiting`: frames to dispatch, each with its number and the time when it was received. Empty unless `blocked`, or a turn is scheduled.
    - `_received_frames`, `_dispatched_frames`: numbers of the last frame of each kind. `_answered_frame`: that of the last response.
    - `_dispatching`: while True, responses gather in `_out`; they are sent together when all received frames are dispatched.
    - `_received_bytes`: bytes received so far. They show that a client is not stuck.
    - `held_bytes`: memory last reported to the budget.
    - `turn_ns`: time that its requests have taken in this turn of the event loop. `_used_until_ns`: end of the last one.
    - `received_ns`: when the request that is being dispatched was received; 0 if it did not have to wait.
    - `_split_ns`: while bytes are split late, when they were received; else 0.
    - `dispatch`: handles complete frames; before a login, only its own. `session`: the login. `rights`: see `broker.serving.authorization`.
    """

    __slots__ = (
        "_answered_frame",
        "_closed",
        "_deadlines",
        "_dispatched_frames",
        "_dispatching",
        "_listener",
        "_out",
        "_read_ahead",
        "_reader",
        "_reading",
        "_received_bytes",
        "_received_frames",
        "_split_ns",
        "_tls",
        "_transport",
        "_turn_scheduled",
        "_unreachable_ms_max",
        "_used_until_ns",
        "_waiting",
        "administrative",
        "any_order",
        "blocked",
        "charge_time",
        "dispatch",
        "first_produce_frame",
        "frame_limit_bytes",
        "held_bytes",
        "in_flight_bytes",
        "local_host",
        "local_port",
        "peer",
        "produces",
        "received_ns",
        "redirected",
        "rights",
        "session",
        "slots",
        "software",
        "steady",
        "turn_ns",
        "via",
        "waiting_bytes",
    )

    def __init__(self, listener: Listener, via: ListenerConfig = PLAIN_LISTENER) -> None:
        self.via = via
        self._listener = listener
        self.dispatch: Callable[[Connection, Buffer], None] = listener.dispatch
        self.session: Session | None = None
        self.rights: Rights | None = None
        self.charge_time: Callable[[int], None] | None = None
        self._transport: asyncio.Transport | None = None
        self._tls: Any = None
        self._read_ahead: ReadAhead | None = None
        self._waiting: deque[tuple[Buffer, int, int]] = deque()
        self._received_frames = 0
        self._dispatched_frames = 0
        self._answered_frame = 0
        self._split_ns = 0
        self.waiting_bytes = self.held_bytes = 0
        self._received_bytes = 0
        self._turn_scheduled = self._dispatching = False
        self._reading = True
        self._closed = False
        self._deadlines = Deadlines()
        self._unreachable_ms_max = 0
        self._reader = FrameReader(listener.budget, self._deadlines)
        self._out = Outbox(listener.stats)
        self.slots: deque[Request] = deque()
        self.in_flight_bytes = self.blocked = 0
        self.steady, self.administrative = Share(listener.steady_turns), Share(listener.administrative_turns)
        self.turn_ns = self._used_until_ns = self.received_ns = 0
        self.produces = False
        self.first_produce_frame = -1
        self.any_order = False
        self.frame_limit_bytes = listener.limits.frame_bytes
        self.software = ("", "")
        self.redirected: dict[bytes, int] | None = None
        self.peer = "?"
        self.local_host = ""
        self.local_port = 0

    # Opening and closing

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]
        peer = transport.get_extra_info("peername")
        local = transport.get_extra_info("sockname")
        if isinstance(peer, tuple) and isinstance(local, tuple):
            self.peer = f"{peer[0]}:{peer[1]}"
            self.local_host = self.local_host or _host_for(peer[0], local[0], self.via)  # with TLS, the client may have sent a name
            self.local_port = local[1]
        socket = transport.get_extra_info("socket")
        if not self._listener.register(self, socket.fileno() if socket is not None else -1):
            self.blocked |= blocked_by.CLOSING
            self._transport.abort()  # type: ignore[union-attr]
            return
        high_water_bytes = self._listener.limits.write_high_water_bytes
        self._tls = transport.get_extra_info("ssl_object")
        if self._tls is not None:
            self._out.on_backlog = self._begin_pieces
            high_water_bytes = min(high_water_bytes, PIECE_BYTES)
        if self._transport is not None:
            self._transport.set_write_buffer_limits(high=high_water_bytes)
            has_fast_tls = self._tls is not None and not isinstance(self._tls, ssl.SSLObject)
            if has_fast_tls:
                self._read_ahead = ReadAhead(self._transport, self)

    def connection_lost(self, error: Exception | None) -> None:
        tls, self._tls = self._tls, None
        read_ahead, self._read_ahead = self._read_ahead, None
        by_client = not self.blocked & blocked_by.CLOSING and (error is None or isinstance(error, ConnectionError))
        if tls is not None and by_client and self._maybe_read_leftover(tls, read_ahead):
            return
        self._closed = True
        self._transport = None
        self._reader.drop()
        self._waiting.clear()
        self._out.drop()
        slots, self.slots = self.slots, deque()
        for request in slots:
            if not request.done:
                self._listener.stats.requests_in_flight -= 1
                request.done = True
                request.release()
        self._listener.memory.add(-self.held_bytes)
        self.held_bytes = 0
        self._listener.forget(self)

    def _maybe_read_leftover(self, tls: Any, read_ahead: ReadAhead | None) -> bool:
        """Stay open if a plain socket would not have reported its end yet."""
        data = unread_bytes(tls) if read_ahead is None else read_ahead.unread_bytes()
        if not (data or self._reader.unsplit_ns or (self.produces and not self._reading)):
            return False
        self._transport = LeftoverTransport(self, tls, data)
        self._reading = False
        self._out.drop()
        self.blocked &= ~(blocked_by.WRITE | blocked_by.PIECES)
        self._schedule_turn()
        return True

    @property
    def closed(self) -> bool:
        return self._closed

    @property
    def partial_frame_bytes(self) -> int:
        """Received bytes of an incomplete frame."""
        return self._reader.frame.filled if self._reader.frame is not None else len(self._reader.head)

    @property
    def reading(self) -> bool:
        return self._reading

    def certificate(self) -> bytes | None:
        """The client's verified certificate, in DER format."""
        tls = self._transport.get_extra_info("ssl_object") if self._transport is not None else None
        return tls.getpeercert(True) if tls is not None else None

    def waits_for_client(self) -> tuple[int, int, int, int]:
        """Bytes held for unread responses and for an incomplete request; bytes that the client has sent and read so far."""
        transport = self._transport
        unread = transport.get_write_buffer_size() + self._out.backlog_bytes if transport is not None else 0
        incomplete = self._reader.frame.ready_bytes if self._reader.frame is not None else 0
        return self._out.unsent_bytes if unread else 0, incomplete, self._received_bytes, self._out.passed_bytes - unread

    def abort(self, reason: str) -> None:
        """Close at once and drop unsent responses."""
        self.blocked |= blocked_by.CLOSING
        self._listener.stats.connections_closed_slow += 1
        self._listener.warn(f"connection from {self.peer} closed: {reason}")
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """Close after sending the finished responses; drop the other requests. `sweep` aborts the connection if the client does not read."""
        self.blocked |= blocked_by.CLOSING
        self._deadlines.closing = True
        if self._transport is not None:
            self._out.flush(self._transport)
            if not self._out.backlog_bytes:  # otherwise after its last piece
                self._transport.close()

    def close_if_unreachable(self, after_ms: int) -> None:
        """Let `sweep` close the connection when the client's machine has not answered for this time. Of several times, the longest holds."""
        if not self._unreachable_ms_max and self._transport is not None:
            keepalive.start_probes(self._transport)
        self._unreachable_ms_max = max(self._unreachable_ms_max, after_ms)

    def _is_unreachable(self) -> bool:
        if not self._unreachable_ms_max or self._transport is None:
            return False
        return keepalive.unreachable_ms(self._transport) >= self._unreachable_ms_max

    def stop_reading(self) -> None:
        """Graceful stop: accept no further requests, respond to those in flight."""
        self.blocked |= blocked_by.CLOSING
        self._waiting.clear()
        self.waiting_bytes = 0
        self._update_reading()

    def refuse(self, reason: str) -> None:
        """Log a protocol error of the client and close."""
        self._listener.stats.connections_closed_malformed += 1
        self._listener.warn(f"connection from {self.peer} closed: {reason}")
        self._reader.drop()
        self.close()

    # Receiving

    def get_buffer(self, sizehint: int) -> memoryview:
        frame = self._reader.frame
        return self._listener.receive_view if frame is None else frame.buffer[frame.filled : frame.ready_bytes]

    def buffer_updated(self, nbytes: int) -> None:
        if self.blocked & blocked_by.CLOSING:
            return
        self._listener.stats.bytes_in += nbytes
        self._received_bytes += nbytes
        self._deadlines.active = True
        if self._out.unsent_bytes > _REPORT_STEP_BYTES:
            self._out.recount(self._transport)  # the client has probably read them
        self.turn_ns = 0
        self._dispatching = True
        if self._reader.frame is None:
            self._reader.split(self._listener.receive_view, nbytes, self)
        else:
            self._reader.fill(self._reader.frame, nbytes, self)
        self._dispatching = False
        if self._out.parts:
            self._out.flush(self._transport)
        held = self._memory_bytes()
        if self._out.unsent_bytes > _REPORT_STEP_BYTES or not -_REPORT_STEP_BYTES < held - self.held_bytes < _REPORT_STEP_BYTES:
            self.update_memory()
        if self.blocked or not self._reading or self._turn_scheduled:
            self._update_reading()

    def grow_frame(self, frame: PartialFrame) -> None:
        """Accept more data of a frame. Reading pauses until there is room in the memory budget, and until the connection's turn."""
        if not frame.has_room(self._listener.budget):
            self.blocked |= blocked_by.MEMORY  # until `update_memory` finds room
            return
        if self.steady.turns.full:
            self._end_turn(self.steady)
            return
        self.steady.turns.charge(self.steady, frame.step_bytes(), time.perf_counter_ns())  # a byte takes about a nanosecond
        try:
            frame.grow()
        except OSError as error:
            self.abort(f"no memory for a request of {frame.length} bytes: {error}")

    def received(self, frame: Buffer) -> None:
        """Queue a complete frame, and dispatch what the connection's state allows."""
        self._received_frames += 1
        if _is_produce(frame):
            if not self.produces:
                self.produces = True
                self.first_produce_frame = self._received_frames
            if self._listener.pressure.paused:
                self.blocked |= blocked_by.PRESSURE
        self._waiting.append((frame, self._received_frames, self._split_ns))
        self.waiting_bytes += len(frame)
        self._dispatch_waiting()
        if self._waiting and not self._split_ns:
            self._waiting[-1] = (frame, self._received_frames, time.perf_counter_ns())  # only a frame that waits needs the time

    def _dispatch_waiting(self) -> None:
        """Pass the oldest frames to their handlers, until the connection is blocked."""
        waiting = self._waiting
        while waiting and not self.blocked:
            frame, number, received_ns = waiting[0]
            if not _is_produce(frame):
                self._maybe_block_for(frame[1])
            elif self._listener.pressure.paused:
                self.blocked |= blocked_by.PRESSURE
            if self.blocked:
                return
            waiting.popleft()
            self.waiting_bytes -= len(frame)
            if number != self._dispatched_frames + 1:
                check(False, f"{self.peer}: request {number} is dispatched after {self._dispatched_frames}")
            self._dispatched_frames = number
            self.received_ns = received_ns
            self.dispatch(self, frame)

    def _maybe_block_for(self, key: int) -> None:
        """Block the connection if a request of this API must wait for earlier requests, or for other connections."""
        listener = self._listener
        runs_alone = key not in listener.pipelined_keys and not self.any_order
        if runs_alone and self.slots and self._has_pipelined_request():
            self.blocked |= blocked_by.PIPELINED
            return
        share = self.steady if key in listener.steady_keys else self.administrative
        if share.turns.full:
            self._end_turn(share)

    def _has_pipelined_request(self) -> bool:
        return any(request.route.pipelined and not request.done for request in self.slots)

    # Responding

    def admit(self, request: Request) -> None:
        """Register a new request, which reserves its place in the order of responses."""
        request.frame_number = self._dispatched_frames
        self.slots.append(request)
        self.in_flight_bytes += request.size
        self._listener.stats.requests_in_flight += 1
        limits = self._listener.limits
        if self.in_flight_bytes > limits.in_flight_bytes or len(self.slots) >= limits.in_flight_requests:
            self.blocked |= blocked_by.IN_FLIGHT

    def completed(self, request: Request) -> None:
        """`request` has ended. Responses that wait for no earlier one go into the next write."""
        request.buffer = b""
        request.on_end = request.error_response = None  # they refer back to the request; saves the garbage collector work
        if self._closed:
            return
        route = request.route
        elapsed_ns = route.now_ns() - request.started_ns
        route.stats.observe(elapsed_ns)
        route.stats.answered_bytes += request.size
        if request.refused_bytes:
            route.stats.note_refusal(elapsed_ns, request.refused_bytes, request.parts_size)
        self._listener.stats.requests_in_flight -= 1
        self.in_flight_bytes -= request.size
        if route.administrative and request.parts_size > max(SMALL_RESPONSE_BYTES, self._listener.budget.free_bytes):
            self._listener.warn(f"connection from {self.peer} closed: the memory budget has no room for {request.parts_size} bytes of {route.name}")
            request.parts, request.parts_size, request.close_after = (), 0, True
        slots = self.slots
        self.in_flight_bytes += request.parts_size
        if self.any_order:
            slots.remove(request)
            slots.appendleft(request)
        if slots[0] is request:
            out = self._out.parts
            while slots and slots[0].done:
                first = slots.popleft()
                if first.frame_number < self._answered_frame and not self.any_order:
                    check(False, f"{self.peer}: the response to request {first.frame_number} follows that to {self._answered_frame}")
                self._answered_frame = first.frame_number
                out.extend(first.parts)
                self._out.size += first.parts_size
                self.in_flight_bytes -= first.parts_size
                self._out.unsent_bytes += first.pinned_bytes
                if first.close_after:
                    self.close()
                    return
            if self._out.size >= self._listener.limits.write_high_water_bytes:
                self._out.flush(self._transport)  # now, so that a client that does not read is blocked before its next request
        if request.parts_size >= self._listener.limits.write_high_water_bytes:
            self.update_memory()  # now, or other fetches of this turn would take the same memory
        blocked = self.blocked
        if blocked:
            limits = self._listener.limits
            if blocked & blocked_by.EXCLUSIVE and request.exclusive:
                blocked &= ~blocked_by.EXCLUSIVE
            if route.pipelined:
                blocked &= ~blocked_by.PIPELINED  # `_dispatch_waiting` looks for others
            if (
                blocked & blocked_by.IN_FLIGHT
                and self.in_flight_bytes <= limits.in_flight_bytes // 2
                and len(slots) <= limits.in_flight_requests // 2
            ):
                blocked &= ~blocked_by.IN_FLIGHT
            self.blocked = blocked
        if not self._dispatching:
            self._schedule_turn()

    def _begin_pieces(self) -> None:
        self.blocked |= blocked_by.PIECES
        self._schedule_turn()

    def _write_piece(self) -> None:
        """One in each turn of the event loop, while the client reads."""
        if self._transport is None or self._transport.is_closing() or self.blocked & blocked_by.WRITE:
            return
        self._out.write_piece(self._transport, PIECE_BYTES)
        if self._out.backlog_bytes:
            self._schedule_turn()
        elif self._deadlines.closing:
            self._transport.close()
        else:
            self.blocked &= ~blocked_by.PIECES

    def resume(self, request: Request) -> None:
        """Dispatch the frames behind `request`, although it has no response yet. `request` may be a part of the newest request."""
        if not request.exclusive or not self.slots:
            return
        request.exclusive = False
        self.slots[-1].exclusive = False
        self.blocked &= ~blocked_by.EXCLUSIVE
        self._schedule_turn()

    def used(self, elapsed_ns: int, now_ns: int, administrative: bool) -> None:
        """A request has held the event loop. See `Turns.charge`."""
        if self._dispatching and self.turn_ns:
            elapsed_ns = now_ns - self._used_until_ns  # all of it was spent on this request, and on the response to the one before
        else:
            elapsed_ns += AROUND_NS
        share = self.administrative if administrative else self.steady
        share.turns.charge(share, elapsed_ns, now_ns)
        cpu = self._listener.cpu
        paused_ns = cpu.paused_ns(elapsed_ns, now_ns) if now_ns > cpu.due_ns else 0
        share.spent_ns -= paused_ns  # A pause ends the turn, but is not the client's fault.
        if self.charge_time is not None:
            self.charge_time(elapsed_ns - paused_ns)
        self._used_until_ns = now_ns
        self.turn_ns += elapsed_ns
        if self.turn_ns > TURN_SHARE_NS:
            self._end_turn(self.steady)  # the next request may be a steady one

    def _end_turn(self, share: Share) -> None:
        """Handle further requests when this connection is the next in the queue of `share`."""
        if not self.blocked & blocked_by.TURN:
            self.blocked |= blocked_by.TURN
            share.turns.wait(share, self._take_turn)

    def _take_turn(self) -> None:
        self.blocked &= ~blocked_by.TURN
        self._turn()

    def _schedule_turn(self) -> None:
        if not self._turn_scheduled:
            self._turn_scheduled = True
            self._listener.call_soon(self._turn)

    def _turn(self) -> None:
        """Send responses, dispatch waiting frames, resume reading."""
        self._turn_scheduled = False
        if self._closed:
            return
        try:
            self._continue()
        except Exception:  # the event loop would only log it, and the client would wait until its own timeout
            log.exception("connection from %s closed after an unexpected error", self.peer)
            self._listener.stats.errors += 1
            self.blocked |= blocked_by.CLOSING
            if self._transport is not None:
                self._transport.abort()

    def _continue(self) -> None:
        self.turn_ns = 0
        if self._out.parts:
            self._out.flush(self._transport)
        if self._out.backlog_bytes:
            self._write_piece()
        if self._out.unsent_bytes > _REPORT_STEP_BYTES:
            self._out.recount(self._transport)
        if (self._waiting or self._reader.unsplit_ns) and not self.blocked:
            self._dispatching = True
            self._dispatch_waiting()
            if self._reader.unsplit_ns and not self.blocked:
                self._split_ns = self._reader.unsplit_ns
                self._reader.unsplit_ns = 0
                self._reader.split(self._listener.receive_view, 0, self)
                self._split_ns = 0
            self._dispatching = False
            if self._out.parts:
                self._out.flush(self._transport)
        held = self._memory_bytes()
        if self.blocked & blocked_by.MEMORY or not -_REPORT_STEP_BYTES < held - self.held_bytes < _REPORT_STEP_BYTES:
            self.update_memory()
        if self._reader.frame is not None and self._reader.frame.filled == self._reader.frame.ready_bytes and not self.blocked & blocked_by.MEMORY:
            self.grow_frame(self._reader.frame)
            self.update_memory()
        self._update_reading()

    # Back-pressure

    def _memory_bytes(self) -> int:
        """Memory that the connection holds."""
        frame = self._reader.frame
        return (
            self.in_flight_bytes
            + self.waiting_bytes
            + self._out.unsent_bytes
            + len(self._reader.head)
            + (frame.ready_bytes if frame is not None else 0)
        )

    def update_memory(self) -> None:
        """Report the held memory to the budget; pause reading while the budget is short and this connection holds more than its share.

        Only a handled request is released: so the rest of a partly received one is read while there is room, and received ones block nothing.
        """
        transport = self._transport
        if self._out.unsent_bytes > _REPORT_STEP_BYTES:
            self._out.recount(transport)
        elif self._out.unsent_bytes and (transport is None or not transport.get_write_buffer_size()):
            self._out.unsent_bytes = 0  # too few to be in the node's sum
        held = self._memory_bytes()
        listener = self._listener
        if held != self.held_bytes:
            delta_bytes, self.held_bytes = held - self.held_bytes, held
            memory, budget = listener.memory, listener.budget  # inlined `MemoryAccount.add`: every large request gets here twice
            memory.used_bytes += delta_bytes
            budget.used_bytes += delta_bytes
            if (budget.used_bytes > budget.mark_bytes) != budget.short:
                budget.crossed()
        frame = self._reader.frame
        if frame is not None:
            stop = frame.filled == frame.ready_bytes and not frame.has_room(listener.budget)
        else:
            stop = listener.budget.short and held - self.waiting_bytes - len(self._reader.head) > listener.share_bytes
        if stop:
            if not self.blocked & blocked_by.MEMORY:
                self.blocked |= blocked_by.MEMORY
                self._update_reading()
        elif self.blocked & blocked_by.MEMORY:
            self.blocked &= ~blocked_by.MEMORY
            self._schedule_turn()

    def pause_writing(self) -> None:
        self.blocked |= blocked_by.WRITE
        self._update_reading()

    def resume_writing(self) -> None:
        self.blocked &= ~blocked_by.WRITE
        self._schedule_turn()

    def mute(self, muted: bool) -> None:
        """Reading stops with the next `_update_reading`, so this may be called before the transport has begun to read."""
        if muted:
            self.blocked |= blocked_by.QUOTA
        else:
            self.blocked &= ~blocked_by.QUOTA
            self._schedule_turn()

    def pressure_changed(self, paused: bool) -> None:
        """The node pauses or resumes its producers."""
        if paused:
            if self.produces:
                self.blocked |= blocked_by.PRESSURE
                self._update_reading()
        elif self.blocked & blocked_by.PRESSURE:
            self.blocked &= ~blocked_by.PRESSURE
            self._schedule_turn()

    def _update_reading(self) -> None:
        transport = self._transport
        if transport is None:
            return
        listener = self._listener
        limit_bytes = min(listener.limits.waiting_bytes, listener.share_bytes) if listener.budget.short else listener.limits.waiting_bytes
        wanted = not (self.blocked & blocked_by.STOPS_READING or self._reader.unsplit_ns) and self.waiting_bytes < limit_bytes
        if self.produces and (self._waiting or self.blocked & blocked_by.EXCLUSIVE):
            wanted = False  # a producer with acks=0 may have closed already; to read that would drop the requests that are not handled yet
        if self._reader.frame is not None and self._reader.frame.filled == self._reader.frame.ready_bytes:
            wanted = False
        if not wanted and self.blocked != blocked_by.TURN:
            self._deadlines.partial_since_ms = -1  # this pause may be long, and is not the client's fault
        if wanted == self._reading:
            return
        self._reading = wanted
        source = transport if self._read_ahead is None else self._read_ahead
        if wanted:
            source.resume_reading()
        else:
            source.pause_reading()

    def sweep(self, now_ms: int, idle_ms: int) -> None:
        """Called every few seconds: close the connection if it is idle for `idle_ms` (-1 = never) or sends a request too slowly."""
        listener, deadlines, arrived = self._listener, self._deadlines, self.partial_frame_bytes
        if self._out.unsent_bytes > _REPORT_STEP_BYTES:
            self.update_memory()  # no event reports that the last bytes of a response have left
        if self._read_ahead is not None:
            self._read_ahead.maybe_notice_reset()
        if deadlines.closing:
            if deadlines.closes_too_slowly() and self._transport is not None:
                self._transport.abort()
        elif self._is_unreachable():
            self.abort(f"its machine has not answered for {self._unreachable_ms_max} ms")
        elif self.blocked & blocked_by.EXCLUSIVE and not self._reading and self.slots and is_abandoned(self.slots[-1], self._transport):
            self.close()  # a large request would go on for minutes
        elif deadlines.sends_too_slowly(now_ms, arrived if self._reading else 0, listener.limits):
            listener.stats.connections_closed_slow += 1
            waited_ms = now_ms - deadlines.partial_since_ms
            listener.warn(f"connection from {self.peer} closed: a request is incomplete for {waited_ms} ms ({arrived} bytes received)")
            self.close()
        elif deadlines.idle_ms(now_ms, bool(self.slots or self.blocked & (blocked_by.QUOTA | blocked_by.TURN))) >= idle_ms >= 0:
            listener.stats.connections_closed_idle += 1
            self.close()


def _is_produce(frame: Buffer) -> bool:
    return not isinstance(frame, bytes)  # see `Receiver.received`


def _host_for(peer: str, local: str, via: ListenerConfig) -> str:
    """The host by which a client reaches this machine again."""
    container = this_container()
    return container.host_for(peer, local) if container is not None and is_wildcard(via.host) else local
