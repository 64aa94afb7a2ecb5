"""The commands for a running cluster. `chronik`, `kraft-ctl` and `chronikctl` run them."""

from __future__ import annotations

import io
import sys
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from chronik._command.catalog import SECTIONS
from cli.ctl import (
    acl,
    backup,
    bench,
    cluster,
    config,
    console,
    context,
    data,
    diagnostics,
    doctor,
    export,
    files,
    group,
    jobs,
    lag,
    latency,
    membership,
    mirror,
    moves,
    node,
    quota,
    recovery,
    remote,
    schedules,
    schema,
    sql,
    task,
    tokens,
    top,
    topic,
    upgrade,
    user,
)
from cli.help import help_text
from cli.output import discard_output

NAMES = ("kraft-ctl", "chronikctl", "chronik")
ADDRESS_FLAGS = ("--bootstrap-server", "-b", "--admin", "-a", "--registry", "--context")
COMMON_FLAGS = (*ADDRESS_FLAGS, "--token", "--user", "--sasl-mechanism", "--tls-ca", "--tls-cert", "--command-config", "--format", "--timeout")


class Commands(TyperGroup):
    """Lists the commands by section, and accepts the common flags before a command's name."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        for title, section in SECTIONS.items():
            names = [name for name in section if name in self.commands]
            if not names:
                continue
            width = formatter.width - 6 - max(map(len, names))
            with formatter.section(title):
                formatter.write_dl([(name, self.commands[name].get_short_help_str(width)) for name in names])

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, self._with_flags_last(args))

    def _with_flags_last(self, arguments: list[str]) -> list[str]:
        """An alias can name all addresses of a cluster. So a command that takes one of these addresses ignores early flags that it lacks."""
        found: Any = self
        words: list[str] = []
        early: list[tuple[str, list[str]]] = []
        rest = list(arguments)
        while rest and hasattr(found, "commands"):
            name, equals, _ = rest[0].partition("=")
            if name in COMMON_FLAGS:
                length = 1 if equals else 2
                early.append((name, rest[:length]))
                del rest[:length]
            elif rest[0] in found.commands:
                found = found.commands[rest[0]]
                words.append(rest.pop(0))
            else:
                return [*words, *rest]
        taken = {name for parameter in found.params for name in parameter.opts}
        if "--cluster-config" in taken:  # its --command-config is that of another cluster
            early = [(name, [flag[0].replace("--command-config", "--cluster-config", 1), *flag[1:]]) for name, flag in early]
        has_address = any(name in taken and name in ADDRESS_FLAGS for name, _ in early)
        flags = [part for name, flag in early if name in taken or not has_address for part in flag]
        return [*words, *flags, *rest]


app = typer.Typer(
    name="kraft-ctl",
    cls=Commands,
    context_settings={"help_option_names": ["--help", "-h"]},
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


def _version_and_exit(wanted: bool) -> None:
    if wanted:
        from broker.version import describe

        print(describe())
        raise typer.Exit


@app.callback()
def root(
    show_version: Annotated[bool, typer.Option("--version", help="Print the version and exit.", callback=_version_and_exit, is_eager=True)] = False,
) -> None:
    """Global flags."""


data.add_to(app)
data.add_to(topic.app)
sql.add_to(app)
export.add_to(app)
bench.add_to(app)
cluster.add_to(app)
jobs.add_to(app, group.app)
schedules.add_to(app)
lag.add_to(app)
latency.add_to(app)
top.add_to(app)
doctor.add_to(app)
console.add_to(app)
membership.add_to(app)
moves.add_to(app)
node.add_to(app)
files.add_to(app)
diagnostics.add_to(app)
recovery.add_to(app)


def main() -> None:
    """Run the command of this process, and exit."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding.startswith(("ascii", "cp")):  # no locale, or a code page of Windows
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
    from chronik._processes import use_utf8  # the help does not wait for this import

    use_utf8()
    app(prog_name=name)
