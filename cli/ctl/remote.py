"""`chronik remote`: the records of tiered topics and the backup in the bucket."""

from __future__ import annotations

from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.membership import YesFlag
from cli.ctl.output import counted, table

app = typer.Typer(help="Show and verify tiered topics and the backup.", rich_markup_mode=None, no_args_is_help=True)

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
            raise CommandError(Exit.NOT_FOUND, f"topic {topic} does not exist or is not tiered; chronik remote status lists the tiered ones")
    return found, [f"{name}: its leader has not answered; see chronik health" for name in found["unknown"]]


def _backup_state(backup: Any) -> tuple[str, bool]:
    """Return a description, and whether it is a problem."""
    if backup is None:
        return "unknown, because the controller has not answered", True
    if not backup["interval_ms"]:
        return "off (remote.backup_interval)", False
    if backup["age_ms"] is not None:
        saved = f"complete up to {backup['age_ms'] // 1000} s ago, {backup['size_bytes']:,} bytes"
    else:
        saved = "damaged" if backup.get("damaged") else "none yet"
    return "; ".join(filter(None, (saved, backup["problem"]))), backup["age_ms"] is None or bool(backup["problem"])


def _other_prefixes(found: Any) -> list[str]:
    """Nodes of 0.3.0 do not report them."""
    urls = sorted({url for row in found["partitions"] for url in row.get("other_urls", ())})
    if not found["url"]:
        return [f"Also needed: {url} has tiered records" for url in urls]
    advice = f"so neither the cluster nor its backup is whole without it. To end that, copy its folder topics/ to {found['url']}"
    return [f"Also needed: {url} has older tiered records, {advice}" for url in urls]


def _verify_backup(session: Session) -> tuple[int, list[str]]:
    size_bytes, errors, after = 0, list[str](), ""
    while True:
        step = session.admin().get(f"{PATH}/verify-backup?{urlencode({'after': after})}")
        size_bytes, after = size_bytes + step["size_bytes"], step["next"]
        errors += [f"backup: {error}" for error in step["errors"]]
        if not after:
            return size_bytes, errors


@command(app, "status", ADMIN_READ)
def status(session: Session, topic: Topic = "") -> Answer:
    """Show what is on the disks and in the bucket."""
    found, errors = _state(session, topic)
    rows = [{**row, "note": row["error"] or row["paused"]} for row in found["partitions"]]
    backup, failing = _backup_state(found["backup"])
    backup_lines = [] if topic else filter(None, (f"Backup: {backup}", (found["backup"] or {}).get("note")))
    tiers = table(rows, COLUMNS) if rows else ["Tiered partitions: none"]
    lines = [f"Bucket: {found['url'] or 'none (remote.url)'}", *backup_lines, *_other_prefixes(found), *tiers, *errors]
    return Answer(found, lines, Exit.FAILED if errors or (failing and not topic) or any(row["error"] for row in rows) else Exit.OK)


@command(app, "verify", ADMIN_READ)
def verify(session: Session, topic: Topic = "") -> Answer:
    """Download and check all tiered records, and without a topic also the backup."""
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
    count = len(found["partitions"])
    checked = [f"{counted(count, 'tiered partition')} ({size_bytes:,} bytes)"] if count else []
    backup_bytes = None
    if not topic and (found["backup"] is None or found["backup"]["interval_ms"]):
        backup_bytes, backup_errors = _verify_backup(session)
        errors += backup_errors
        checked.append(f"the backup ({backup_bytes:,} bytes)")
    errors = list(dict.fromkeys(errors))
    what = " and ".join(checked) or "nothing, because there is no backup and no tiered partition"
    summary = f"Checked {what}; problems: {len(errors)}"
    result = {"partitions": count, "size_bytes": size_bytes + (backup_bytes or 0), "backup_bytes": backup_bytes, "errors": errors}
    return Answer(result, [*errors, summary], Exit.FAILED if errors else Exit.OK)


@command(app, "take-over", ADMIN_CHANGE)
def take_over(session: Session, yes: YesFlag = False) -> Answer:
    """Use the bucket again after a return to older disks.

    The cluster that has used it last can no longer write to it, and loses its newer records there. Its backups stay for remote.backup_keep.
    """
    url = session.admin().get(PATH)["url"] or "remote.url"
    session.confirm(f"Take over {url}? What another copy of this cluster has written there will be deleted when its backups expire.", yes)
    found = session.admin().post(f"{PATH}/take-over", {})
    return Answer(found, [f"This cluster owns {found['url']}. Check its tiered records with: chronik remote verify"])
