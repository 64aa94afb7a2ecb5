"""`chronik context`: names for clusters."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated

import typer

from chronik._values.path import read_path
from cli.ctl.command import LOCAL, Answer, Session, command, usage
from cli.ctl.exits import reading, warn
from cli.ctl.output import table

if TYPE_CHECKING:
    from chronik._kafka.client.settings.contexts import Contexts

COLUMNS = {"name": "NAME", "current": "CURRENT", "servers": "BOOTSTRAP SERVERS", "admin": "ADMIN", "user": "USER"}

app = typer.Typer(help="Keep addresses of clusters by name.", rich_markup_mode=None, no_args_is_help=True)
Name = Annotated[str, typer.Argument(help="Name of the context.", show_default=False)]


def _contexts() -> Contexts:
    from chronik._kafka.client.settings.contexts import Contexts

    return Contexts(warn)


@command(app, "set", LOCAL)
def set_context(
    session: Session,
    name: Name,
    servers: Annotated[str | None, typer.Option("--bootstrap-server", "-b", help="Brokers, as host:port,host:port, or as a URL.")] = None,
    admin: Annotated[str | None, typer.Option("--admin", "-a", help="Admin addresses, as host:port,host:port.")] = None,
    token: Annotated[str | None, typer.Option("--token", help="admin.token of the nodes.")] = None,
    user: Annotated[str | None, typer.Option("--user", help="User to log in as. Passwords are not stored.")] = None,
    sasl_mechanism: Annotated[str | None, typer.Option("--sasl-mechanism", help="SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER.")] = None,
    tls_ca: Annotated[str | None, typer.Option("--tls-ca", help="File of trusted certificates, or system.")] = None,
    tls_cert: Annotated[str | None, typer.Option("--tls-cert", help="File with certificate and key of the client.")] = None,
    registry: Annotated[str | None, typer.Option("--registry", help="Addresses of the schema registry.")] = None,
    client_file: Annotated[str | None, typer.Option("--command-config", help="File with a client's properties for TLS and login.")] = None,
) -> Answer:
    """Create or change a context.

    An empty value removes what was stored.
    """
    from chronik._kafka.client.settings.addresses import addresses_of
    from chronik._kafka.client.settings.contexts import FIELDS
    from chronik._kafka.client.settings.url import without_secrets
    from chronik._values.secret import read_token

    contexts = _contexts()
    for key, text in (("servers", servers), ("admin", admin), ("registry", registry)):
        if text:
            addresses_of(text, key)
    if servers and without_secrets(servers) != servers:
        raise usage("a context stores no password; leave it out of the URL, and set CHRONIKCTL_PASSWORD")
    with reading("--token"):
        token = token and read_token(token)
    with reading("--tls-ca or --tls-cert"):
        files = [os.path.abspath(read_path(file)) if file and file != "system" else file for file in (tls_ca, tls_cert)]
    with reading("--command-config"):
        client_file = client_file and os.path.abspath(read_path(client_file))
    given = dict(zip(FIELDS, (servers, admin, token, user, sasl_mechanism, *files, registry, client_file), strict=True))
    merged = contexts.named.get(name, {}) | {key: value for key, value in given.items() if value is not None}
    if not any(map(merged.get, ("servers", "admin", "registry"))):
        raise usage("a context needs an address; add --bootstrap-server, --admin or --registry")
    contexts.named[name] = {key: value for key, value in merged.items() if value}
    contexts.save()
    return Answer({"name": name}, [f"saved context {name}"])


@command(app, "use", LOCAL)
def use(session: Session, name: Annotated[str | None, typer.Argument(help="Name of the context. Default: none.")] = None) -> Answer:
    """Choose the context of further commands."""
    contexts = _contexts()
    if name is not None:
        contexts.get(name)
    contexts.current = name
    contexts.save()
    return Answer({"name": name}, [f"commands use context {name}" if name else "commands use CHRONIK_URL if it is set, or else the local cluster"])


@command(app, "list", LOCAL)
def list_contexts(session: Session) -> Answer:
    """List the contexts, without their tokens."""
    from chronik._kafka.client.settings.contexts import FIELDS

    contexts = _contexts()
    rows = [
        {"name": name, "current": name == contexts.current, **{key: one.get(key) for key in FIELDS if key != "token"}}
        for name, one in sorted(contexts.named.items())
    ]
    return Answer(rows, table(rows, COLUMNS) if rows else ["no contexts"])


@command(app, "delete", LOCAL)
def delete(session: Session, name: Name) -> Answer:
    """Delete a context."""
    contexts = _contexts()
    contexts.get(name)
    del contexts.named[name]
    if contexts.current == name:
        contexts.current = None
    contexts.save()
    return Answer({"name": name}, [f"deleted context {name}"])
