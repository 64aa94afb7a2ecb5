"""`chronik quota`: how much each client may use."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from cli.ctl.command import Answer, CommandError, Exit, Session, command, usage
from cli.ctl.exits import warn
from cli.ctl.output import table

if TYPE_CHECKING:
    from chronik._kafka.security.quotas import Entity, Quotas

app = typer.Typer(help="Manage quotas: how much each client may use.", rich_markup_mode=None, no_args_is_help=True)

DEFAULT = "*"
COLUMNS = {"user": "USER", "client_id": "CLIENT ID", "ip": "IP", "quota": "QUOTA", "value": "VALUE"}

UserFlag = Annotated[str | None, typer.Option("--for-user", help="A user; '*': the default for each user.")]
ClientFlag = Annotated[str | None, typer.Option("--for-client", help="A client id; '*': the default for each id.")]
IpFlag = Annotated[str | None, typer.Option("--for-ip", help="An IP address; '*': the default for each address.")]


@command(app, "list")
def list_quotas(session: Session, for_user: UserFlag = None, for_client: ClientFlag = None, for_ip: IpFlag = None) -> Answer:
    """List quotas: all, or those that are set for the given names."""
    from chronik._kafka.client.administration import quotas

    _warn_of_names(for_user, for_client)
    wanted = set(_entity(for_user, for_client, for_ip, required=False))
    with session.kafka() as client:
        return _answer({entity: values for entity, values in quotas.find(client).items() if wanted.issubset(entity)})


@command(app, "set")
def set_quotas(
    session: Session,
    values: Annotated[list[str], typer.Argument(help="NAME=VALUE, for each broker.", show_default=False)],
    for_user: UserFlag = None,
    for_client: ClientFlag = None,
    for_ip: IpFlag = None,
) -> Answer:
    """Set quotas.

    Names: producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate, connection_creation_rate.

    For example: chronik quota set producer_byte_rate=10MiB --for-user ann
    """
    from chronik._kafka.client.administration import quotas

    _warn_of_names(for_user, for_client)
    entity, wanted = _entity(for_user, for_client, for_ip), dict(map(_value, values))
    with session.kafka() as client:
        quotas.change(client, entity, wanted)
    return _answer({entity: wanted})


@command(app, "unset")
def unset(
    session: Session,
    names: Annotated[list[str], typer.Argument(help="Names of quotas.", show_default=False)],
    for_user: UserFlag = None,
    for_client: ClientFlag = None,
    for_ip: IpFlag = None,
) -> Answer:
    """Remove quotas: repeat the flags that set them."""
    from chronik._kafka.client.administration import quotas

    entity, wanted = _entity(for_user, for_client, for_ip), set(map(_name, names))
    with session.kafka() as client:
        found = {name: value for name, value in quotas.find(client).get(entity, {}).items() if name in wanted}
        if not found:
            raise CommandError(Exit.NOT_FOUND, "there is no such quota; `chronik quota list` shows those that exist")
        quotas.change(client, entity, dict.fromkeys(found))
    return _answer({entity: found}, "removed:")


def _entity(user: str | None, client_id: str | None, ip: str | None, required: bool = True) -> Entity:
    from chronik._kafka.security.quotas import CLIENT_ID, IP, USER, entity_of

    names = {USER: user, CLIENT_ID: client_id, IP: ip}
    entity = entity_of((kind, None if name == DEFAULT else name) for kind, name in names.items() if name is not None)
    if (required and not entity) or (ip is not None and len(entity) > 1):
        raise usage("say whose quota it is: give --for-user, --for-client or both, or --for-ip alone")
    return entity


def _warn_of_names(user: str | None, client_id: str | None) -> None:
    """Any text is a name, so these forms are not refused."""
    if user is not None and user.lower().startswith("user:"):
        warn(f"quotas name a user without User:, so this is not the user {user[5:]!r}")
    for name in filter(None, (user, client_id)):
        if name != DEFAULT and ("*" in name or name == "<default>" or name != name.strip()):
            warn(f"{name!r} matches only exactly this name; '*' alone is the default for all")


def _name(name: str) -> str:
    from chronik._kafka.security.quotas import ALL_QUOTAS

    if name not in ALL_QUOTAS:
        raise usage(f"there is no quota {name!r}; known are {', '.join(ALL_QUOTAS)}")
    return name


def _value(text: str) -> tuple[str, float]:
    from chronik._kafka.security.quotas import FETCH, PRODUCE
    from chronik._values.size import read_size

    name, _, value = text.partition("=")
    is_size = _name(name) in (PRODUCE, FETCH)
    try:
        return name, float(read_size(value) if is_size else value)
    except ValueError, OverflowError:
        raise usage(f"{text!r} has no valid value; write for example {name}={'10MiB' if is_size else '10'}") from None


def _answer(quotas: Quotas, *heading: str) -> Answer:
    from chronik._kafka.security.quotas import ENTITY_TYPES

    rows = []
    for entity in sorted(quotas, key=lambda entity: [(kind, name or "") for kind, name in reversed(entity)]):
        names = {kind: name or DEFAULT for kind, name in entity}
        whose = {kind.replace("-", "_"): names.get(kind) for kind in ENTITY_TYPES}
        rows += [{**whose, "quota": key, "value": int(value) if value.is_integer() else value} for key, value in sorted(quotas[entity].items())]
    return Answer(rows, [*heading, *table(rows, COLUMNS)] if rows else ["no quotas"])
