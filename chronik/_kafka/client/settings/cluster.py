"""Turns what a user has given into the addresses, the login and the TLS context of a cluster.

Precedence: a single setting, the URL, the properties file, tokens in the environment. `contexts.py` completes the settings first.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from functools import cached_property
from pathlib import Path
from ssl import SSLContext
from typing import Any

import msgspec

from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.errors import Cause
from chronik._kafka.client.settings.addresses import addresses_of
from chronik._kafka.client.settings.errors import SettingError, reading
from chronik._kafka.client.settings.logins import PASSWORD, read_login
from chronik._kafka.client.settings.renewing import RenewingContext
from chronik._kafka.client.settings.tls import tls_of_options
from chronik._kafka.client.settings.url import ClusterUrl, is_url, read_url
from chronik._kafka.security.client_access import ClientAccess, client_context, request_grant
from chronik._kafka.security.client_properties import read_access
from chronik._kafka.security.credentials import OAUTHBEARER
from chronik._values.address import LOCAL_CLUSTER
from chronik._values.path import read_path
from chronik._values.text import bare

SYSTEM = "system"
"""In place of a file: the authorities of this machine."""
READ_STORES_S = 5
_NO_URL = ClusterUrl([], None, None, None, None)

AskPassword = Callable[[str], str]
"""Takes the question. It is called only if no setting or variable has the password."""


def never_ask(_question: str) -> str:
    raise SettingError(f"a password is needed; set {PASSWORD}")


@dataclass(frozen=True)
class ClusterSettings:
    """The addresses, login and TLS files of a cluster, as a user has written them.

    `servers`: addresses or a URL. `client_file`: the properties of a Java or librdkafka client. Methods raise SettingError.
    """

    servers: str = field(default=LOCAL_CLUSTER, repr=False)
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    sasl_mechanism: str | None = None
    tls_ca: str | None = None
    tls_cert: str | None = None
    client_file: str | None = None
    takes_tokens: bool = True
    """Whether a token in the environment is the login if no setting asks for one."""

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> ClusterSettings:
        """Ignores the keys of other settings."""
        return cls(**{one.name: given[one.name] for one in fields(cls) if given.get(one.name) is not None})

    def checked(self, ask_password: AskPassword = never_ask) -> tuple[tuple[tuple[str, int], ...], Access]:
        """The brokers and the access to them, which has the TLS and the login that their addresses ask for."""
        addresses = addresses_of(self.servers, "servers")
        access = self.access(ask_password)
        if any(one.tls for one in addresses) and access.tls is None:
            raise SettingError("{servers} asks for TLS; add {tls_ca} with a file of trusted certificates, or {tls_ca} system")
        if any(one.scheme.startswith("sasl_") for one in addresses) and access.login is None:
            raise SettingError("{servers} asks for a login; add {user}")
        return tuple((one.host, one.port) for one in addresses), access

    def access(self, ask_password: AskPassword = never_ask) -> Access:
        return Access(self.login(ask_password), self.tls())

    def login(self, ask_password: AskPassword = never_ask) -> Login | None:
        """With OAUTHBEARER in the properties file, this asks the issuer for a token."""
        url = self._url
        if self.user and url.user and self.user != url.user:
            raise SettingError("{user} is {given}, but the URL names {named}; give only one of the two", given=self.user, named=url.user)
        user = self.user or url.user
        mechanism = self.sasl_mechanism if self.sasl_mechanism is not None else url.mechanism
        if url.password and not user and (mechanism or "").upper() != OAUTHBEARER:
            raise SettingError("{servers} has a password, but no user; write user:password@host:port")
        if not user and self.file is not None and self.file.mechanism:
            return _login_of_file(self.file)
        if not user and mechanism is None and not self.takes_tokens:
            return None
        return read_login(user, mechanism, ask_password, self.password or url.password)

    def tls(self) -> SSLContext | None:
        options = self._url.tls_options
        if self.tls_cert and not self.tls_ca and options is None:
            raise SettingError("{tls_cert} needs {tls_ca}: the certificates that the brokers must have")
        if self.tls_ca or self.tls_cert or options:
            return self._tls_of_files(options or {})
        if self.file is not None and self.file.tls:
            try:
                return _tls_of_properties(self.file, read_path(str(self.client_file)).absolute())
            except (OSError, ValueError) as error:
                raise SettingError("{client_file}: its key store or trust store cannot be used: {why}", why=error) from error
        return None if options is None else tls_of_options(options)

    @cached_property
    def file(self) -> ClientAccess | None:
        """What the properties file says."""
        if not self.client_file:
            return None
        with reading("{client_file}"):
            return read_access(read_path(self.client_file))[0]

    @cached_property
    def _url(self) -> ClusterUrl:
        with reading("{servers}"):
            return read_url(self.servers) if is_url(self.servers) else _NO_URL

    def _tls_of_files(self, of_url: Mapping[str, str]) -> SSLContext:
        options = dict(of_url)
        if self.tls_ca:
            with reading("{tls_ca}"):
                options["ca_certs"] = "" if bare(self.tls_ca) == SYSTEM else str(read_path(self.tls_ca))
        if self.tls_cert:
            with reading("{tls_cert}"):
                options |= {"certfile": str(read_path(self.tls_cert)), "keyfile": ""}
        with reading("{tls_ca}" if self.tls_ca else "{tls_cert}" if self.tls_cert else "{servers}"):
            return tls_of_options(options)


def _tls_of_properties(access: ClientAccess, path: Path) -> SSLContext:
    """Only the properties know where the stores are, so a new connection reads them all again, at most every READ_STORES_S."""
    return RenewingContext(lambda: client_context(access), lambda: client_context(read_access(path)[0]), lambda: time.monotonic() // READ_STORES_S)


def _login_of_file(access: ClientAccess) -> Login:
    if access.mechanism != OAUTHBEARER:
        return Login(access.user, access.password, access.mechanism)
    try:
        return Login("", request_grant(access).access_token, OAUTHBEARER, extensions=access.extensions)
    except (OSError, ValueError, msgspec.DecodeError) as error:
        template = "the issuer gives no token: {why}; check sasl.oauthbearer.token.endpoint.url, the client id and its secret"
        raise SettingError(template, Cause.NO_ISSUER if isinstance(error, OSError) else Cause.DENIED, why=error) from error
