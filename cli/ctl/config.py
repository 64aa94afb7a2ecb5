"""`chronik config`: show, set and unset the settings of topics, brokers, groups and client metrics."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import Answer, Session, command, pairs, usage
from cli.ctl.consequences import Yes, confirm_losses
from cli.ctl.exits import warn
from cli.ctl.output import table

if TYPE_CHECKING:
    from chronik._kafka.client.connection.client import Client

app = typer.Typer(help="Manage settings of topics, brokers and groups.", rich_markup_mode=None, no_args_is_help=True)

Kind = Annotated[str, typer.Argument(help="topic, broker, group or client-metrics.", show_default=False)]
Name = Annotated[str, typer.Argument(help="Its name, or the id of the broker; all: every broker.", show_default=False)]
COLUMNS = {"name": "SETTING", "value": "VALUE", "source": "SET BY"}


def _check_kind(kind: str) -> None:
    if kind not in ("topic", "broker", "group", "client-metrics"):
        raise usage(f"'{kind}' has no settings; write topic, broker, group or client-metrics")


@command(app, "show")
def show(
    session: Session, kind: Kind, name: Name, every: Annotated[bool, typer.Option("--all", help="Include settings that have their defaults.")] = False
) -> Answer:
    """Show the changed settings of a topic, broker or group."""
    _check_kind(kind)
    from chronik._kafka.client.administration import topics

    with session.kafka() as client:
        rows = [row for row in topics.settings(client, kind, name) if every or row["changed"]]
    return Answer(rows, table(rows, COLUMNS) if rows else ["all settings have their defaults; --all shows them"])


@command(app, "set")
def set_config(
    session: Session, kind: Kind, name: Name, settings: Annotated[list[str], typer.Argument(help="name=value.", show_default=False)], yes: Yes = False
) -> Answer:
    """Change settings. All of them are changed, or none."""
    _check_kind(kind)
    new = pairs(settings, "setting")
    with session.kafka() as client:
        losses = change_settings(session, client, kind, name, new, (), yes)
    return Answer({"kind": kind, "name": name, "set": new, **losses}, [f"{kind} {name}: {key}={value}" for key, value in new.items()])


@command(app, "unset")
def unset_config(
    session: Session,
    kind: Kind,
    name: Name,
    settings: Annotated[list[str], typer.Argument(help="Names of settings.", show_default=False)],
    yes: Yes = False,
) -> Answer:
    """Put settings back to their defaults."""
    _check_kind(kind)
    with session.kafka() as client:
        warn_of_unknown(client, kind, name, settings)
        losses = change_settings(session, client, kind, name, {}, settings, yes)
    return Answer({"kind": kind, "name": name, "unset": settings, **losses}, [f"{kind} {name}: {key} has its default" for key in settings])


def change_settings(
    session: Session, client: Client, kind: str, name: str, new: Mapping[str, str], unset: Sequence[str], yes: bool
) -> dict[str, Any]:
    """Change settings after a warning of the jobs that this may drop. Returns the JSON field with their counts."""
    from chronik._jobs.client.idle_limits import idle_limits_after
    from chronik._jobs.client.setting_losses import setting_losses
    from chronik._kafka.client.administration import topics

    losses = setting_losses(client, kind, name, {**new, **dict.fromkeys(unset)})
    if losses.queues or losses.uncounted:
        topics.change_settings(client, kind, name, new, unset, validate_only=True)  # a change that is refused drops nothing
    field = confirm_losses(session, losses, f"Change the settings of {kind} {name}?", yes, always_asks=False)
    topics.change_settings(client, kind, name, new, unset)
    if kind == "broker":
        from cli.ctl.setting_advice import warning_for_broker

        for text in filter(None, map(warning_for_broker, new)):
            warn(text)
    for text in idle_limits_after(client, kind, name, new):
        warn(text)
    return field


def warn_of_unknown(client: Client, kind: str, name: str, unset: list[str]) -> None:
    """Brokers accept the removal of any name, so a mistyped one would seem to have worked."""
    from difflib import get_close_matches

    from chronik._kafka.client.administration import topics

    known = [row["name"] for row in topics.settings(client, kind, name)]
    for setting in unset:
        if setting not in known:
            near = "".join(f"; did you mean {one}?" for one in get_close_matches(setting, known, 1))
            warn(f"{kind} {name} has no setting {setting!r}, so nothing is removed{near}")
