"""The commands of `kraft-ctl`, which is also installed as `chronikctl`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import typer

from cli.ctl import (
    acl,
    bench,
    cluster,
    config,
    context,
    data,
    diagnostics,
    doctor,
    files,
    group,
    lag,
    latency,
    membership,
    moves,
    node,
    recovery,
    task,
    top,
    topic,
    user,
)

NAMES = ("kraft-ctl", "chronikctl")

app = typer.Typer(
    name="kraft-ctl",
    help="Administers Chronik clusters; topics, groups and records also of any other Kafka-compatible cluster.",
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    no_args_is_help=True,
)
app.add_typer(topic.app, name="topic")
app.add_typer(group.app, name="group")
app.add_typer(config.app, name="config")
app.add_typer(context.app, name="context")
app.add_typer(task.app, name="task")
app.add_typer(user.app, name="user")
app.add_typer(acl.app, name="acl")


data.add_to(app)
bench.add_to(app)
cluster.add_to(app)
lag.add_to(app)
latency.add_to(app)
top.add_to(app)
doctor.add_to(app)
membership.add_to(app)
moves.add_to(app)
node.add_to(app)
files.add_to(app)
diagnostics.add_to(app)
recovery.add_to(app)


def help_text(arguments: Sequence[str], name: str) -> str | None:
    """The help of the command that `arguments` name, None if they are not `COMMAND --help`.

    Typer would parse the flags first, for which it imports pydantic: that takes longer than everything else.
    """
    *words, last = arguments or [""]
    if last != "--help":
        return None
    found = typer.main.get_command(app)
    place = typer.Context(found, info_name=name)
    for word in words:
        inner = getattr(found, "commands", {}).get(word)
        if inner is None:
            return None
        found, place = inner, typer.Context(inner, info_name=word, parent=place)
    return found.get_help(place)


def main() -> None:
    """Run the command of this process, and exit."""
    name = Path(sys.argv[0]).name
    name = name if name in NAMES else NAMES[0]
    text = help_text(sys.argv[1:], name)
    if text is not None:
        print(text)
        return
    app(prog_name=name)
