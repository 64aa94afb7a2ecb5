"""One connection to a broker of a mirror's source, on the event loop: TLS, login, and one request at a time."""

from __future__ import annotations

import asyncio
import ssl

from broker.metadata.mirrors import SourceAccess
from broker.mirror.bearer import BearerTokens
from chronik._base.address import join_address
from chronik._kafka.client_session import RESPONSE_BYTES_MAX, ClientSession, LoginRefusedError, Response
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.message import Message
from chronik._kafka.security.credentials import OAUTHBEARER
from chronik._kafka.security.logging_in import Login

CLIENT_ID = "chronik-mirror"
CONNECT_S, SILENCE_S = 10.0, 30.0
GREETING_BYTES_MAX = 1 << 20


class SourceError(Exception):
    """The source cannot be reached, or has refused a request. The text has no secrets."""


class UnsupportedError(SourceError):
    """The source does not know a request."""


class ForbiddenGroupError(SourceError):
    """The mirror's user lacks a right for a group."""


def check_code(code: int, what: str, message: str | None = None) -> None:
    """Raise SourceError unless `code` is 0."""
    if code:
        name = next((known.name for known in ErrorCode if known == code), f"error {code}")
        kind = ForbiddenGroupError if code == ErrorCode.GROUP_AUTHORIZATION_FAILED else SourceError
        raise kind(f"the source answers {name} for {what}" + (f": {message[:300]}" if message else ""))


class _Receiver(asyncio.BufferedProtocol):
    """Receives each response straight into a buffer of its size. `response` gets None when the connection ends."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.response: asyncio.Future[bytearray | None] | None = None
        self.bytes_max = GREETING_BYTES_MAX
        self.received_bytes = 0
        self.closed = False
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._length = self._buffer = bytearray(4)
        self._filled = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(self._buffer)[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self.received_bytes += nbytes
        self._filled += nbytes
        if self._filled < len(self._buffer):
            return
        full, self._buffer, self._filled = self._buffer, self._length, 0
        if full is not self._length:
            self._deliver(full)
        elif self.response is not None and 4 < (size := int.from_bytes(full, "big")) <= self.bytes_max:
            self._buffer = bytearray(size)
        else:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.closed:
            self.ended.set_result(None)
        self.closed = True
        self._deliver(None)

    def close(self) -> None:
        self.transport.abort()
        self.connection_lost(None)

    def _deliver(self, frame: bytearray | None) -> None:
        response, self.response = self.response, None
        if response is not None:
            response.set_result(frame)


class Connection:
    """Connects when it is first used, and again after an error or before its login expires."""

    def __init__(self, address: tuple[str, int], access: SourceAccess, tls: ssl.SSLContext | None, tokens: BearerTokens) -> None:
        self.address = address
        self._access = access
        self._tls = tls
        self._tokens = tokens
        self._lock = asyncio.Lock()
        self._receiver: _Receiver | None = None
        self._session = ClientSession(CLIENT_ID)
        self._closed = False

    async def ask(self, request: Message, response: type[Response], first: int, last: int) -> Response:
        """Send `request` in the newest version from `first` to `last` that the broker knows. Raises SourceError."""
        async with self._lock:
            answered = False
            try:
                receiver = await self._connected()
                if (version := self._session.version(request, first, last)) is None:
                    answered = True
                    raise UnsupportedError(f"the source lacks version {first} of {APIS[request.api_key].name}")
                if throttled_s := self._session.throttled_s(asyncio.get_running_loop().time()):
                    await asyncio.wait([receiver.ended], timeout=throttled_s)
                answer = await self._exchange(receiver, request, response, version)
                answered = True
                return answer
            except (OSError, ProtocolError, UnicodeError, OverflowError) as error:
                raise SourceError(f"broker {join_address(*self.address)} of the source: {str(error) or 'no response'}") from error
            finally:
                if self._receiver is not None and (self._closed or not answered):
                    self._receiver.close()

    def knows(self, request: type[Message], version: int) -> bool:
        """Whether the broker had this version or a later one when it last answered."""
        return self._session.versions.get(request.api_key, (0, -1))[1] >= version

    def close(self) -> None:
        """A request that is running fails."""
        self._closed = True
        if self._receiver is not None:
            self._receiver.close()

    async def _connected(self) -> _Receiver:
        loop = asyncio.get_running_loop()
        if self._receiver is not None and not self._receiver.closed:
            if loop.time() < self._session.renew_at_s:
                return self._receiver
            self._receiver.close()
        password = await self._tokens.get() if self._access.mechanism == OAUTHBEARER else self._access.password
        async with asyncio.timeout(CONNECT_S):
            _, receiver = await loop.create_connection(_Receiver, *self.address, ssl=self._tls)
            self._receiver, self._session = receiver, ClientSession(CLIENT_ID)
            await self._exchange(receiver, ApiVersionsRequest(), ApiVersionsResponse, 0)
            if self._access.mechanism:
                await self._log_in(receiver, Login(self._access.user, password, self._access.mechanism))
        receiver.bytes_max = RESPONSE_BYTES_MAX
        return receiver

    async def _log_in(self, receiver: _Receiver, login: Login) -> None:
        steps = self._session.log_in(login, self._access.extensions)
        try:
            while exchange := await asyncio.to_thread(lambda: next(steps, None)):
                await self._exchange(receiver, *exchange)
        except LoginRefusedError as error:
            if error.offered is not None:
                check_code(error.code, f"a login with {login.mechanism}", f"it accepts {', '.join(error.offered) or 'none on this port'}")
            if login.mechanism != OAUTHBEARER:
                check_code(error.code, "the login", "check user and password")
            self._tokens.on_refused()
            raise ConnectionError("it refuses the issuer's token; check the scope, and the issuer and audience that the source expects") from None

    async def _exchange(self, receiver: _Receiver, request: Message, response: type[Response], version: int) -> Response:
        session, now_s = self._session, asyncio.get_running_loop().time
        body = None if receiver.closed else await _round_trip(receiver, session.encode(request, version), SILENCE_S + session.throttled_s(now_s()))
        if body is None:
            raise ConnectionError("the connection ended without a valid response; the broker has stopped, or expects another security.protocol")
        return session.decode(body, response, version, now_s())


async def _round_trip(receiver: _Receiver, frame: bytes, silence_s: float) -> bytearray | None:
    """Only silence is a timeout: a large response may take long on a slow link."""
    response = receiver.response = asyncio.get_running_loop().create_future()
    receiver.transport.write(frame)
    seen_bytes = -1
    while not response.done():
        if seen_bytes == receiver.received_bytes:
            raise TimeoutError(f"no response for {silence_s:g} s")
        seen_bytes = receiver.received_bytes
        await asyncio.wait([response], timeout=silence_s)
    body: bytearray | None = response.result()
    return body
