"""`chronik backup restore`: brings a topic back from a backup, into the running cluster. `backup_parts` has groups, ACLs and schemas."""

from __future__ import annotations

import sys
from typing import Annotated, Any

import typer

from cli.ctl import backup_parts
from cli.ctl.backup_parts import Asking, source_of
from cli.ctl.command import ADMIN_CHANGE, REGISTRY, Answer, Session, command, usage
from cli.ctl.consequences import confirm_consequences
from cli.ctl.moves import NoWaitFlag, YesFlag
from cli.ctl.output import table
from cli.ctl.task import ThrottleFlag, describe, follow
from cli.ctl.times import local_now, parse_time

PATH = "/admin/backups/restore"
PARTITIONS = {"partition": "PARTITION", "now": "OFFSETS NOW", "restored": "RESTORED"}
WITH_LATER = {**PARTITIONS, "kept": "LATER"}
SETTINGS = {"name": "SETTING", "now": "NOW", "restored": "RESTORED"}
POSITIONS = {"group": "GROUP", "partition": "PARTITION", "now": "POSITION NOW", "restored": "RESTORED", "note": "NOTE"}

Topic = Annotated[str | None, typer.Argument(help="Name of the topic in the backup.", show_default=False)]
AtFlag = Annotated[
    str | None,
    typer.Option(
        "--at",
        help="Take the newest backup at or before this time, such as 2026-12-17T09:30 or 30m (ago). Default for a topic: the newest that has it.",
        metavar="TIME",
        show_default=False,
    ),
]
AsFlag = Annotated[str | None, typer.Option("--as", help="Name of the restored topic. Default: its own.", metavar="NAME", show_default=False)]
StaleFlag = Annotated[bool, typer.Option("--allow-stale", help="Accept partitions that had no leader when the backup was made.")]
ReplaceFlag = Annotated[bool, typer.Option("--replace", help="Take the place of the present topic, which is kept under another name.")]
KeepFlag = Annotated[str | None, typer.Option("--keep-as", help="That name. Default: TOPIC-replaced.", metavar="NAME", show_default=False)]
LaterFlag = Annotated[bool, typer.Option("--keep-later", help="With --replace: also keep the records that came after the backup.")]
SkipFromFlag = Annotated[
    str | None,
    typer.Option("--skip-from", help="Leave out the later records from this time on. It is the default of --at.", metavar="TIME", show_default=False),
]
SkipUntilFlag = Annotated[
    str | None, typer.Option("--skip-until", help="Keep them again from this time on. Default: now.", metavar="TIME", show_default=False)
]
GroupFlag = Annotated[str | None, typer.Option("--group", help="Restore the positions of this group or queue.", metavar="NAME", show_default=False)]
AclsFlag = Annotated[bool, typer.Option("--acls", help="Restore the ACLs that are missing now.")]
SubjectFlag = Annotated[str | None, typer.Option("--subject", help="Restore the schemas of this subject.", metavar="NAME", show_default=False)]
DryRunFlag = Annotated[bool, typer.Option("--dry-run", help="Show what would change, and change nothing.")]


def add_to(app: typer.Typer) -> None:
    for_registry = [one for one in REGISTRY if one.name not in {known.name for known in ADMIN_CHANGE}]
    command(app, "restore", (*ADMIN_CHANGE, *for_registry))(restore)


