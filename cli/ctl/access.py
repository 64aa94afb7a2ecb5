"""Logins of the commands, and passwords that they ask for. A password is never a flag: other users of the machine could see it."""

from __future__ import annotations

import getpass
import ssl
import sys
from functools import cache
from pathlib import Path

from chronik import _processes as processes
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.connection.login_settings import PASSWORD, read_login
from chronik._values.lines import read_lines
from chronik._values.path import read_path
from chronik._values.secret import read_secret
from chronik._values.text import bare
from cli.ctl.exits import reading, usage
from wal.system import tls_context

SYSTEM = "system"


def access_of(
    user: str | None = None,
    sasl_mechanism: str | None = None,
    tls_ca: str | None = None,
    tls_cert: str | None = None,
    client_file: str | None = None,
) -> Access:
    """From the flags of a command. Asks for the password if it is not in the environment. `client_file`: --command-config."""
    return Access(login_of(user, sasl_mechanism, client_file), tls_of(tls_ca, tls_cert, client_file))


def login_of(user: str | None, sasl_mechanism: str | None, client_file: str | None) -> Login | None:
    """--user has precedence over the file, and the file over tokens in the environment."""
    if client_file and not user:
        from cli.ctl.command_config import CommandConfig

        if login := CommandConfig(client_file).login():
            return login
    try:
        return read_login(user, sasl_mechanism, ask_password)
    except ValueError as error:
        raise usage(str(error)) from None


def tls_of(tls_ca: str | None, tls_cert: str | None, client_file: str | None) -> ssl.SSLContext | None:
    """--tls-ca has precedence over the file."""
    if tls_cert and not tls_ca:
        raise usage("--tls-cert needs --tls-ca: the certificates that the brokers must have")
    if client_file and not tls_ca:
        from cli.ctl.command_config import CommandConfig

        return CommandConfig(client_file).tls()
    return _tls(tls_ca, tls_cert) if tls_ca else None


def _tls(authorities: str, certificate: str | None) -> ssl.SSLContext:
    with reading("--tls-ca"):
        ca_file = "" if bare(authorities) == SYSTEM else str(read_path(authorities))
    with reading("--tls-cert"):
        cert_file = str(read_path(certificate)) if certificate else ""
    try:
        context = tls_context(ca_file=ca_file or None)
        if cert_file:
            context.load_cert_chain(cert_file)
    except OSError as error:
        from broker.config import TlsConfig
        from broker.io.pem import find_mistake

        why = find_mistake(TlsConfig(cert_file=cert_file, ca_file=ca_file)) or error.strerror or error
        raise usage(f"--tls-ca {authorities}{f', --tls-cert {certificate}' if certificate else ''}: {why}") from error
    return context


@cache
def ask_password(question: str) -> str:
    """From a prompt without an echo, also if the standard input has records. Without a terminal, there is nobody to ask."""
    try:
        Path(processes.TERMINAL).open("rb").close()
    except OSError:
        raise usage(f"a password is needed; set {PASSWORD}") from None
    return getpass.getpass(question)


def new_password(user: str) -> str:
    """From a prompt, twice; without a terminal the first line of the standard input."""
    if not sys.stdin.isatty():
        with reading("the password"):
            try:
                password = read_secret(next(read_lines(sys.stdin.buffer), [b""])[0].decode())
            except UnicodeDecodeError:
                raise ValueError("is not Unicode text; save it as UTF-8") from None
    else:
        password = getpass.getpass(f"New password of {user}: ")
        if password and getpass.getpass("Again: ") != password:
            raise usage("the passwords differ; nothing was changed")
    if not password:
        raise usage("no password was given; type it, or send it to the standard input")
    return password
