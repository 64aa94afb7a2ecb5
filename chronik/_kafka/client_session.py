"""The client's side of one Kafka connection: frames, versions, the login and its renewal, and throttling.

It does no I/O and reads no clock. The blocking client runs it on a socket, and `broker.mirror.connection` on the event loop.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterable, Iterator
from math import inf
from typing import TypeVar

from chronik._kafka.protocol._generated.api_versions import ApiVersionsResponse
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from chronik._kafka.protocol.message import Message
from chronik._kafka.security.credentials import OAUTHBEARER, PLAIN
from chronik._kafka.security.logging_in import Login, ScramClient, bearer_message, plain_token

RESPONSE_BYTES_MAX = 256 << 20
"""Larger lengths come from other services: "HTTP" read as a length is 1.2 GB."""
RENEWAL_SHARE, RENEWAL_S_MIN = 0.8, 1.0
"""A login is renewed after this share of its lifetime. Kafka refuses more than one renewal a second (KIP-368)."""

Response = TypeVar("Response", bound=Message)
Exchange = tuple[Message, type[Message], int]
"""A request, the class of its response, and their version."""


class LoginRefusedError(Exception):
    """`offered` has the broker's mechanisms if it has refused the mechanism, and is None if it has refused the credentials."""

    def __init__(self, code: int, message: str | None = None, offered: list[str] | None = None) -> None:
        self.code, self.message, self.offered = code, message, offered


class ClientSession:
    """`versions` has the first and last version of each API, once a response to ApiVersions is decoded."""

    def __init__(self, client_id: str) -> None:
        self.versions: dict[int, tuple[int, int]] = {}
        self.renew_at_s = inf
        self._client_id = client_id.encode()
        self._correlation_id = 0
        self._throttled_until_s = -inf
        self._auth_bytes = b""

    @property
    def correlation_id(self) -> int:
        """That of the last request."""
        return self._correlation_id

    def version(self, request: Message, first: int, last: int) -> int | None:
        """Return the newest version from `first` to `last` that both sides know."""
        lowest, highest = self.versions.get(request.api_key, (0, -1))
        version = min(highest, request.max_version, last)
        return version if version >= max(lowest, request.min_version, first) else None

    def throttled_s(self, now_s: float) -> float:
        """Return how much longer the broker reads no request because of a quota (KIP-219)."""
        return max(0.0, self._throttled_until_s - now_s)

    def encode(self, request: Message, version: int) -> bytes:
        """Return the frame of the next request, with its length."""
        self._correlation_id = (self._correlation_id + 1) & 0x7FFFFFFF
        head = struct.pack(">hhih", request.api_key, version, self._correlation_id, len(self._client_id)) + self._client_id
        parts = head, b"\0" if version >= request.first_flexible_version else b"", request.encode(version)
        return b"".join((sum(map(len, parts)).to_bytes(4, "big"), *parts))

    def decode(self, frame: bytes | bytearray, response: type[Response], version: int, now_s: float, later: int = 0) -> Response:
        """Return the response in a frame without its length. Raises ConnectionError, ProtocolError or LoginRefusedError.

        `later`: the number of requests that were encoded after the one that it answers.
        """
        expected = (self._correlation_id - later) & 0x7FFFFFFF
        if (found := int.from_bytes(frame[:4], "big")) != expected:
            raise ConnectionError(f"the broker responded to request {found}, not {expected}")
        has_tags = version >= response.first_flexible_version and response.api_key != ApiVersionsResponse.api_key
        answer = response.decode(frame, 5 if has_tags else 4, version)[0]
        self._note(answer, now_s)
        return answer

    def _note(self, answer: Message, now_s: float) -> None:
        self._throttled_until_s = now_s + getattr(answer, "throttle_time_ms", 0) / 1000
        match answer:
            case ApiVersionsResponse():
                self.versions = {api.api_key: (api.min_version, api.max_version) for api in answer.api_keys}
            case SaslHandshakeResponse() if answer.error_code:
                raise LoginRefusedError(answer.error_code, offered=answer.mechanisms)
            case SaslAuthenticateResponse() if answer.error_code:
                raise LoginRefusedError(answer.error_code, answer.error_message)
            case SaslAuthenticateResponse():
                self._auth_bytes = answer.auth_bytes
                self.renew_at_s = now_s + max(RENEWAL_S_MIN, RENEWAL_SHARE * answer.session_lifetime_ms / 1000 or inf)

    def log_in(self, login: Login, extensions: Iterable[str] = ()) -> Iterator[Exchange]:
        """Yield the requests of a login or a renewal. Decode each response before the next step, which may hash a password."""
        self.renew_at_s = inf
        yield SaslHandshakeRequest(mechanism=login.mechanism), SaslHandshakeResponse, 1
        if login.mechanism == PLAIN:
            yield from self._send_token(plain_token(login))
        elif login.mechanism == OAUTHBEARER:
            if (yield from self._send_token(bearer_message(login, extensions))):
                yield from self._send_token(b"\x01")  # confirms the refusal, and gets its error
        else:
            scram = ScramClient(login)
            try:
                challenge = yield from self._send_token(scram.first())
                scram.check((yield from self._send_token(scram.last(challenge))))
            except (ValueError, KeyError) as error:
                raise ConnectionError(f"the login has failed: {error}") from error

    def _send_token(self, token: bytes) -> Generator[Exchange, None, bytes]:
        yield SaslAuthenticateRequest(auth_bytes=token), SaslAuthenticateResponse, 1
        return self._auth_bytes
