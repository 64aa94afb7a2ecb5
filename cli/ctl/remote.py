"""`kraft-ctl remote`: the records of tiered topics in the bucket."""

from __future__ import annotations

from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.membership import YesFlag
from cli.ctl.output import table

app = typer.Typer(help="Show and verify tiered topics.", rich_markup_mode=None, no_args_is_help=True)

PATH = "/admin/remote"
COLUMNS = {
    "topic": "TOPIC",
    "partition": "PARTITION",
    "log_start_offset": "START",
    "local_start_offset": "LOCAL START",
    "uploaded_offset": "UPLOADED",
    "high_watermark": "END",
    "local_bytes": "LOCAL BYTES",
    "remote_bytes": "REMOTE BYTES",
    "note": "NOTE",
}
Topic = Annotated[str, typer.Argument(help="Only this topic.", show_default=False)]


def _state(session: Session, topic: str) -> tuple[Any, list[str]]:
    found = session.admin().get(PATH)
    if topic:
        found["partitions"] = [row for row in found["partitions"] if row["topic"] == topic]
        found["unknown"] = [name for name in found["unknown"] if name.rpartition("-")[0] == topic]
        if not found["partitions"] and not found["unknown"]:
            raise CommandError(Exit.NOT_FOUND, f"topic {topic} does not exist or is not tiered; kraft-ctl remote status lists the tiered ones")
    return found, [f"{name}: its leader has not answered; see kraft-ctl health" for name in found["unknown"]]


@command(app, "status", ADMIN_READ)
def status(session: Session, topic: Topic = "") -> Answer:
    """Show what is on the disks and in the bucket."""
    found, errors = _state(session, topic)
    rows = [{**row, "note": row["error"] or row["paused"]} for row in found["partitions"]]
    lines = [f"Bucket: {found['url'] or 'none (remote.url)'}", *table(rows, COLUMNS), *errors]
    return Answer(found, lines, Exit.FAILED if errors or any(row["error"] for row in rows) else Exit.OK)


@command(app, "verify", ADMIN_READ)
def verify(session: Session, topic: Topic = "") -> Answer:
    """Download and check all tiered records."""
    found, errors = _state(session, topic)
    size_bytes = 0
    for row in found["partitions"]:
        offset = row["log_start_offset"]
        while offset < row["uploaded_offset"]:
            query = urlencode({"topic": row["topic"], "partition": row["partition"], "offset": offset})
            step = session.admin().get(f"{PATH}/verify?{query}")
            if step["next_offset"] <= offset:
                raise CommandError(Exit.FAILED, f"topic {row['topic']} was replaced during the check; run it again")
            offset, size_bytes = step["next_offset"], size_bytes + step["size_bytes"]
            errors += [f"{row['topic']}-{row['partition']}: {error}" for error in step["errors"]]
    errors, count = list(dict.fromkeys(errors)), len(found["partitions"])
    summary = f"Partitions: {count}, bytes checked: {size_bytes:,}, problems: {len(errors)}"
    return Answer({"partitions": count, "size_bytes": size_bytes, "errors": errors}, [*errors, summary], Exit.FAILED if errors else Exit.OK)


@command(app, "take-over", ADMIN_CHANGE)
def take_over(session: Session, yes: YesFlag = False) -> Answer:
    """Use the bucket again after a return to older disks.

    The cluster that has used it last can no longer write to it, and loses its newer records and backups there.
    """
    url = session.admin().get(PATH)["url"] or "remote.url"
    session.confirm(f"Take over {url}? What another copy of this cluster has written there will be deleted.", yes)
    found = session.admin().post(f"{PATH}/take-over", {})
    return Answer(found, [f"This cluster owns {found['url']}. Check its tiered records with: kraft-ctl remote verify"])
