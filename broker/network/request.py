"""A served API (`Route`) and one request to it (`Request`): its header, its bytes, and its place in the order of responses of its connection.

Lowest module of this folder: connections, the dispatcher and the handlers import it. Runs on the loop thread.
"""

from __future__ import annotations

import logging
import struct
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol

from broker.config import ListenerConfig
from broker.network.stats import ApiStats
from broker.network.turns import Share
from broker.security.acls import Rights
from broker.security.session import Session
from chronik._kafka.protocol.message import Message
from wal.entry import Buffer

log = logging.getLogger("chronik_server")

NEVER_FLEXIBLE: Final = 1 << 15
REQUEST_BYTES_MAX: Final = 512 * 1024
"""Default size limit of a request, which is decoded in one turn of the loop. Enough for a Fetch of 15,000 partitions."""
PRODUCE_KEY: Final = 0
API_VERSIONS_KEY: Final = 18

_HEAD: Final = struct.Struct(">ii")
_HEAD_FLEXIBLE: Final = struct.Struct(">iib")

Handler = Callable[["Request"], "Coroutine[Any, Any, None] | None"]
ErrorBody = Callable[[int, int], "bytes | None"]


class ClientConnection(Protocol):
    """The connection that a request came on. `broker.network.connection.Connection` implements it."""

    peer: str
    local_host: str
    local_port: int
    software: tuple[str, str]
    """Name and version of the client library, from ApiVersions."""
    any_order: bool
    """The client has asked for each response as soon as it is ready, in ApiVersions."""
    redirected: dict[bytes, int] | None
    """By group id, when the client came back after it was sent to a follower; 0 until then. Only `broker.serving.nearest` uses it."""
    via: ListenerConfig
    """The listener that it came through."""
    received_ns: int
    """When the request that is being handled was received, 0 if it did not have to wait."""
    first_produce_frame: int
    """The `Request.frame_number` of its first Produce request."""
    steady: Share
    administrative: Share
    session: Session | None
    rights: Rights | None
    """Those that were found last; only `broker.serving.authorization` reads them."""
    dispatch: Callable[[Any, Buffer], None]
    frame_limit_bytes: int
    charge_time: Callable[[int], None] | None
    """Gets the nanoseconds that requests hold the event loop, if the client has a quota for them."""

    def close_if_unreachable(self, after_ms: int) -> None:
        """Close the connection when the client's machine has not answered for this time."""

    def mute(self, muted: bool) -> None:
        """Stop or resume handling further requests, because of a quota."""

    def completed(self, request: Request) -> None:
        """`request` has ended."""

    @property
    def closed(self) -> bool: ...

    def used(self, elapsed_ns: int, now_ns: int, administrative: bool) -> None:
        """A request has held the event loop for `elapsed_ns`, until `now_ns`."""

    def resume(self, request: Request) -> None:
        """Handle the requests behind `request`, although it has not ended yet."""

    def stop_reading(self) -> None:
        """Accept no further requests, respond to those in flight."""


def _unregistered(request: Request, error: Exception) -> None:
    raise error


def no_error_body(version: int, code: int) -> bytes | None:
    """For APIs whose response has no error field at the top: the connection is closed instead."""
    return None


@dataclass(slots=True)
class Route:
    """One served API on one node. `broker.serving.api.Api` describes the fields."""

    key: int
    name: str
    versions: tuple[int, int]
    flexible_from: int
    handle: Handler
    advertised: tuple[int, int] = (-1, -1)
    pipelined: bool = False
    request_bytes_max: int = REQUEST_BYTES_MAX
    error_body: ErrorBody = no_error_body
    flexible_response_from: int = -1
    stats: ApiStats = field(default_factory=lambda: ApiStats("unknown"))
    now_ns: Callable[[], int] = time.perf_counter_ns
    fail: Callable[[Request, Exception], None] = _unregistered
    administrative: bool = True
    administrative_steps: bool = True
    """Whether the steps of a handler's coroutine count as administrative work, and its parts wait in that queue."""

    def __post_init__(self) -> None:
        if self.advertised[0] < 0:
            self.advertised = self.versions
        if self.flexible_response_from < 0:
            # The response header of ApiVersions is always v0, so that any client can read it (KIP-511).
            self.flexible_response_from = NEVER_FLEXIBLE if self.key == API_VERSIONS_KEY else self.flexible_from


