"""One blocking connection to a Kafka broker: sends requests and decodes the responses, without retries."""

from __future__ import annotations

import selectors
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Self

from chronik._base.address import join_address
from chronik._clock import monotonic
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.errors import Cause, InvalidResponseError, RefusedError, UnansweredError, UnsupportedApiError
from chronik._kafka.client_session import RESPONSE_BYTES_MAX, ClientSession, LoginRefusedError, Response
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.message import Message

CLIENT_ID = "chronik"
OPEN = Access()
TRUSTED_S = 0.2
"""A connection that was used so recently is taken to be open."""
WATCH_S = 0.25
"""A watched connection that waits calls its watcher so often."""
KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPALIVE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 6}
"""TCP's probes keep an idle connection in the table of a NAT. Times are in seconds; macOS has the second name for the first."""


class Connection:
    """A blocking connection to one broker.

    A context manager. Raises OSError when the broker cannot be reached, UnansweredError when it does not respond in `seconds`, RefusedError when
    the login fails. `seconds` also holds while the broker throttles, because that can last an hour.

    A connection closes itself when sending or receiving fails or is interrupted, so a response is never taken for that of a later request.
    """

    def __init__(
        self, host: str, port: int, seconds: float = 10.0, client_id: str = CLIENT_ID, access: Access = OPEN, connected: socket.socket | None = None
    ) -> None:
        """`connected`: a socket that already leads to the broker."""
        self.address = join_address(host, port)
        self._session = ClientSession(client_id)
        self.access = access
        self._login = access.login
        self._socket = connected or socket.create_connection((host, port), seconds)
        if connected is None:
            _set_options(self._socket)
        self._seconds = self._socket.gettimeout() or seconds
        self._watcher: Callable[[float], None] | None = None
        self._watched_s = 0.0
        self._due_s = 0.0  # the broker has no reason to hold back the last response after this time
        self.is_closed = False
        self.keeps_order = True
        self.in_flight = 0
        """The number of requests whose responses are still to come."""
        self._used_s = monotonic()
        self._throttled_s = 0.0  # when the last request was sent
        try:
            if access.tls is not None:
                self._socket = access.tls.wrap_socket(self._socket, server_hostname=host)
            if access.login is not None:
                self._log_in(access.login)
        except BaseException:
            self._socket.close()
            raise

    def _log_in(self, login: Login) -> None:
        try:
            for exchange in self._session.log_in(login):
                self.send(*exchange)
        except LoginRefusedError as error:
            if error.offered is not None:
                offer = f"{self.address} accepts {', '.join(error.offered)}"
                raise RefusedError(f"login with {login.mechanism}", error.code, offer, Cause.MECHANISM) from None
            raise RefusedError(f"login of user {login.user}" if login.user else "login with a token", error.code, error.message) from None

    def set_watcher(self, watcher: Callable[[float], None] | None) -> None:
        """Call `watcher` every `WATCH_S` while a response is late, with the seconds since it was due. An error that it raises ends the wait."""
        self._watcher = watcher
        if self._socket.gettimeout() != min(WATCH_S, self._seconds):
            self._socket.settimeout(min(WATCH_S, self._seconds))

    def watch(self) -> None:
        """Call the watcher if its time has come. A caller that waits with `select` does so at least every `WATCH_S`."""
        now_s = monotonic()
        if self._watcher is not None and now_s >= max(self._due_s, self._watched_s + WATCH_S / 2):
            self._watched_s = now_s
            self._watcher(now_s - self._due_s)

    @property
    def idle_s(self) -> float:
        """The time since the last response."""
        return monotonic() - self._used_s

    def fileno(self) -> int:
        """For `select`: readable when a response arrives."""
        return self._socket.fileno()

    @property
    def has_decrypted_bytes(self) -> bool:
        """Whether a response has begun to arrive that `select` does not show."""
        return isinstance(self._socket, ssl.SSLSocket) and self._socket.pending() > 0

    @property
    def renews_login(self) -> bool:
        """Whether `start` is about to log in again. It can do that only when all responses have arrived."""
        return monotonic() >= self.renews_login_at_s

    @property
    def renews_login_at_s(self) -> float:
        return inf if self._login is None else self._session.renew_at_s

    def ask(self, request: Message, response: type[Response], last: int = 32767) -> Response:
        """Send `request` in the newest version that both sides know, at most `last`."""
        return self.send(request, response, self.version(request, last))

    def versions(self) -> dict[int, tuple[int, int]]:
        """First and last version of each API of the broker."""
        if not self._session.versions:
            self.greet()
        return self._session.versions

    def greet(self) -> None:
        """Send the cheapest request, and wait for its response."""
        self.send(ApiVersionsRequest(), ApiVersionsResponse, 0)

    def version(self, request: Message, last: int = 32767) -> int:
        """The newest version of a request that both sides know, at most `last`. Raises UnsupportedApiError if there is none."""
        self.versions()
        if (version := self._session.version(request, 0, last)) is None:
            raise UnsupportedApiError(f"the broker at {self.address} does not support the request {APIS[request.api_key].name} of this client")
        return version

    def allow_any_order(self) -> None:
        """Ask the broker to send each response when it is ready. One before 0.6.0 still `keeps_order`."""
        self.keeps_order = not self._ask_for_any_order().any_order

    def metadata_version(self) -> int | None:
        """Return a number that changes with each topic, setting and right. Only Chronik promises that, from 0.6.0 on; others give None."""
        answer = self._ask_for_any_order()  # only Chronik confirms it, and a single request has no order
        return answer.finalized_features_epoch if answer.any_order else None

    def wall_time_ms(self) -> int | None:
        """Return the time of the broker's clock. Only Chronik reports it, from 0.8.0 on; others give None."""
        request = ApiVersionsRequest(client_software_name=CLIENT_ID, client_software_version="unknown", include_time=True)
        if self.version(request) < 3:
            return None
        time_ms = self.send(request, ApiVersionsResponse, 3).time_ms
        return None if time_ms < 0 else time_ms

    def _ask_for_any_order(self) -> ApiVersionsResponse:
        request = ApiVersionsRequest(client_software_name=CLIENT_ID, client_software_version="unknown", any_order=True)
        return self.send(request, ApiVersionsResponse, 3)

    def send(self, request: Message, response: type[Response], version: int) -> Response:
        """Send `request` in `version` and return the response."""
        self.start(request, version)
        return self.finish(response, version)

    def start(self, request: Message, version: int) -> int:
        """Send a request, and return its correlation id. `finish` returns the responses, in the order of their requests."""
        try:
            if self._login is not None and self.renews_login and not self.in_flight:
                self._log_in(self._login)
            now_s = monotonic()
            self._throttled_s = self._session.throttled_s(now_s)
            self._due_s = now_s + self._throttled_s + getattr(request, "max_wait_ms", 0) / 1000
            self.in_flight += 1
            self._transmit(self._session.encode(request, version))
        except BaseException:
            self.close()
            raise
        return self._session.correlation_id

    def finish(self, response: type[Response], version: int) -> Response:
        """Receive the next response."""
        try:
            found = self._decode(self._receive_frame(), response, version, self.in_flight - 1)
        except BaseException:
            self.close()
            raise
        self.in_flight -= 1
        return found

    def finish_any(self, expected: Mapping[int, type[Response]], version: int) -> tuple[int, Response]:
        """Receive the next response, with its correlation id. `expected`: the class of each that is still to come."""
        try:
            frame = self._receive_frame()
            number = int.from_bytes(frame[:4], "big")
            if number not in expected:
                raise UnansweredError(f"{self.address} responded to request {number}, which is not open")
            found = self._decode(frame, expected[number], version, self._session.correlation_id - number)
        except BaseException:
            self.close()
            raise
        self.in_flight -= 1
        return number, found

    def is_reusable(self) -> bool:
        """Whether it is open and idle. A broker closes idle connections, and a request on one of those would have an unknown result."""
        if self.is_closed or self.in_flight:
            return False
        if self.idle_s > TRUSTED_S:
            with selectors.DefaultSelector() as selector:
                selector.register(self, selectors.EVENT_READ)
                has_ended = bool(selector.select(0))
            if has_ended:
                self.close()
        return not self.is_closed

    def _transmit(self, frame: bytes) -> None:
        rest = memoryview(frame)
        while rest:
            rest = rest[self._transfer(self._socket.send, rest) :]

    def _receive_frame(self) -> bytes:
        size = int.from_bytes(self._receive(4), "big")
        if not 4 <= size <= RESPONSE_BYTES_MAX:
            raise UnansweredError(f"{self.address} is not a Kafka broker, or expects TLS")
        return self._receive(size)

    def _decode(self, frame: bytes, response: type[Response], version: int, later: int) -> Response:
        self._used_s = monotonic()
        try:
            return self._session.decode(frame, response, version, self._used_s, later)
        except ConnectionError as error:
            raise UnansweredError(str(error)) from error
        except ProtocolError as error:
            raise InvalidResponseError(f"a broker sent an invalid response: {error}") from error

    def _receive(self, size: int) -> bytes:
        data = bytearray(size)
        view, filled = memoryview(data), 0
        while filled < size:
            count = self._transfer(self._socket.recv_into, view[filled:])
            if not count:
                raise UnansweredError(f"{self.address} closed the connection without a response", Cause.CLOSED_BY_BROKER)
            filled += count
        return bytes(data)

    def _transfer(self, move: Callable[[memoryview], int], view: memoryview) -> int:
        """Send or receive some bytes, and return their number. It adds up the socket's timeouts, so a pause of this process does not count."""
        waited_s = 0.0
        while True:
            try:
                return move(view)
            except OSError as error:
                is_own_timeout = isinstance(error, TimeoutError) and error.errno is None
                if not is_own_timeout:
                    raise UnansweredError(f"the connection to {self.address} broke: {error}") from error
                waited_s += self._socket.gettimeout() or self._seconds
                if waited_s >= self._seconds:
                    why = f"; a quota delays this client by {self._throttled_s:.1f} s" if self._throttled_s else ""
                    raise UnansweredError(f"{self.address} did not respond in {self._seconds:g} s{why}") from error
            self.watch()

    def close(self) -> None:
        self.is_closed = True
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _set_options(end: socket.socket) -> None:
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE.items():
        with suppress(AttributeError, OSError):  # each system lacks some
            end.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
