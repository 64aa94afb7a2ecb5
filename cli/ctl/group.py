"""`chronik group`: list, describe, reset, resend, delete."""

from __future__ import annotations

import shlex
from typing import Annotated, Any

import typer

from cli.ctl import complete
from cli.ctl.command import BOTH, KAFKA, WATCH, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.hot_keys import hot_key_line, hottest, read_hot_key
from cli.ctl.lag import REASONS, of_group, waiting_lines
from cli.ctl.output import counted, table
from cli.ctl.times import duration

app = typer.Typer(help="Manage consumer groups and offsets.", rich_markup_mode=None, no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="Id of the group.", show_default=False, autocompletion=complete.groups)]

GROUPS = {"group": "GROUP", "state": "STATE", "type": "TYPE", "coordinator": "COORDINATOR"}
PARTITIONS = {
    "topic": "TOPIC",
    "partition": "PARTITION",
    "offset": "OFFSET",
    "end_offset": "END OFFSET",
    "lag": "LAG",
    "behind": "BEHIND",
    "status": "STATUS",
    "client": "CLIENT",
    "member": "MEMBER",
}
JOBS = {
    name: name.replace("_", " ").upper()
    for name in ("topic", "partition", "due", "behind_key", "delayed", "retrying", "locked", "dying", "dead", "lost", "unreadable_times")
}
QUEUE_STATUS = {
    "failing": "has jobs that need attention",
    "paused": "gets no jobs from its paused topics",
    "warning": "has work that it cannot hand out",
    "stalled": "has members and work, but finishes nothing",
    "stopped": "has work, but no members for it",
}
TASKS = {"client": "CLIENT", "endpoint": "ENDPOINT", "active": "ACTIVE TASKS", "standby": "STANDBY TASKS"}
KEEP_HELP = "For the jobs of a queue before the new offsets. Default: a replay keeps them, and a skip cancels them."


@command(app, "list", (WATCH, *KAFKA))
def list_groups(session: Session) -> Answer:
    """List all groups."""
    from chronik._kafka.client.administration import groups

    with session.kafka() as client:
        rows, silent = groups.all_groups(client)
    text = table(rows, GROUPS) if rows else ["no groups"]
    text += [f"Broker {node} does not respond; groups may be missing." for node in silent]
    return Answer(rows, text, Exit.FAILED if silent else Exit.OK)


@command(app, "describe", (WATCH, *BOTH))
def describe(session: Session, name: Name) -> Answer:
    """Show state, members, and the lag of each partition.

    BEHIND is the age of the oldest unread record. For STATUS see `chronik lag --help`. Both need the admin API of a Chronik cluster.
    """
    from chronik._kafka.client.administration import groups

    with session.kafka() as client:
        row = groups.describe(client, name)
        cluster_id = client.cluster_id
    watched = of_group(session, name, cluster_id)
    known = {(one["topic"], one["partition"]): one for one in watched["partitions"]} if watched is not None else {}
    row |= {"status": watched["status"] if watched is not None else None, "lag_ms": watched["lag_ms"] if watched is not None else None}
    for one in row["partitions"]:
        found = known.get((one["topic"], one["partition"]), {})
        one |= {"lag_ms": found.get("lag_ms"), "status": found.get("status")}
        if row["type"] == "share":
            one["jobs"] = found.get("jobs")
    members = "members hidden" if row["members_hidden"] else counted(len(row["members"]), "member")
    text = [f"Group {name}: {row['state']}, {members}, lag {row['lag']}"]
    if row["members_hidden"]:
        text.append("It also reads topics that you may not describe. They and its members are left out; ask an administrator for that right.")
    if row["type"] != "classic":
        text.append(_type_line(row))
    reasons = QUEUE_STATUS if row["type"] == "share" else REASONS
    if row["status"] in reasons:
        text.append(f"Status: {row['status'].upper()}: it {reasons[row['status']]}")
    if row["type"] == "share":
        row["waiting"] = watched.get("waiting", []) if watched is not None else None
        row |= {field: (watched or {}).get(field) for field in ("open_letters", "paused_topics", "failing_topics", "problems")}
        text += [*waiting_lines(watched or {}), *_idle_limit_lines(session, row)]
    if row["partitions"]:
        columns = {field: heading for field, heading in PARTITIONS.items() if watched is not None or field not in ("behind", "status")}
        text += ["", *table([{**one, "behind": duration(one["lag_ms"])} for one in row["partitions"]], columns)]
    if row["type"] == "share" and row["partitions"]:
        text += ["", *_job_lines(session, row["partitions"]), *_exception_lines(session, name, row)]
    if row["type"] == "streams" and row["members"]:
        tasks = [{**one, "active": " ".join(one["active_tasks"]), "standby": " ".join(one["standby_tasks"])} for one in row["members"]]
        text += ["", *table(tasks, TASKS)]
    return Answer(row, text, Exit.DENIED if row["members_hidden"] else Exit.OK)


