"""Turns the arguments of `chronik.sql` into a source. They mean what the flags of `kraft-ctl` mean, and have the same variables.

Contexts and client properties, with their key stores and token issuers, are read by `kraft-ctl` in a process of its own: it needs the broker's
packages for that, which a user's process cannot import.
"""

from __future__ import annotations

import getpass
import os
import re
import ssl
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from chronik._base.tls import secret_file, tls_context
from chronik._formats.registry import RegistryClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.connection.login_settings import PASSWORD, read_login
from chronik._sql.errors import SqlError
from chronik._sql.kafka_source import HttpRegistry, KafkaSource
from chronik._values.address import LOCAL_CLUSTER, LOCAL_REGISTRY, read_http_service, read_service, shared_path
from chronik._values.path import read_path
from chronik._values.text import bare

FLAGS = {
    "bootstrap_servers": "--bootstrap-server",
    "registry": "--registry",
    "user": "--user",
    "sasl_mechanism": "--sasl-mechanism",
    "tls_ca": "--tls-ca",
    "tls_cert": "--tls-cert",
    "command_config": "--command-config",
    "context": "--context",
}
"""By argument. Its variable is CHRONIKCTL_ and its name in upper case."""
PATIENCE_TIMEOUTS = 3
"""A scan waits so many timeouts: one for a broker that hangs, and the rest for an election."""


class TlsTexts(msgspec.Struct):
    """TLS of a properties file. `trust_pem` "": the certificates of the machine."""

    check_host: bool
    trust_pem: str
    key_pem: str
    key_password: str


class Settings(msgspec.Struct):
    """The flags, completed from the context. `login` and `tls`: those of the properties file, if no flag replaces them."""

    servers: str = LOCAL_CLUSTER
    registry: str | None = None
    user: str | None = None
    sasl_mechanism: str | None = None
    tls_ca: str | None = None
    tls_cert: str | None = None
    login: Login | None = None
    tls: TlsTexts | None = None


def connect(arguments: Mapping[str, Any], password: str | None, timeout_s: float) -> KafkaSource:
    """`arguments`: those of FLAGS; None if not given. Connects at the first request. Raises SqlError."""
    given = {name: _text(arguments.get(name)) or os.environ.get(f"CHRONIKCTL_{name.upper()}") or None for name in FLAGS}
    may_use_context = given["context"] or (not given["bootstrap_servers"] and _has_contexts())
    if may_use_context or given["command_config"]:
        settings = _ask_kraft_ctl(given)
    else:
        settings = Settings(given["bootstrap_servers"] or LOCAL_CLUSTER, given["registry"], given["user"], given["sasl_mechanism"])
        settings = msgspec.structs.replace(settings, tls_ca=given["tls_ca"], tls_cert=given["tls_cert"])
    try:
        access = Access(settings.login or read_login(settings.user, settings.sasl_mechanism, _ask_password, password), _tls(settings))
        if password and (access.login is None or access.login.password != password):
            raise ValueError("password needs user, or sasl_mechanism='OAUTHBEARER' if it is a token")
        return KafkaSource(_client(settings.servers, access, timeout_s), registry_of(settings.servers, settings.registry, access, timeout_s))
    except ValueError as error:
        raise SqlError("query", with_arguments(str(error))) from None


def registry_of(servers: str, addresses: str | None, access: Access, timeout_s: float) -> HttpRegistry | None:
    """Only the local cluster has a default: for any other it would have the wrong schemas. Raises ValueError."""
    if addresses is None and servers != LOCAL_CLUSTER:
        return None
    text = LOCAL_REGISTRY if addresses is None else addresses
    return HttpRegistry(RegistryClient(read_http_service(text, "registry"), shared_path(text), timeout_s, access), is_guessed=addresses is None)


def with_arguments(text: str) -> str:
    """A message of the command line, for Python."""
    names = {flag: name for name, flag in FLAGS.items()} | {"--since": "since"}
    return re.sub("|".join(names), lambda found: f"{names[found[0]]}=", text)


def _text(value: Any) -> str | None:
    """Addresses may be a list, and files a Path."""
    if isinstance(value, list | tuple):
        return ",".join(value)
    return None if value is None else os.fspath(value)


def _client(servers: str, access: Access, timeout_s: float) -> Client:
    addresses = read_service(servers, "servers")
    if any(one.tls for one in addresses) and access.tls is None:
        raise ValueError("the address of the brokers asks for TLS; set tls_ca to a file of trusted certificates, or to 'system'")
    if any(one.scheme.startswith("sasl_") for one in addresses) and access.login is None:
        raise ValueError("the address of the brokers asks for a login; set user")
    return Client([(one.host, one.port) for one in addresses], timeout_s, access=access)


def _has_contexts() -> bool:
    folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return bool(os.environ.get("CHRONIKCTL_CONFIG")) or Path(folder, "chronik", "contexts.json").exists()


def _ask_kraft_ctl(given: Mapping[str, str | None]) -> Settings:
    flags = [f"{FLAGS[name]}={value}" for name, value in given.items() if value]
    command = [sys.executable, "-P", str(Path(__file__).parents[1] / "ctl.py"), "sql", "--print-settings", "--format=json", *flags]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise SqlError("query", with_arguments(done.stderr.decode(errors="replace").strip().removeprefix("error: ")))
    return msgspec.json.decode(done.stdout, type=Settings)


def _ask_password(question: str) -> str:
    if sys.stdin is None or not sys.stdin.isatty():
        raise ValueError(f"a password is needed; pass password=, or set {PASSWORD}")
    return getpass.getpass(question)


def _tls(settings: Settings) -> ssl.SSLContext | None:
    if settings.tls_cert and not settings.tls_ca:
        raise ValueError("tls_cert needs tls_ca: the certificates that the brokers must have")
    if not settings.tls_ca:
        return None if settings.tls is None else _tls_of_texts(settings.tls)
    try:
        context = tls_context(ca_file=None if bare(settings.tls_ca) == "system" else str(read_path(settings.tls_ca)))
        if settings.tls_cert:
            context.load_cert_chain(read_path(settings.tls_cert))
    except OSError as error:
        files = " and ".join(filter(None, (settings.tls_ca, settings.tls_cert)))
        raise ValueError(f"TLS cannot be set up with {files}: {error.strerror or error}") from None
    return context


def _tls_of_texts(texts: TlsTexts) -> ssl.SSLContext:
    """`kraft-ctl` has checked them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if texts.trust_pem else tls_context()
    if texts.trust_pem:
        context.load_verify_locations(cadata=texts.trust_pem)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Java, a trusted certificate need not be a root
    if texts.key_pem:
        with secret_file(texts.key_pem.encode()) as path:
            context.load_cert_chain(path, password=lambda: texts.key_password)
    context.check_hostname = texts.check_host
    return context
