"""Logins of clients (SASL). Decides what a connection may send, and ends sessions. `mechanisms/` finds out who the client is.

If its listener requires it, a client must log in. Otherwise it may, so that clients can be prepared before it is required. A connection that
must log in has a `dispatch` of its own, which the login replaces by the ordinary one. So nothing is checked per request.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Callable

from broker.config import PLAIN_LISTENER, ListenerConfig
from broker.io import audit
from broker.metadata.image import MetadataImage
from broker.network.connection import Connection
from broker.network.dispatcher import Dispatcher
from broker.network.listener import KafkaListener
from broker.network.request import API_VERSIONS_KEY, ClientConnection, Request
from broker.security.mechanism import Identity, LoginError, LoginUnavailableError
from broker.security.principals import subject_of, user_of
from broker.security.session import Session
from broker.serving.broker import Broker
from broker.serving.mechanisms.table import Mechanisms
from broker.settings.live import required_mechanisms
from chronik._base.address import canonical_host, host_of
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateResponse
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeResponse
from chronik._kafka.protocol.api_keys import APIS, ApiKey
from chronik._kafka.security.credentials import MECHANISMS, OAUTHBEARER, PLAIN
from wal.entry import Buffer

log = logging.getLogger("chronik_server")

FRAME_BYTES_MAX = 512 * 1024
"""Size limit of requests before the login."""
SWEEP_MS = 1_000
_BEFORE = (API_VERSIONS_KEY, int(ApiKey.SASL_HANDSHAKE))
_DURING = (int(ApiKey.SASL_AUTHENTICATE),)
_BARE_HEAD = struct.Struct(">hhihi")


class Authentication:
    """One per node. `attach` connects it with the listener. Loop thread only."""

    __slots__ = ("_broker", "_dispatch", "_listener", "_listeners", "_required", "_stats", "_sweeping", "mechanisms", "warn")

    def __init__(self, broker: Broker, dispatcher: Dispatcher) -> None:
        self._broker = broker
        self._dispatch = dispatcher.dispatch
        self._stats = dispatcher.stats
        self._listener: KafkaListener | None = None
        self.mechanisms = Mechanisms(broker, dispatcher.stats.troubles)
        self._sweeping = False
        self._listeners: tuple[ListenerConfig, ...] = ()
        self._required: set[str] = set()  # names of the listeners that require a login
        self.warn: Callable[[str], None] = log.warning

    def _mechanisms(self, via: ListenerConfig) -> tuple[str, ...]:
        return required_mechanisms(via, self._broker.settings, self._broker.image.broker_configs, self._broker.node_id)

    def _number(self, name: str) -> int:
        value = self._broker.settings.get(name)
        return value if isinstance(value, int) else 0

    # Connections

    def attach(self, listener: KafkaListener, listeners: tuple[ListenerConfig, ...] = (PLAIN_LISTENER,)) -> None:
        """Guard all connections of `listener`."""
        self._listener, self._listeners = listener, listeners
        self.warn = listener.warn
        listener.opened = self._opened
        self.changed(self._broker.image, self._broker.image)
        for via in listeners:
            if via.issuer is not None:
                self.mechanisms.verifier(via.issuer).maybe_load()  # a wrong URL is in the log before the first login

    def stop(self) -> None:
        self._listener = None
        self.mechanisms.stop()

    def changed(self, old: MetadataImage, new: MetadataImage) -> None:
        """Settings or users may have changed: applies this to the open connections."""
        if self._listener is None:
            return
        for via in self._listeners:
            mechanisms = self._mechanisms(via)
            if bool(mechanisms) != (via.name in self._required):
                self._required ^= {via.name}
                self._switch(via, mechanisms, [one for one in self._listener.connections if one.via.name == via.name])
        if old.users is not new.users:
            for connection in list(self._listener.connections):
                session = connection.session
                if session is not None and session.source == "cluster" and session.user and session.user not in new.users:
                    self._close(connection, f"user {session.user!r} was deleted")
        if old.tokens is not new.tokens:
            self._follow_tokens(list(self._listener.connections), new)

    def _follow_tokens(self, connections: list[Connection], image: MetadataImage) -> None:
        """Sessions end with their delegation tokens, also if these are expired early."""
        for connection in connections:
            session = connection.session
            if session is None or not session.token_id:
                continue
            token = image.tokens.get(session.token_id)
            left_ms = 0 if token is None else token.expiry_ms - self._broker.wall_time_ms()
            if left_ms <= 0:
                self._close(connection, f"the delegation token of {session.user!r} has expired or was deleted")
            else:
                end_ms = self._broker.clock.now_ms() + left_ms
                if end_ms < session.end_ms:
                    session.end_ms, session.ends_with = end_ms, "its token"

    def _switch(self, via: ListenerConfig, mechanisms: tuple[str, ...], connections: list[Connection]) -> None:
        """Logins have become required or optional on a listener."""
        clients = f"clients of {via.name}" if via.name else "clients"
        if mechanisms:
            log.info("%s must log in, with %s", clients, ", ".join(mechanisms))
        else:
            log.warning("%s no longer need to log in", clients)
        if PLAIN in mechanisms and via.tls is None:
            where, remedy = (f"listener {via.name}", "SASL_SSL") if via.name else ("the Kafka port", "set kafka_tls.cert_file")
            log.warning("PLAIN sends passwords in clear text, and %s has no TLS; use SCRAM-SHA-512, or %s", where, remedy)
        if OAUTHBEARER in mechanisms and via.tls is None:
            log.warning("%s send their bearer tokens in clear text; use TLS", clients)
        for connection in connections:
            if via.principal_rules:
                self._close(connection, f"its user now comes from {'a login' if mechanisms else 'its certificate'}")
            elif connection.session is None or not connection.session.user:
                self._opened(connection)
                if mechanisms and any(request.route.key in (ApiKey.FETCH, ApiKey.SHARE_FETCH) for request in connection.slots):
                    self._close(connection, "a login is now required")  # it would still get the next records

    def _opened(self, connection: Connection) -> None:
        via = connection.via
        if connection.session is not None and connection.session.source in ("gateway", "node"):
            self._let_in(connection)
            return
        if via.mechanisms or via.name in self._required:
            connection.dispatch = self._before_login
            connection.frame_limit_bytes = min(connection.frame_limit_bytes, FRAME_BYTES_MAX)
            return
        if via.principal_rules and (certificate := connection.certificate()):
            session = connection.session = Session()
            try:
                session.user, session.source = user_of(subject_of(certificate), via.principal_rules), "certificate"
            except ValueError as error:
                self._count_failure(connection, "certificate", error)
                self._close(connection, str(error))
                return
        self._let_in(connection)

    def _close(self, connection: Connection, why: str) -> None:
        self.warn(f"connection from {connection.peer} closed: {why}")
        connection.close()

    def _let_in(self, connection: ClientConnection) -> None:
        connection.dispatch = self._dispatch
        if self._listener is not None:
            connection.frame_limit_bytes = self._listener.limits.frame_bytes

    def _end_sessions(self) -> None:
        if self._listener is None:
            return
        self._broker.clock.call_later(SWEEP_MS, self._end_sessions)
        now_ms = self._broker.clock.now_ms()
        for connection in self._listener.connections:
            session = connection.session
            if session is not None and 0 < session.end_ms <= now_ms and not session.mechanism:
                connection.dispatch = self._after_session

    # Requests that a connection may send

    def _before_login(self, connection: Connection, frame: Buffer) -> None:
        self._only(_BEFORE, connection, frame, "must log in first; set security.protocol=SASL_PLAINTEXT or SASL_SSL in the client")

    def _after_session(self, connection: Connection, frame: Buffer) -> None:
        session = connection.session or Session()
        self._only(_BEFORE, connection, frame, f"the session of {session.user!r} has ended with {session.ends_with}, and it has not logged in again")

    def _during_login(self, connection: Connection, frame: Buffer) -> None:
        self._only(_DURING, connection, frame, "has not finished its login")

    def _only(self, keys: tuple[int, ...], connection: Connection, frame: Buffer, why: str) -> None:
        key = frame[0] << 8 | frame[1]
        if key in keys:
            self._dispatch(connection, frame)
        else:
            connection.refuse(f"it has sent {APIS[key].name if key in APIS else f'API key {key}'}, but {why}")

    def _bare_token(self, connection: Connection, frame: Buffer) -> None:
        """After SaslHandshake 0, frames have no header. Adds that of SaslAuthenticate 0."""
        self._dispatch(connection, _BARE_HEAD.pack(ApiKey.SASL_AUTHENTICATE, 0, 0, -1, len(frame)) + frame)

    # Login

    def begin(self, request: Request, mechanism: str) -> SaslHandshakeResponse:
        """SaslHandshake: the client names its mechanism."""
        connection = request.connection
        session = connection.session
        if session is not None and session.user and not session.end_ms:
            return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
        offered = self._mechanisms(connection.via) or MECHANISMS
        if mechanism not in offered:
            self.warn(f"connection from {connection.peer} closed: SASL mechanism {mechanism[:40]!r} is not enabled; enabled are {', '.join(offered)}")
            request.close_after = True
            return SaslHandshakeResponse(error_code=ErrorCode.UNSUPPORTED_SASL_MECHANISM, mechanisms=list(offered))
        session = connection.session = session or Session()
        session.mechanism = mechanism
        session.exchange = self.mechanisms.begin(mechanism, connection.via, lambda: connection.closed)
        session.bare = request.api_version == 0
        connection.dispatch = self._bare_token if session.bare else self._during_login
        return SaslHandshakeResponse(mechanisms=list(offered))

    async def respond(self, request: Request, token: bytes) -> SaslAuthenticateResponse:
        """SaslAuthenticate: one message of the login."""
        connection = request.connection
        session = connection.session
        if session is None or session.exchange is None:
            text = "SaslAuthenticate request received after successful authentication"
            return SaslAuthenticateResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message=text)
        if session.refusal is not None:
            return self._refuse(request, session, session.refusal)
        try:
            answer, identity, session.refusal = await session.exchange.respond(token)
            if identity is not None and session.user not in ("", identity.user):
                text = f"Cannot change principals during re-authentication from User.{session.user}: User.{identity.user}"
                raise LoginError("another user than before", text)
        except LoginUnavailableError as error:
            self.warn(f"connection from {connection.peer} closed: {error}")
            request.close()
            return SaslAuthenticateResponse()
        except LoginError as error:
            connection.stop_reading()  # the answer may have to wait for those to earlier requests; until then, there is no second attempt
            await self._failed(connection, session, error)
            return self._refuse(request, session, error)
        response = SaslAuthenticateResponse(error_message=None, auth_bytes=answer)
        if session.refusal is not None:
            await self._failed(connection, session, session.refusal)
        elif identity is not None:
            response.session_lifetime_ms = self._succeeded(connection, session, identity)
        if session.bare:
            request.reply_bare(answer)
        return response

    def _succeeded(self, connection: ClientConnection, session: Session, identity: Identity) -> int:
        """Let the client in; returns the lifetime of its session in ms, 0 = unlimited."""
        self._stats.logins += 1
        configured_ms = connection.via.lifetimes_ms.get(session.mechanism, self._number("connections.max.reauth.ms"))
        lifetime_ms = min(filter(None, (configured_ms, identity.lifetime_ms)), default=0)
        session.user, session.source, session.token_id = identity.user, identity.source, identity.token_id
        session.mechanism, session.exchange = "", None
        session.end_ms = self._broker.clock.now_ms() + lifetime_ms if lifetime_ms else 0
        session.ends_with = "its token" if lifetime_ms == identity.lifetime_ms else "connections.max.reauth.ms"
        if lifetime_ms and not self._sweeping:
            self._sweeping = True
            self._broker.clock.call_later(SWEEP_MS, self._end_sessions)
        self._let_in(connection)
        return lifetime_ms

    async def _failed(self, connection: ClientConnection, session: Session, error: LoginError) -> None:
        """Report it, and wait, which slows down attempts."""
        self._count_failure(connection, session.mechanism, error)
        self.warn(f"connection from {connection.peer} closed: login with {session.mechanism} failed: {error}")
        await asyncio.sleep(self._number("connection.failed.authentication.delay.ms") / 1000)

    def _count_failure(self, connection: ClientConnection, mechanism: str, error: Exception) -> None:
        self._stats.logins_failed += 1
        audit.write("Login", audit.REFUSED, "", canonical_host(host_of(connection.peer)), mechanism=mechanism, reason=str(error))

    def _refuse(self, request: Request, session: Session, error: LoginError) -> SaslAuthenticateResponse:
        """The last answer. Then the connection is closed."""
        if session.bare:
            request.close()
        request.close_after = True
        text = error.public or f"Authentication failed during authentication due to invalid credentials with SASL mechanism {session.mechanism}"
        return SaslAuthenticateResponse(error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=text)
