"""The commands of `kraft-ctl`, which is also installed as `chronikctl`."""

from __future__ import annotations

import io
import sys
from pathlib import Path

import typer

from cli.ctl import (
    acl,
    backup,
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
    mirror,
    moves,
    node,
    quota,
    recovery,
    remote,
    schema,
    task,
    tokens,
    top,
    topic,
    upgrade,
    user,
)
from cli.help import help_text
from cli.output import discard_output
from wal import system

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
app.add_typer(tokens.app, name="token")
app.add_typer(quota.app, name="quota")
app.add_typer(schema.app, name="schema")
app.add_typer(mirror.app, name="mirror")
app.add_typer(upgrade.app, name="upgrade")
app.add_typer(remote.app, name="remote")
app.add_typer(backup.app, name="backup")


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


def main() -> None:
    """Run the command of this process, and exit."""
    system.use_utf8()
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding == "ascii":  # no locale is set up, and names may have any character
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")
    name = Path(sys.argv[0]).name.removesuffix(".exe")
    name = name if name in NAMES else NAMES[0]
    text = help_text(app, sys.argv[1:], name)
    if text is not None:
        try:
            print(text, flush=True)
        except BrokenPipeError:
            discard_output()
        return
    app(prog_name=name)
