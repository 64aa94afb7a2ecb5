"""The commands for nodes on this machine, and their flags. Each command imports its implementation only when it runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.certificates import commands as certificates

if TYPE_CHECKING:
    from cli.config import Settings

app = typer.Typer(
    name="chronik-server",
    help="A Kafka-compatible broker in which every partition is a Raft group. Without a command it starts one node.",
    no_args_is_help=False,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
)
debug_app = typer.Typer(help="Inspect the files of a stopped or running node. Read-only.", rich_markup_mode=None, no_args_is_help=True)
admin_app = typer.Typer(help="Repair a stopped node.", rich_markup_mode=None, no_args_is_help=True)
config_app = typer.Typer(help="Check or print the configuration.", rich_markup_mode=None, no_args_is_help=True)
app.add_typer(debug_app, name="debug")
app.add_typer(admin_app, name="admin")
app.add_typer(config_app, name="config")
app.add_typer(certificates.app, name="certificates")

ConfigFlag = Annotated[
    str | None, typer.Option("--config", help="TOML file or server.properties. Default: CHRONIK_CONFIG, then /etc/chronik/chronik.toml.")
]
EnvFileFlag = Annotated[  # only for the help: `cli.main` takes it out of the arguments
    list[str] | None, typer.Option("--env-file", help="File with NAME=value lines; may be repeated. The environment overrides it.")
]
KafkaPortFlag = Annotated[str | None, typer.Option("--kafka-port", help="Port of the Kafka listener.")]
KafkaHostFlag = Annotated[str | None, typer.Option("--kafka-host", help="Address that the Kafka listener binds.")]
AdminPortFlag = Annotated[str | None, typer.Option("--admin-port", help="HTTP port for health, administration and metrics.")]
AdminHostFlag = Annotated[str | None, typer.Option("--admin-host", help="Address that the admin listener binds.")]
DataDirFlag = Annotated[str | None, typer.Option("--data-dir", help="Data directory.")]
AdvertisedHostFlag = Annotated[
    str | None,
    typer.Option(
        "--advertised-host", help="Host or host:port for clients. Default: the host of the Raft address; on a single machine, the one that they used."
    ),
]
NodeIdFlag = Annotated[str | None, typer.Option("--node-id", help="Id of this node in its cluster, 0 to 65535.")]
NodeAddrFlag = Annotated[str | None, typer.Option("--node-addr", help="Address that the Raft listener binds, as host:port.")]
AdvertisedNodeFlag = Annotated[str | None, typer.Option("--advertised-node-addr", help="Raft address that other nodes connect to, as host:port.")]
SeedFlag = Annotated[list[str] | None, typer.Option("--seed", help="A node to contact first, as id@host:port; may be repeated.")]
SetFlag = Annotated[
    list[str] | None, typer.Option("--set", help="Set any key of the file, as in cluster.raft.election_timeout_ms=1500; may be repeated.")
]
KafkaSettingFlag = Annotated[list[str] | None, typer.Option("--kafka-setting", help="Set a Kafka broker setting, as name=value; may be repeated.")]
RestoreFlag = Annotated[str | None, typer.Option("--restore-from", help="URL of a backup with which a new cluster begins.")]
RestoreAtFlag = Annotated[
    str | None, typer.Option("--restore-at", help="With --restore-from: take the newest backup at or before this time, as in 2026-12-17T09:30 or 2h.")
]
PartialFlag = Annotated[bool, typer.Option("--allow-partial", help="With --restore-from: go on without missing or damaged objects.")]
PathFlag = Annotated[Path, typer.Option("--path", help="File or directory of the log.")]
TextOrJson = Annotated[str, typer.Option("--format", help="text or json.")]


def _pairs(items: Sequence[str] | None, flag: str) -> dict[str, str]:
    from cli.config import ConfigError

    pairs: dict[str, str] = {}
    for item in items or ():
        name, equals, value = item.partition("=")
        if not equals or not name.strip():
            raise ConfigError([f"{flag} '{item}' is not name=value"])
        pairs[name.strip()] = value.strip()
    return pairs


def _settings(config: str | None, flags: dict[str, Any], extra: Sequence[str] | None, kafka: Sequence[str] | None) -> Settings:
    from cli.config import find_file, load

    given: dict[str, Any] = {name: value for name, value in flags.items() if value not in (None, [])}
    given.update(_pairs(extra, "--set"))
    return load(given, os.environ, find_file(config, os.environ), _pairs(kafka, "--kafka-setting"))


def _warn(settings: Settings) -> None:
    for warning in settings.warnings:
        print(f"warning: {warning}", file=sys.stderr)


def _path(typed: Path, flag: str) -> Path:
    from chronik._values.path import read_path
    from cli.config import ConfigError

    try:
        return read_path(str(typed))
    except ValueError as error:
        raise ConfigError([f"{flag} {error}"]) from None


def _text_or_json(output_format: str) -> str:
    """Check the value of --format."""
    from cli.config import ConfigError

    if output_format not in ("text", "json"):
        raise ConfigError([f"--format is {output_format!r}, but must be one of text, json"])
    return output_format


def _version_and_exit(wanted: bool) -> None:
    if wanted:
        version()
        raise typer.Exit


@app.callback()
def root(
    show_version: Annotated[bool, typer.Option("--version", help="Print the version and exit.", callback=_version_and_exit, is_eager=True)] = False,
    env_file: EnvFileFlag = None,
) -> None:
    """Global flags."""


@app.command()
def version() -> None:
    """Print version, protocols and, if known, revision."""
    from broker.version import describe

    print(describe())


def _check_restore_flags(restore_from: str | None, restore_at: str | None, allow_partial: bool) -> None:
    if restore_from is None and (allow_partial or restore_at is not None):
        from cli.exits import Exit, StartError

        raise StartError(Exit.USAGE, f"{'--allow-partial' if allow_partial else '--restore-at'} needs --restore-from")


@app.command()
def start(
    config: ConfigFlag = None,
    env_file: EnvFileFlag = None,
    kafka_port: KafkaPortFlag = None,
    kafka_host: KafkaHostFlag = None,
    admin_port: AdminPortFlag = None,
    admin_host: AdminHostFlag = None,
    data_dir: DataDirFlag = None,
    advertised_host: AdvertisedHostFlag = None,
    node_id: NodeIdFlag = None,
    node_addr: NodeAddrFlag = None,
    advertised_node_addr: AdvertisedNodeFlag = None,
    seed: SeedFlag = None,
    workers: Annotated[str | None, typer.Option("--workers", help="Worker processes, each a broker of its own; auto: one per core.")] = None,
    log: Annotated[str | None, typer.Option("--log", help="Log level, or target=level pairs.")] = None,
    log_format: Annotated[str | None, typer.Option("--log-format", help="text or json.")] = None,
    kafka_setting: KafkaSettingFlag = None,
    extra: SetFlag = None,
    restore_from: RestoreFlag = None,
    restore_at: RestoreAtFlag = None,
    take_over: Annotated[bool, typer.Option("--take-over", help="With --restore-from: lock the old cluster out of that URL.")] = False,
    allow_partial: PartialFlag = False,
) -> None:
    """Start one node. Without a configuration it is a single-node broker."""
    flags: dict[str, Any] = {
        "kafka_port": kafka_port,
        "kafka_host": kafka_host,
        "admin_port": admin_port,
        "admin_host": admin_host,
        "data_dir": data_dir,
        "advertised_host": advertised_host,
        "cluster.node_id": node_id,
        "cluster.node_addr": node_addr,
        "cluster.advertised_node_addr": advertised_node_addr,
        "cluster.seed_nodes": seed,
        "workers.count": workers,
        "log": log,
        "log_format": log_format,
    }
    settings = _settings(config, flags, extra, kafka_setting)
    _check_restore_flags(restore_from, restore_at, allow_partial)
    if restore_from is not None:
        from cli import restore
        from cli.config import node_config

        restore.run(node_config(settings), restore.read_request(restore_from, restore_at, take_over, allow_partial))
    elif take_over:
        from cli.exits import Exit, StartError

        raise StartError(Exit.USAGE, "--take-over needs --restore-from; for a cluster with data, use chronik remote take-over")
    from cli.start import run

    raise typer.Exit(run(settings))


@app.command()
def dev(
    nodes: Annotated[int, typer.Option("--nodes", help="Number of nodes.")] = 3,
    workers: Annotated[int, typer.Option("--workers", help="Worker processes of each node, each a broker of its own.")] = 1,
    kafka_port: Annotated[int, typer.Option("--kafka-port", help="Kafka port of node 1. Each further node adds 10; Raft uses the next port.")] = 9092,
    admin_port: Annotated[int, typer.Option("--admin-port", help="Admin port of node 1. Each further node adds 10.")] = 8080,
    data_dir: Annotated[Path, typer.Option("--data-dir", help="Directory for data and logs; kept between starts.")] = Path("chronik-dev"),
    output_format: Annotated[str, typer.Option("--format", help="Output when all nodes are ready: text (a banner) or json (one line).")] = "text",
    restart: Annotated[bool, typer.Option("--restart", help="Restart nodes that crash. By default they stay down.")] = False,
    kafka_setting: KafkaSettingFlag = None,
    restore_from: RestoreFlag = None,
    restore_at: RestoreAtFlag = None,
    allow_partial: PartialFlag = False,
    host: Annotated[
        str | None,
        typer.Option(
            "--host",
            help="Address that Kafka, registry and REST proxy bind. 0.0.0.0 opens them to all.",
            show_default="127.0.0.1; in the image 0.0.0.0",
        ),
    ] = None,
    advertised_host: Annotated[str | None, typer.Option("--advertised-host", help="Host for clients; unset: the address that they used.")] = None,
) -> None:
    """Run a cluster as local processes, by default on loopback. Ctrl-C stops it."""
    from cli.config import load
    from cli.dev import DevOptions, run
    from cli.hosts import hosts_of_dev

    settings = _pairs(kafka_setting, "--kafka-setting")
    _warn(load({}, {}, None, settings))
    _text_or_json(output_format)
    _check_restore_flags(restore_from, restore_at, allow_partial)
    raise typer.Exit(
        run(
            DevOptions(
                nodes,
                kafka_port,
                admin_port,
                _path(data_dir, "--data-dir"),
                output_format,
                restart,
                settings,
                workers=workers,
                restore_from=restore_from,
                restore_at=restore_at,
                allow_partial=allow_partial,
                hosts=hosts_of_dev(host, advertised_host),
            )
        )
    )


@app.command("remove-lost-node")
def remove_lost_node(
    lost: Annotated[int, typer.Argument(help="Id of the node whose disk is lost.")],
    config: ConfigFlag = None,
    data_dir: DataDirFlag = None,
) -> None:
    """Remove a lost node from groups of two voters. Run it on the other node while that is stopped. The lost node must never start again."""
    from cli.lost_node import run

    raise typer.Exit(run(_settings(config, {"data_dir": data_dir}, None, None), lost))


@admin_app.command("force-membership")
def force_membership(
    node_id: Annotated[int, typer.Option("--node-id", help="Id of the node that continues. Its data directory is used.")],
    members: Annotated[str, typer.Option("--members", help="""The new members, as '{"voters":[1],"learners":[]}'.""")],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would continue and what would be lost.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    config: ConfigFlag = None,
    data_dir: DataDirFlag = None,
) -> None:
    """Continue with one node after a majority was lost for good. Run it on that node while it is stopped. Records can be lost."""
    from cli.force_membership import run

    raise typer.Exit(run(_settings(config, {"data_dir": data_dir}, None, None), node_id, members, dry_run, yes))


@debug_app.command("wal-dump")
def wal_dump(
    path: PathFlag,
    output_format: TextOrJson = "text",
    first: Annotated[str, typer.Option("--from", help="First entry: its index, or the offset of a record as in offset:100.")] = "",
    last: Annotated[str, typer.Option("--to", help="Last entry, as for --from.")] = "",
    records: Annotated[bool, typer.Option("--records", help="Decode the records.")] = False,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new entries, until Ctrl-C.")] = False,
) -> None:
    """Print every entry: segment, position, term, index, type, base offset, record count, size, checksum state.

    For a partition's file or folder, as in data/wal/__meta, these are all of its entries, also those that are still in the journal.
    """
    from cli.debug import DumpOptions, dump

    raise typer.Exit(dump(_path(path, "--path"), _text_or_json(output_format), DumpOptions(first, last, records, follow)))


@debug_app.command("wal-verify")
def wal_verify(path: PathFlag, output_format: TextOrJson = "text") -> None:
    """Verify checksums and continuity of the log. Reports file, position and reason of any damage."""
    from cli.debug import verify

    raise typer.Exit(verify(_path(path, "--path"), _text_or_json(output_format)))


@debug_app.command("wal-stats")
def wal_stats(path: PathFlag, output_format: TextOrJson = "text") -> None:
    """Print segments, entries, bytes, first and last index and term, record counts, sizes."""
    from cli.debug import stats

    raise typer.Exit(stats(_path(path, "--path"), _text_or_json(output_format)))


@config_app.command("check")
def config_check(config: ConfigFlag = None, extra: SetFlag = None, kafka_setting: KafkaSettingFlag = None) -> None:
    """Validate the configuration file and the environment, and report every problem."""
    from cli.config import find_file
    from cli.preflight import check_machine

    settings = _settings(config, {}, extra, kafka_setting)
    try:
        check_machine(settings)
    finally:
        _warn(settings)
    print(f"configuration is valid ({find_file(config, os.environ) or 'no file; defaults and environment'})")


@config_app.command("print")
def config_print(
    config: ConfigFlag = None,
    origin: Annotated[bool, typer.Option("--origin", help="Also print the origin of each value.")] = False,
    extra: SetFlag = None,
    kafka_setting: KafkaSettingFlag = None,
) -> None:
    """Print the effective configuration as TOML."""
    from cli.config.render import toml_lines

    settings = _settings(config, {}, extra, kafka_setting)
    _warn(settings)
    for line in toml_lines(settings, origin):
        print(line)