def _idle_limit_lines(session: Session, row: dict[str, Any]) -> list[str]:
    """Also adds `idle_limits` to the row: None if they are unknown, as to a user who may not see the group's settings."""
    from chronik._jobs.client.idle_limits import idle_limits
    from chronik._kafka.client.errors import ClientError

    with session.kafka() as client:
        try:
            lines = row["idle_limits"] = idle_limits(client, row)
        except ClientError as error:
            row["idle_limits"] = None
            return [f"Its limits are unknown: {error}"]
    return lines


def _exception_lines(session: Session, name: str, row: dict[str, Any]) -> list[str]:
    """Also adds `exceptions` to the row: None if they are unknown."""
    from chronik._jobs.client.letters import has_states
    from chronik._kafka.client.errors import ClientError
    from cli.ctl import failures

    row["exceptions"] = None
    with session.kafka() as client:
        try:
            if has_states(client, name):
                row["exceptions"] = failures.commonest(client, name)
        except ClientError as error:
            return ["", f"The exceptions of its jobs are unknown: {error}"]
    return ["", *table(row["exceptions"], failures.COLUMNS)] if row["exceptions"] else []


def _job_lines(session: Session, partitions: list[dict[str, Any]]) -> list[str]:
    """Also adds `hot_key` to the partitions with the longest lines."""
    jobs = [{"retrying": None, "replaced": 0} | one | one["jobs"] for one in partitions if one["jobs"]]
    if not jobs:
        return ["The states of its jobs are unknown: they need the admin API, and take a few seconds."]
    hot = hottest(partitions)
    columns = JOBS | ({"replaced": "REPLACED"} if any(one.get("replaced") for one in jobs) else {})
    if not hot:
        return table(jobs, {field: heading for field, heading in columns.items() if field != "behind_key"})
    with session.kafka() as client:
        for one in hot:
            one["hot_key"] = read_hot_key(client, one)
    return [*table(jobs, columns), "", *map(hot_key_line, hot)]


def _type_line(row: dict[str, Any]) -> str:
    parts = [f"Type: {row['type']}"]
    if row["assignor"]:
        parts.append(f"assignor {row['assignor']}")
    if classic := sum(member["protocol"] == "classic" for member in row["members"]):
        parts.append(f"{counted(classic, 'member')} with the classic protocol")
    return ", ".join(parts)


