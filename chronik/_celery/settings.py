"""Reads the URL and the options of a kombu connection: brokers, login, TLS, and the names of the topics."""

from __future__ import annotations

import re
import ssl
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from kombu.utils.url import parse_url

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.security.credentials import MECHANISMS, SHA_512

SCHEME, TLS_SCHEME = "chronik", "chroniks"
PORT = 9092
TIMEOUT_S = 10.0
NAMESPACE = "celery"
CLIENT_ID = "celery"
NAME_CHARACTERS_MAX = 150
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_TLS_OPTIONS = ("ca_certs", "certfile", "keyfile", "password", "cert_reqs", "check_hostname")
_RETRY_OPTIONS = ("max_retries", "interval_start", "interval_step", "interval_max", "retry_errors", "connect_retries_timeout", "errback", "callback")
"""Transport options that kombu itself reads or adds."""
_MET_OPTIONS = ("confirm_publish",)
"""Options for other brokers that ask for what Chronik always does."""


class SettingWarning(UserWarning):
    """An option of Celery or kombu has no effect with Chronik."""


_warned: set[str] = set()
_silent: set[tuple[str, int]] = set()
"""Of the process, because kombu makes a new connection for each retry."""
_known: dict[tuple[tuple[str, int], ...], tuple[tuple[str, int], ...]] = {}
"""All brokers, by those that a URL names."""


def warn_once(text: str) -> None:
    """Once in a process, whatever the filters of `warnings` say: Celery's workers show every repetition."""
    if text not in _warned:
        _warned.add(text)
        warnings.warn(text, SettingWarning, stacklevel=2)


@dataclass(frozen=True, slots=True)
class Names:
    """The topics and the group of one namespace, which is the path of the URL."""

    namespace: str

    def topic(self, queue: str) -> str:
        """A name that no topic can have gets a digest, so that different queues stay different."""
        if not _PLAIN_NAME.fullmatch(queue) or len(queue) > NAME_CHARACTERS_MAX:
            readable = re.sub(r"[^A-Za-z0-9.-]", "-", queue)[:NAME_CHARACTERS_MAX]
            queue = f"{readable}-{sha256(queue.encode()).hexdigest()[:8]}"
        return f"{self.namespace}.{queue}"

    @property
    def group(self) -> str:
        return f"{self.namespace}.workers"

    @property
    def dead_letters(self) -> str:
        return f"dlq.{self.group}"

    @property
    def messages(self) -> str:
        return f"{self.namespace}._messages"

    @property
    def bindings(self) -> str:
        return f"{self.namespace}._bindings"


@dataclass(frozen=True, slots=True)
class Settings:
    servers: tuple[tuple[str, int], ...]
    access: Access
    names: Names
    timeout_s: float

    def client(self, seconds: float | None = None) -> Client:
        servers = (*self.servers, *_known.get(self.servers, ()))
        return Client(servers, seconds or self.timeout_s, access=self.access, client_id=CLIENT_ID, silent=_silent)

    def find_brokers(self) -> None:
        """Later clients of this process then know all brokers, and so work when those of the URL have died. Raises what `Client` raises."""
        with self.client() as client:
            client.metadata([])
        _known[self.servers] = tuple(client.brokers.values())


def read_settings(connection: Any) -> Settings:
    """`connection`: a `kombu.Connection`. Raises ValueError."""
    options = connection.transport_options
    for name in options.keys() - {"timeout", *_RETRY_OPTIONS, *_MET_OPTIONS}:
        warn_once(f"the transport option {name!r} has no effect with Chronik; remove it from broker_transport_options")
    timeout_s = options.get("timeout", TIMEOUT_S)
    if not isinstance(timeout_s, int | float) or not 0 < timeout_s < 86_400:
        raise ValueError(f"the transport option 'timeout' is {timeout_s!r}; give a number of seconds above 0")
    tls = _tls(connection.ssl, connection.transport_cls == TLS_SCHEME)
    return Settings(_servers(connection), Access(_login(connection), tls), _names(connection.virtual_host), timeout_s)


def _servers(connection: Any) -> tuple[tuple[str, int], ...]:
    """Of all URLs, so that the first that responds is used without a failover by kombu."""
    found = [(connection.hostname, connection.port)]
    for url in connection.alt:
        parts = parse_url(url if "://" in url else f"{SCHEME}://{url}")
        found.append((parts["hostname"], parts["port"]))
    return tuple(dict.fromkeys((host or "localhost", int(port or PORT)) for host, port in found))


def _names(path: str | None) -> Names:
    namespace = (path or "").strip("/") or NAMESPACE
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9-]{0,63}", namespace):
        raise ValueError(f"the broker's URL ends with {path!r}, which begins the names of the topics; use up to 64 letters, digits and hyphens")
    return Names(namespace)


def _login(connection: Any) -> Login | None:
    mechanism = (connection.login_method or SHA_512).upper()
    if mechanism not in MECHANISMS:
        raise ValueError(f"the login method is {connection.login_method!r}; choose from {', '.join(MECHANISMS)}")
    password = connection.password() if callable(connection.password) else connection.password
    if not connection.userid and not password:
        return None
    if not password or not connection.userid:
        raise ValueError(f"a login needs a user and a password: {SCHEME}://user:password@host:{PORT}")
    return Login(connection.userid, password, mechanism)


def _tls(given: Mapping[str, Any] | ssl.SSLContext | bool | None, is_demanded: bool) -> ssl.SSLContext | None:
    """`given`: `broker_use_ssl`, with the keys for RabbitMQ or those for Redis. The broker's certificate is checked unless it says otherwise."""
    if isinstance(given, ssl.SSLContext):
        return given
    if not given and not is_demanded:
        return None
    options = {name.removeprefix("ssl_"): value for name, value in given.items()} if isinstance(given, Mapping) else {}
    unknown = sorted(options.keys() - set(_TLS_OPTIONS))
    if unknown:
        raise ValueError(f"the TLS option {unknown[0]!r} is not supported; use {', '.join(_TLS_OPTIONS)}, or pass an ssl.SSLContext")
    try:
        context = ssl.create_default_context(cafile=options.get("ca_certs"))
        if options.get("certfile"):
            context.load_cert_chain(options["certfile"], options.get("keyfile"), options.get("password"))
    except OSError as error:
        files = ", ".join(str(options[name]) for name in ("ca_certs", "certfile", "keyfile") if options.get(name))
        raise ValueError(f"the files for TLS cannot be used ({files}): {error}") from error
    checks_certificate = options.get("cert_reqs", ssl.CERT_REQUIRED) not in (ssl.CERT_NONE, "none", "CERT_NONE")
    context.check_hostname = checks_certificate and bool(options.get("check_hostname", True))
    context.verify_mode = ssl.CERT_REQUIRED if checks_certificate else ssl.CERT_NONE
    return context
