"""Small calls between nodes, carried by the control sessions together with Raft's messages.

A call is executed at most once, and has exactly one reply. Without a response, the reply is None, and the call may still be executed later.
A call and its response belong to one session: they end with it, and never move to the next.

Handlers and replies run in callbacks of their own, so that they neither enter the driver nor stop it with an error. Loop thread only; no asyncio.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from raft.api import Lane
from raft.context import Context
from raft.peer import Peer
from raft.wire import Call

TIMEOUT_MS: Final = 3_000
OPEN_BYTES_MAX: Final = 128 << 10
"""Limit of the calls to one peer that have no reply yet. It bounds what a heartbeat may have to wait for."""
OVERHEAD_BYTES: Final = 128
"""Added to the size of each call, so that small calls are limited, too."""
RESPONSES_MAX: Final = 2 * OPEN_BYTES_MAX // OVERHEAD_BYTES
"""Limit of the responses that wait for one peer. More are dropped: the peer does not read, and has given up most of these calls."""

Reply = Callable[[bytes | None], None]
Handler = Callable[[int, bytes, Callable[[bytes], None]], None]
"""(calling node, payload, respond)"""


class _OpenCall(NamedTuple):
    peer: Peer
    size_bytes: int
    deadline_ms: int
    reply: Reply


class Calls:
    """The calls of one driver, in both directions. `raft.post` sends what they put into the outboxes of the peers.

    Invariants: `_open` is ordered by deadline, and a timer is set while it has a call. `Peer.open_call_bytes` is the size of that peer's calls in it.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._handlers: dict[str, Handler] = {}
        self._open: dict[int, _OpenCall] = {}  # by number
        self._number = 0
        self._timer_set = False

    def serve(self, method: str, handler: Handler) -> None:
        """Pass the calls of `method` to `handler`. A call without a handler gets no response."""
        self._handlers[method] = handler

    def maybe_call(self, node: int, method: str, payload: bytes, reply: Reply) -> bool:
        """Begin a call. Returns False, and never replies, if there is no session or no room. Nodes before 0.8.0 must not be called."""
        context = self._context
        peer = context.peers.get(node)
        if peer is None or not peer.out[Lane.CONTROL] or context.stopped:
            return False
        size_bytes = OVERHEAD_BYTES + len(payload)
        if peer.open_call_bytes + size_bytes > OPEN_BYTES_MAX:
            return False
        self._number += 1
        self._open[self._number] = _OpenCall(peer, size_bytes, context.clock.now_ms() + TIMEOUT_MS, reply)
        peer.open_call_bytes += size_bytes
        peer.calls[self._number] = Call(self._number, method, payload)
        context.schedule_turn()
        self._maybe_set_timer(TIMEOUT_MS)
        return True

    def on_calls(self, peer: Peer, calls: list[Call]) -> None:
        """Serve the calls that have arrived on the peer's control session."""
        for call in calls:
            handler = self._handlers.get(call.method)
            if handler is not None:
                respond = partial(self._respond, peer, peer.control_session, call.number)
                self._context.clock.call_soon(partial(handler, peer.node, call.payload, respond))

    def _respond(self, peer: Peer, session: int, number: int, payload: bytes) -> None:
        """Queue a response, unless its session has ended. The next one may belong to a new process, which uses the same numbers."""
        if session == peer.control_session and len(peer.call_responses) < RESPONSES_MAX:
            peer.call_responses.append(Call(number, "", payload))
            self._context.schedule_turn()

    def on_responses(self, peer: Peer, responses: list[Call]) -> None:
        """Reply with the responses that have arrived on our control session. Late ones are ignored."""
        for response in responses:
            call = self._open.get(response.number)
            if call is not None and call.peer is peer:
                self._end(response.number, response.payload)

    def on_session_lost(self, node: int) -> None:
        """End all calls to `node`, because our control session is lost."""
        for number, call in list(self._open.items()):
            if call.peer.node == node:
                self._end(number, None)

    def _end(self, number: int, response: bytes | None) -> None:
        call = self._open.pop(number)
        call.peer.open_call_bytes -= call.size_bytes
        call.peer.calls.pop(number, None)
        self._context.clock.call_soon(partial(call.reply, response))

    def _maybe_set_timer(self, delay_ms: int) -> None:
        if not self._timer_set:
            self._timer_set = True
            self._context.clock.call_later(delay_ms, self._expire)

    def _expire(self) -> None:
        self._timer_set = False
        if self._context.stopped:
            return
        now_ms = self._context.clock.now_ms()
        for number, call in list(self._open.items()):
            if call.deadline_ms > now_ms:
                self._maybe_set_timer(call.deadline_ms - now_ms)
                return
            self._end(number, None)