@command(app, "reset")
def reset(
    session: Session,
    name: Name,
    topic: Annotated[
        list[str] | None,
        typer.Option("--topic", help="A topic, or some of its partitions as in orders:0,2; may be repeated. Default: all of the group."),
    ] = None,
    to_earliest: Annotated[bool, typer.Option("--to-earliest", help="To the first record.")] = False,
    to_latest: Annotated[bool, typer.Option("--to-latest", help="Behind the last record.")] = False,
    to_time: Annotated[str | None, typer.Option("--to-time", help="To the first record from a time on: 2026-12-17T09:30, or 30m (ago).")] = None,
    to_offset: Annotated[int | None, typer.Option("--to-offset", help="To an offset.", min=0)] = None,
    shift_by: Annotated[int | None, typer.Option("--by", help="By a number of records; a negative one repeats records: --by=-10.")] = None,
    keep_unfinished: Annotated[bool | None, typer.Option("--keep-unfinished/--drop-unfinished", help=KEEP_HELP, show_default=False)] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the new offsets, and change nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask before unfinished jobs are dropped.")] = False,
) -> Answer:
    """Change the committed offsets of a group, or replay or skip the jobs of a queue.

    Its consumers must be stopped.
    """
    ways = {"earliest": to_earliest or None, "latest": to_latest or None, "time": to_time, "offset": to_offset, "by": shift_by}
    given = [(way, value) for way, value in ways.items() if value is not None]
    if len(given) != 1:
        raise usage("choose one of --to-earliest, --to-latest, --to-time, --to-offset and --by")
    from cli.ctl.group_reset import ResetRequest, reset_group

    return reset_group(session, ResetRequest(name, topic or [], *given[0], keep_unfinished, dry_run, yes))


@command(app, "resend")
def resend(
    session: Session, name: Name, dry_run: Annotated[bool, typer.Option("--dry-run", help="Count the letters, and send nothing.")] = False
) -> Answer:
    """Send the open dead letters of a share group back to their topics.

    Each runs once, and in no other share group. After an interruption, run the command again.
    """
    from chronik._jobs.client import letters, resending
    from chronik._jobs.client.unfinished import Selection
    from chronik._kafka.client.administration import topics

    setting = "errors.deadletterqueue.topic.name"
    with session.kafka() as client:
        topic = next((row["value"] for row in topics.settings(client, "group", name) if row["name"] == setting), None)
        if not topic:
            raise CommandError(Exit.NOT_FOUND, f"group {name} has no dead-letter topic; check its name, and its setting {setting}")
        if letters.has_states(client, name):
            done = letters.resend(client, name, letters.LetterList(client, name, Selection(topic=topic)).targets(), dry_run=dry_run)
        else:
            done = resending.resend(client, name, topic, dry_run)
    text = [f"{'dry run: would send' if dry_run else 'sent'} {counted(done.count, 'dead letter')} back from {topic}"]
    if done.missing:
        causes = "the record is deleted, damaged or moved, or the group no longer reads its topic"
        text.append(f"left out {counted(len(done.missing), 'letter')}: {causes}")
    text += [f"dry run: would be {remark}" if dry_run else remark for remark in done.remarks()]
    if done.unsure:
        text.append(f"to force them: chronik jobs {shlex.quote(name)} resend --force")
    left_open = [*done.missing, *done.unsure]
    data = {"group": name, "topic": topic, "dry_run": dry_run, "sent": done.count, "missing": [one._asdict() for one in left_open]}
    return Answer(data | {"replaced": done.replaced}, text, Exit.FAILED if left_open else Exit.OK)


@command(app, "delete")
def delete(
    session: Session,
    name: Name,
    topic: Annotated[list[str] | None, typer.Option("--topic", help="Only take this topic out of the group, with its unfinished jobs.")] = None,
    settings: Annotated[bool, typer.Option("--settings", help="Remove the group's settings, too.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Delete a group with its offsets, unfinished jobs and open dead letters.

    Its consumers must be stopped; with --topic, only those of that topic.
    """
    from cli.ctl.group_deletion import delete_group, take_out

    if topic and len(topic) > 1:
        raise usage("take out one topic at a time")
    if topic and settings:
        raise usage("with --topic, the group stays, and needs its settings; leave out --settings")
    with session.kafka() as client:
        if topic:
            return take_out(session, client, name, topic[0], yes)
        return delete_group(session, client, name, settings, yes)