class Request:
    """One request and its response.

    Use: one of `reply`, `reply_parts`, `reply_nothing`, `close` ends the request. Further calls are ignored: a timeout and a late result may cross.
    Callbacks of partitions, timers and the loop catch their exceptions and pass them to `fail`.

    `buffer[position:]` is the body: a writable memoryview for Produce, `bytes` for all others. It is released when the request ends.
    `decoded`: the body, if a thread has decoded it already.
    `error_response(code, message)`: encoded error response of this API, set once the body is decoded.
    `on_end`: releases what the handler holds if the client disconnects or the handler fails.
    `exclusive`: later requests of the connection wait until this one ends, or until `connection.resume` is called.
    `ended(request)`: called when the request ends. Usually `connection.completed`.
    `frame_number`: its position among the requests of its connection.
    `head_bytes`: size of the length prefix and the response header.
    `pinned_bytes`: memory that the response keeps alive beyond its own size.
    `continues`: this is the second or a later part of a large request. The first part has used up the limits per request.
    """

    __slots__ = (
        "api_version",
        "buffer",
        "client_id",
        "close_after",
        "connection",
        "continues",
        "correlation_id",
        "decoded",
        "done",
        "ended",
        "error_response",
        "exclusive",
        "frame_number",
        "head_bytes",
        "on_end",
        "parts",
        "parts_size",
        "pinned_bytes",
        "position",
        "refused_bytes",
        "route",
        "size",
        "started_ns",
    )

    def __init__(self, connection: ClientConnection, route: Route, api_version: int, correlation_id: int, buffer: Buffer) -> None:
        self.connection = connection
        self.route = route
        self.api_version = api_version
        self.correlation_id = correlation_id
        self.buffer: Buffer = buffer
        self.size = len(buffer)
        self.position = 0
        self.decoded: Message | None = None
        self.client_id: str | None = None
        self.error_response: Callable[[int, str], bytes] | None = None
        self.head_bytes = 9 if api_version >= route.flexible_response_from else 8
        self.done = False
        self.exclusive = not route.pipelined
        self.close_after = False
        self.parts: Sequence[Buffer] = ()
        self.parts_size = 0
        self.pinned_bytes = 0
        self.refused_bytes = 0  # the part of `size` that is answered with an error; of the handlers, only Produce sets it
        self.continues = False
        self.ended: Callable[[Request], None] = connection.completed
        self.on_end: Callable[[], None] | None = None
        self.started_ns = 0
        self.frame_number = 0

    @property
    def kept_bytes(self) -> int:
        """Size that a coordinator counts while the request waits there. A part of a large request has no header, but keeps its client id."""
        return self.size + len(self.client_id or "")

    def log_id(self) -> str:
        """The correlation id for the log: the client's address, and its own number for this request."""
        return f"{self.connection.peer}#{self.correlation_id}"

    def reply(self, body: bytes) -> None:
        """Send the response `body`, without header."""
        self.reply_parts((body,), len(body), True)

    def reply_bare(self, body: bytes) -> None:
        """Send `body` behind nothing but its length: an answer to a login after SaslHandshake 0."""
        self.head_bytes = 4
        self.reply(body)

    def reply_parts(self, parts: Sequence[Buffer], size: int, join: bool = False) -> None:
        """Send a response body of `size` bytes in parts, which must not change until they are sent. Every response leaves through here."""
        if self.done:
            return
        if self.head_bytes == 9:
            head = _HEAD_FLEXIBLE.pack(size + 5, self.correlation_id, 0)
        else:
            head = _HEAD.pack(size + 4, self.correlation_id) if self.head_bytes == 8 else size.to_bytes(4, "big")
        self.parts = (b"".join((head, *parts)),) if join else (head, *parts)
        self.parts_size = self.head_bytes + size
        self.done = True
        self.ended(self)

    def reply_nothing(self) -> None:
        """End without a response (Produce with acks=0)."""
        if self.done:
            return
        self.done = True
        self.ended(self)

    def close(self) -> None:
        """End without a response. The connection is closed once earlier responses are sent."""
        if self.done:
            return
        self.close_after = True
        self.done = True
        self.ended(self)

    def later(self, work: Callable[[], None]) -> None:
        """Call `work`, a further part of this request, when its connection is the next. `work` must not raise."""
        share = self.connection.administrative if self.route.administrative else self.connection.steady
        share.turns.wait(share, partial(self._part, work))

    def resume(self, work: Callable[[], None]) -> None:
        """Like `later`, but at once if this turn of the event loop has time left. For waiting requests: one event may wake thousands."""
        share = self.connection.administrative if self.route.administrative else self.connection.steady
        if share.turns.full:
            self.later(work)
        else:
            self._part(work)

    def _part(self, work: Callable[[], None]) -> None:
        start_ns = self.route.now_ns()
        work()
        now_ns = self.route.now_ns()
        self.connection.used(now_ns - start_ns, now_ns, self.route.administrative)

    def fail(self, error: Exception) -> None:
        """Log an unexpected error with its traceback; respond with UNKNOWN_SERVER_ERROR or close the connection."""
        self.route.fail(self, error)

    def respond(self, response: Message) -> None:
        """Encode and send `response`. Never raises, so that callbacks can use it: an encoding error fails only this request."""
        try:
            body = response.encode(self.api_version)
        except Exception as error:  # noqa: BLE001 - logged with its traceback by `fail`
            self.fail(error)
        else:
            self.reply(body)

    def release(self) -> None:
        """Release what the request holds, without a response. Never raises."""
        release, self.on_end = self.on_end, None
        self.buffer = b""
        self.error_response = None
        if release is not None:
            try:
                release()
            except Exception:
                log.exception("unexpected error while a %s request released its resources", self.route.name)
