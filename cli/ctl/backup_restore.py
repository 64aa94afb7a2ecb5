"""`kraft-ctl backup restore`: brings one topic back from a backup, into the running cluster."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from cli.ctl.command import ADMIN_CHANGE, Answer, Session, command
from cli.ctl.moves import NoWaitFlag
from cli.ctl.task import ThrottleFlag, follow
from cli.ctl.times import local_now, parse_time, show_time

Topic = Annotated[str, typer.Argument(help="Name of the topic in the backup.", show_default=False)]
AtFlag = Annotated[
    str | None,
    typer.Option(
        "--at",
        help="Take the newest backup at or before this time, such as 2026-12-17T09:30 or 30m (ago). Default: the newest that has the topic.",
        metavar="TIME",
        show_default=False,
    ),
]
AsFlag = Annotated[str | None, typer.Option("--as", help="Name of the restored topic. Default: its own.", metavar="NAME", show_default=False)]
StaleFlag = Annotated[bool, typer.Option("--allow-stale", help="Accept partitions that had no leader when the backup was made.")]


def add_to(app: typer.Typer) -> None:
    command(app, "restore", ADMIN_CHANGE)(restore)


def restore(
    session: Session,
    topic: Topic,
    at: AtFlag = None,
    name: AsFlag = None,
    throttle: ThrottleFlag = None,
    allow_stale: StaleFlag = False,
    no_wait: NoWaitFlag = False,
) -> Answer:
    """Restore one topic from a backup, with its offsets and settings. Overwrites nothing."""
    at_ms = None if at is None else parse_time(at, local_now())
    request = {"topic": topic, "name": name, "at_ms": at_ms, "bytes_per_second": throttle or 0, "allow_stale": allow_stale}
    started = session.admin().post("/admin/backups/restore", request)
    task_id = started["task"]
    begun = f"task {task_id} restores {started['name']} from backup {started['backup_number']} of {show_time(started['backup_time_ms'])}"
    if no_wait:
        return Answer(started, [begun, *started["remarks"], f"to follow it: kraft-ctl task wait {task_id}"])
    if sys.stderr.isatty():
        print(f"{begun}; to stop it: kraft-ctl task cancel {task_id}", file=sys.stderr)
    ended = follow(session, task_id)
    return Answer({**started, **ended.data}, ended.text, ended.code)
