"""`chronik task`: long work of the nodes."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from chronik._base.terminal import ONE_LINE
from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.output import table
from cli.progress import ProgressLines

POLL_S = 0.5
BAR_WIDTH = 20
TASKS = {"id": "ID", "what": "WHAT", "state": "STATE", "done": "DONE", "total": "TOTAL", "seconds_left": "SECONDS LEFT", "message": "MESSAGE"}

app = typer.Typer(help="Show and cancel long work of the cluster.", rich_markup_mode=None, no_args_is_help=True)
Id = Annotated[str, typer.Argument(help="Id of the task.", show_default=False)]


def _size(text: str) -> int:
    from chronik._values.size import read_size

    try:
        return read_size(text)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


AtATimeFlag = Annotated[int, typer.Option("--at-a-time", help="Partitions that move at the same time.", min=1, max=1000)]
ThrottleFlag = Annotated[
    int | None,
    typer.Option(
        "--throttle",
        help="Bytes per second that may be copied from and to each node; 0 = no limit.",
        parser=_size,
        metavar="SIZE",
        show_default=False,
    ),
]


def limits(at_a_time: int | None, throttle: int | None) -> dict[str, int]:
    """The fields of a request for the flags that are given."""
    return {name: value for name, value in (("at_a_time", at_a_time), ("bytes_per_second", throttle)) if value is not None}


def describe(task: Mapping[str, Any]) -> str:
    """One line about the progress of a task."""
    left = f", {task['seconds_left']} s left" if task["seconds_left"] is not None and task["state"] == "running" else ""
    message = f": {task['message']}" if task["message"] else ""
    return f"{task['what']}: {task['state']}, {task['done']} of {task['total']} {task['unit']}{left}{message}"


def _status_of(session: Session, task_id: str, exists: bool) -> Any:
    """The node that is asked may be restarting, or may not know the new task yet: try again until the timeout."""
    end = time.monotonic() + session.timeout_s
    while True:
        try:
            return session.admin().get(f"/admin/tasks/{task_id}")
        except CommandError as error:
            if (error.code != Exit.UNREACHABLE and not (exists and error.code == Exit.NOT_FOUND)) or time.monotonic() >= end:
                raise
        time.sleep(POLL_S)


def follow(session: Session, task_id: str, exists: bool = True) -> Answer:
    """Wait for the end of a task. Shows its progress on standard error: a bar on a terminal, otherwise JSON lines."""
    shown, lines = sys.stderr.isatty(), ProgressLines()
    while True:
        task = _status_of(session, task_id, exists)
        if task["state"] != "running":
            if shown:
                print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            return Answer(task, [describe(task)], Exit.OK if task["state"] == "done" else Exit.FAILED)
        if shown:
            bar = "#" * (BAR_WIDTH * task["done"] // max(1, task["total"]))
            line = f"[{bar:{BAR_WIDTH}}] {describe(task)}".translate(ONE_LINE)[: shutil.get_terminal_size().columns - 1]
            print(f"\r\x1b[K{line}", end="", file=sys.stderr, flush=True)
        else:
            lines.maybe_print(task)
        time.sleep(POLL_S)


def run_on_node(session: Session, node_id: int, path: str) -> Answer:
    """Start a task of one node, and wait for its end."""
    return follow(session, session.admin().one_node(node_id).post(path, {})["id"])


@command(app, "list", ADMIN_READ)
def list_tasks(session: Session) -> Answer:
    """List running and finished tasks."""
    rows = session.admin().get("/admin/tasks")
    return Answer(rows, table(rows, TASKS) if rows else ["no tasks"])


@command(app, "wait", ADMIN_READ)
def wait(session: Session, task_id: Id) -> Answer:
    """Wait until a task has ended."""
    return follow(session, task_id, exists=False)


@command(app, "cancel", ADMIN_CHANGE)
def cancel(session: Session, task_id: Id) -> Answer:
    """Cancel a task. Moves that have begun are taken back, and a half-restored topic is removed; what has ended stays."""
    task = session.admin().post(f"/admin/tasks/{task_id}/cancel", {})
    return Answer(task, [describe(task)])


@command(app, "limit", ADMIN_CHANGE)
def limit(
    session: Session,
    task_id: Id,
    at_a_time: Annotated[int | None, typer.Option("--at-a-time", help="Partitions that move at the same time.", min=1, max=1000)] = None,
    throttle: ThrottleFlag = None,
) -> Answer:
    """Change how fast a running task moves partitions."""
    wanted = limits(at_a_time, throttle)
    if not wanted:
        raise usage("nothing to change; add --at-a-time or --throttle")
    task = session.admin().post(f"/admin/tasks/{task_id}/limit", wanted)
    rate = f"{task['bytes_per_second']} bytes per second from and to each node" if task["bytes_per_second"] else "no limit of bytes per second"
    return Answer(task, [f"{task['what']}: {task['at_a_time']} partitions at a time, {rate}"])
