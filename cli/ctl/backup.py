"""`chronik backup`: the backups that the cluster keeps in its bucket."""

from __future__ import annotations

from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from cli.ctl import backup_restore
from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.output import table
from cli.ctl.times import show_time

app = typer.Typer(help="List, make and restore backups in the bucket.", rich_markup_mode=None, no_args_is_help=True)

PATH = "/admin/backups"
COLUMNS = {"number": "NUMBER", "time": "TIME", "size_bytes": "BYTES", "note": "NOTE"}
TOPIC_COLUMNS = {"number": "NUMBER", "time": "TIME", "partitions": "PARTITIONS", "offsets": "OFFSETS", "note": "NOTE"}
ANSWER_S = 5.0
"""The node gets this much more time than the backup, so that it can say why none was made."""


def _note(backup: Any) -> str:
    notes = ("made on request" if backup["requested"] else "", "from before a takeover" if backup["before_takeover"] else "", backup["problem"])
    return "; ".join(filter(None, notes))


@command(app, "list", ADMIN_READ)
def list_backups(
    session: Session, topic: Annotated[str | None, typer.Argument(help="Only those that have this topic.", show_default=False)] = None
) -> Answer:
    """List the backups that can be restored, oldest first."""
    if topic is not None:
        return _of_topic(session, topic)
    found = session.admin().get(PATH)
    rows = [{**one, "time": show_time(one["time_ms"]), "note": _note(one)} for one in found["backups"]]
    lines = table(rows, COLUMNS) if rows else [f"There is no backup in {found['url']}."]
    return Answer(found, [*lines, found["note"]] if found["note"] else lines)


def _of_topic(session: Session, topic: str) -> Answer:
    found = session.admin().get(f"{PATH}/of-topic?{urlencode({'topic': topic}, errors='surrogateescape')}")
    if not found["backups"]:
        raise CommandError(Exit.NOT_FOUND, f"no kept backup has a topic {topic}; check its name")
    rows = []
    topic_id = None
    for one in found["backups"]:
        is_another = None not in (topic_id, one["topic_id"]) and one["topic_id"] != topic_id
        topic_id = one["topic_id"] or topic_id
        notes = ("the topic was created again or restored" if is_another else "", one["problem"])
        rows.append({**one, "time": show_time(one["time_ms"]), "note": "; ".join(filter(None, notes))})
    return Answer(found, table(rows, TOPIC_COLUMNS))


@command(app, "now", ADMIN_CHANGE)
def now(session: Session) -> Answer:
    """Make a backup, and wait until it has everything up to now.

    It stays for the whole of remote.backup_keep. After --timeout, the command fails and says why.
    """
    admin = session.admin(session.timeout_s + ANSWER_S)
    found = admin.post(PATH, {"timeout_ms": max(1, int(session.timeout_s * 1000))})
    lines = [f"Backup {found['number']} is complete up to {show_time(found['time_ms'])}."]
    return Answer(found, [*lines, found["note"]] if found["note"] else lines)


backup_restore.add_to(app)
