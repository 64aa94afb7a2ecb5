"""`chronik export`: keeps a Delta table current with a topic."""

from __future__ import annotations

from typing import Annotated

import typer

from cli.ctl.command import RECORDS, Answer, Session, command, pairs
from cli.ctl.exits import CommandError, Exit, reading, usage
from cli.ctl.sql import TYPE_HELP

INTERVAL = "30s"
_STORAGE_HELP = "A setting of the object store, as name=value: aws_endpoint_url=http://minio:9000. Variables such as AWS_ACCESS_KEY_ID act, too."
_UPSERT_HELP = "Keep one row for each key, with its newest record. Tombstones and the deletes of Debezium remove the row."
_REBUILD_HELP = "First write the table again from its own rows, with columns that hold them all, and with --type and --partition-by."
_SKIP_HELP = "Go on although records are damaged or were deleted before their export, or the topic was created again or restored."


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "export", RECORDS)(export)


def export(
    session: Session,
    topic: Annotated[str, typer.Argument(help="The topic.")],
    delta: Annotated[str, typer.Option("--delta", metavar="TABLE", help="The Delta table: a directory, or a URL such as s3://lake/orders.")],
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep the table current until Ctrl-C.")] = False,
    interval: Annotated[str | None, typer.Option("--interval", help="With --follow: the time between commits.", show_default=INTERVAL)] = None,
    since: Annotated[str | None, typer.Option("--since", help="Where a new table begins: 2026-12-17T09:30, or 30m (ago).")] = None,
    upsert: Annotated[bool, typer.Option("--upsert", help=_UPSERT_HELP)] = False,
    partition_by: Annotated[str | None, typer.Option("--partition-by", metavar="day", help="Partition by the UTC day of the records' times.")] = None,
    types: Annotated[list[str] | None, typer.Option("--type", metavar="FIELD=TYPE", help=TYPE_HELP)] = None,
    rebuild: Annotated[bool, typer.Option("--rebuild", help=_REBUILD_HELP)] = False,
    skip_gap: Annotated[bool, typer.Option("--skip-gap", help=_SKIP_HELP)] = False,
    group: Annotated[str | None, typer.Option("--group", help="The group that shows its lag.", show_default="export.TOPIC.ID")] = None,
    storage: Annotated[list[str] | None, typer.Option("--storage", help=_STORAGE_HELP)] = None,
    no_registry: Annotated[bool, typer.Option("--no-registry", help="Use no schema registry; a value that names a schema does not fit.")] = False,
) -> Answer:
    """Copy the new records of a topic to a Delta table.

    Each committed record becomes one row, also after a crash or beside another export. The position is kept in the table.
    """
    from chronik import _extras
    from chronik._values.duration import read_duration_ms
    from cli.ctl.times import local_now, parse_time

    if interval is not None and not follow:
        raise usage("--interval needs --follow")
    with reading("--interval"):
        interval_s = read_duration_ms(interval or INTERVAL, 1000) / 1000
    if interval_s <= 0 or not delta.strip():
        raise usage("--interval must be above 0" if delta.strip() else "--delta is empty; name a directory or a URL")
    if partition_by not in (None, "day"):
        raise usage(f"--partition-by is '{partition_by}', but can only be day. For other partitions, create the table empty with them")
    missing = _extras.missing("delta", "export")
    if missing is not None:
        raise CommandError(Exit.FAILED, missing)
    from cli.ctl.export_running import Plan, run

    since_ms = None if since is None else parse_time(since, local_now())
    plan = Plan(
        topic=topic,
        uri=delta,
        storage=pairs(storage, "--storage"),
        interval_s=interval_s if follow else None,
        since_ms=since_ms,
        skips_gap=skip_gap,
        group=group,
        uses_registry=not no_registry,
        is_upsert=upsert,
        by_day=partition_by is not None,
        types=pairs(types, "--type"),
        rebuilds=rebuild,
    )
    return run(session, plan)