def restore(
    session: Session,
    topic: Topic = None,
    at: AtFlag = None,
    name: AsFlag = None,
    replace: ReplaceFlag = False,
    keep_as: KeepFlag = None,
    keep_later: LaterFlag = False,
    skip_from: SkipFromFlag = None,
    skip_until: SkipUntilFlag = None,
    group: GroupFlag = None,
    acls: AclsFlag = False,
    subject: SubjectFlag = None,
    dry_run: DryRunFlag = False,
    yes: YesFlag = False,
    throttle: ThrottleFlag = None,
    allow_stale: StaleFlag = False,
    no_wait: NoWaitFlag = False,
) -> Answer:
    """Restore a topic, a group's positions, ACLs or a subject from a backup. Deletes nothing.

    A topic gets its offsets and settings back, and under its own name also the positions of its groups and queues.
    """
    if [topic is not None, group is not None, acls, subject is not None].count(True) != 1:
        raise usage("name one thing to restore: a topic, --group NAME, --acls or --subject NAME")
    now = local_now()
    at_ms, skip_from_ms, skip_until_ms = (None if text is None else parse_time(text, now) for text in (at, skip_from, skip_until))
    options = {"replace": replace, "keep_as": keep_as, "keep_later": keep_later, "skip_from_ms": skip_from_ms, "skip_until_ms": skip_until_ms}
    replacing = {key: value for key, value in options.items() if value is not None and value is not False}  # older nodes refuse them
    asking = Asking(session, dry_run, yes)
    if topic is not None:
        request = {"topic": topic, "name": name, "at_ms": at_ms, "bytes_per_second": throttle or 0, "allow_stale": allow_stale}
        return _restore_topic(asking, request | replacing, no_wait)
    if replacing or no_wait or (name, throttle) != (None, None):
        raise usage("--as, --replace, --keep-as, --keep-later, --skip-from, --skip-until, --throttle and --no-wait are for topics; leave them out")
    if at_ms is None:
        raise usage("the newest backup may have the mistake already; add --at with a time before it, such as --at 30m")
    if group is not None:
        return backup_parts.restore_group(asking, group, at_ms, allow_stale)
    if subject is not None:
        return backup_parts.restore_subject(asking, subject, at_ms, allow_stale)
    return backup_parts.restore_acls(asking, at_ms)


def _restore_topic(asking: Asking, request: dict[str, Any], no_wait: bool) -> Answer:
    session = asking.session
    previewed_remarks = None
    if asking.dry_run or request.get("replace"):
        planned = session.admin().post(PATH, {**request, "dry_run": True})
        preview = Answer(planned, _preview(planned))
        if asking.dry_run:
            return asking.only_shown(preview)
        asking.confirm(preview, f"Replace {planned['name']}?" if planned["kept_as"] else f"Restore {planned['name']}?")
        previewed_remarks = "; ".join(planned["remarks"])
        request = {**request, "at_ms": planned["backup_time_ms"]}
        if "skip_until_ms" in planned:
            request["skip_until_ms"] = planned["skip_until_ms"]  # what is written while the operator reads the preview is kept
    elif request["name"] in (None, request["topic"]):  # its queues get their positions back
        warnings = session.admin().post(PATH, {**request, "dry_run": True}).get("warnings", ())
        confirm_consequences(session, warnings, f"Restore {request['topic']}?", asking.yes, always_asks=False)
    started = session.admin().post(PATH, request)
    task_id = started["task"]
    begun = f"task {task_id} restores {started['name']} from {source_of(started)}"
    if no_wait:
        return Answer(started, [begun, *started["remarks"], f"to follow it: chronik task wait {task_id}"])
    if sys.stderr.isatty():
        print(f"{begun}; to stop it: chronik task cancel {task_id}", file=sys.stderr)
    ended = follow(session, task_id)
    repeats_preview = ended.data["message"] == previewed_remarks
    text = [describe({**ended.data, "message": ""})] if repeats_preview else ended.text
    return Answer({**started, **ended.data}, text, ended.code)


def _preview(planned: Any) -> list[str]:
    changes = planned["changes"]
    partitions = [{**one, "now": _span(one["now"]), "restored": _span(one["restored"])} for one in changes["partitions"]]
    keeps_later = any("kept" in one for one in partitions)
    if keeps_later:
        partitions = [{**one, "kept": _span(one["kept"])} for one in partitions]
    lines = [f"{planned['name']} comes from {source_of(planned)}", *(f"- {remark}" for remark in planned["remarks"])]
    for rows, columns in (
        (partitions, WITH_LATER if keeps_later else PARTITIONS),
        (changes["settings"], SETTINGS),
        (changes["positions"], POSITIONS),
    ):
        lines += ["", *table(rows, columns)] if rows else []
    return lines


def _span(offsets: list[int] | None) -> str | None:
    if offsets is None:
        return None
    start, end = offsets
    return f"{start} to {end - 1}" if start < end else "none"
