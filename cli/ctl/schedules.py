"""`chronik schedules`. It speaks only the Kafka protocol, so CHRONIK_URL is all that it needs."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import Answer, CommandError, Exit, Session, command, usage
from cli.ctl.output import counted, table

if TYPE_CHECKING:
    from chronik._kafka.client.connection.client import Client

ACTIONS = ("run", "remove")
COLUMNS = {
    "name": "NAME",
    "rule": "RULE",
    "status": "STATUS",
    "processes": "PROCESSES",
    "last_run": "LAST RUN",
    "success": "LAST SUCCESS",
    "next_run": "NEXT RUN",
}


def add_to(app: typer.Typer) -> None:
    command(app, "schedules")(schedules)


def schedules(
    session: Session,
    action: Annotated[str | None, typer.Argument(metavar="[ACTION]", help="run or remove.", show_default=False)] = None,
    name: Annotated[str | None, typer.Argument(metavar="[NAME]", help="The schedule, as the list shows it.", show_default=False)] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """List schedules, and run or remove one.

    run starts a run now, and leaves the next tick as it is. remove deletes a stopped schedule, with its unfinished run and its dead letters.
    """
    from chronik._topics.schedules import operating

    if action is not None and (action not in ACTIONS or name is None):
        raise usage("write `chronik schedules` for the list, `chronik schedules run NAME` or `chronik schedules remove NAME`")
    with session.kafka() as client:
        names, silent = operating.list_names(client)
        if name is None:
            return _listing([operating.describe(client, one, client) for one in names], silent)
        if name not in names and not silent:
            raise CommandError(Exit.NOT_FOUND, f"there is no schedule {name}, or you may not see it; `chronik schedules` lists them")
        try:
            return _run(client, name) if action == "run" else _remove(session, client, name, yes)
        except operating.ScheduleError as error:
            raise CommandError(Exit.NOT_FOUND if error.code == "not_found" else Exit.FAILED, f"{error}; {error.hint}") from None


def _listing(rows: list[dict[str, Any]], silent: list[int]) -> Answer:
    """A list with a gap does not exit with 0."""
    shown = [row | {"last_run": _last_run(row.get("last")), "success": _last_success(row), "next_run": _next_run(row)} for row in rows]
    text = table(shown, COLUMNS) if rows else ["No schedules."]
    text += [f"{row['name']} is unknown: {row['problem']}" for row in rows if "problem" in row]
    text += [line for row in rows for line in _explanations(row)]
    text += [f"Broker {node} does not respond; schedules may be missing." for node in silent]
    is_complete = not silent and not any("problem" in row for row in rows)
    return Answer({"schedules": rows, "silent": silent}, text, Exit.OK if is_complete else Exit.FAILED)


def _explanations(row: dict[str, Any]) -> list[str]:
    name = row["name"]
    lines = [f"{name}: {notice['reason']}; {notice['action']}" for notice in row.get("notices", ())]
    if row["status"] == "failing" and (row["open_letters"] or (row["last"] or {}).get("exception")):
        lines.append(f"To see why {name} fails: chronik jobs {row['group']}")
    if row["status"] == "overdue":
        lines.append(f"{name}: a run should have succeeded by {_local_time(row['deadline_ms'])}")
    return lines


def _last_success(row: dict[str, Any]) -> str | None:
    return _local_time(row["succeeded_ms"]) if row.get("succeeded_ms") else None


def _last_run(run: dict[str, Any] | None) -> str | None:
    if run is None:
        return None
    return f"{_local_time(run['due_ms'])} ({'manual, ' if run['is_manual'] else ''}{run['state']})"


def _next_run(row: dict[str, Any]) -> str | None:
    """A schedule without a process has none."""
    return _local_time(row["next_ms"]) if row.get("processes") else None


def _local_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).astimezone().isoformat(timespec="seconds")


def _run(client: Client, name: str) -> Answer:
    from chronik._topics.schedules import operating

    operating.run_now(client, name)
    row = operating.describe(client, name, client)
    waits = {"stopped": "; it waits until a process runs the schedule", "paused": "; it waits until its group is resumed"}
    return Answer(row, [f"added a run of schedule {name}{waits.get(row['status'], '')}"])


def _remove(session: Session, client: Client, name: str, yes: bool) -> Answer:
    from chronik._topics.schedules import operating

    operating.check_stopped(client, name)
    losses = _losses(operating.describe(client, name, client))
    session.confirm(f"Remove schedule {name}{losses}?", yes)
    operating.remove(client, name)
    return Answer({"name": name, "removed": True}, [f"removed schedule {name}{losses}"])


def _losses(row: dict[str, Any]) -> str:
    if "problem" in row:
        return ", with any unfinished run and dead letters"
    has_unfinished_run = row["last"] is not None and row["last"]["state"] not in ("finished", "dead")
    losses = ["1 unfinished run"] if has_unfinished_run else []
    if row["open_letters"]:
        losses.append(counted(row["open_letters"], "open dead letter"))
    return f", with {' and '.join(losses)}" if losses else ""
