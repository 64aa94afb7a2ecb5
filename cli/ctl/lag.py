"""`chronik lag`: which consumer groups are behind. Also adds to `group describe` what only Chronik knows."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Annotated, Any
from urllib.parse import quote

import typer

from chronik._jobs.obstacles import CHOSEN_OBSTACLES
from cli.ctl.command import ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.output import counted, table
from cli.ctl.times import duration

GROUPS = {"group": "GROUP", "status": "STATUS", "lag": "LAG", "age": "BEHIND", "state": "STATE"}
REASONS = {
    "failing": "has jobs that need attention; see below",
    "paused": "is paused; see below",
    "warning": "reads, but newer records arrive faster",
    "rewound": "has gone back to older records",
    "stalled": "commits, but does not get further",
    "stopped": "has unread records, and commits nothing",
}
QUEUE_REASONS = {
    "never_read": "no member has ever read it; check its name, or start a worker for it",
    "no_members": "no member reads it; start a worker for it",
    "no_leader": "a partition has no leader that responds; see chronik health",
    "member_limit": "no member reads it, and the group has reached group.share.max.size",
    "session_limit": "its leader has refused members at its limit of sessions; see group.share.max.share.sessions",
    "group_limit": "a partition or its node has reached the limit for share groups; delete some that are no longer needed",
    "lock_limit": "members hold share.partition.max.record.locks jobs of a partition; add partitions, or prefetch fewer",
    "key_limit": "too many jobs wait for their keys, so its leader reads no further; chronik group describe shows the key",
    "replaced_topic": "a restore has replaced the topic, and a job of the former one still runs; to keep the order of keys, these wait for it",
    "run_limit": "its leader has reached the limit of delayed and failed jobs; see docs/operations/queues.md#limits",
    "dying_jobs": "its leader is beyond the limit of delayed and failed jobs, and first writes the dead letters of this queue",
    "open_transaction": "an open transaction comes before them; commit or abort it",
    "dead_letter_topic": "the dead-letter topic cannot be written; see chronik health",
    "disk_full": "the disk of its leader is full",
    "long_running": "members only renew its lock; if jobs hang, give them a timeout and restart their workers",
    "key_blocked": "an earlier job of their key fails or does not end; chronik jobs GROUP --waiting names it",
    "paused": "it is paused; chronik group resume ends that",
    "no_coordinator": "the group's coordinator, which keeps its rate, does not respond; see chronik health",
    "rate_limit": "they begin at the group's rate; share.rate.limit changes it",
    "key_concurrency": "as many jobs of their key run as the group allows; share.key.concurrency changes that",
    "key_order": "an earlier job of their key is not finished",
    "key_latest": "an older job of their key runs",
}
"""By the values of `chronik._jobs.obstacles.Obstacle`."""
ADMIN_TIMEOUT_S = 2.0


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "lag", ADMIN_READ)(lag)


def lag(
    session: Session,
    problems: Annotated[bool, typer.Option("--problems", help="Only groups that are not ok. Exit code 1 if there are any.")] = False,
) -> Answer:
    """Show how far consumer groups are behind.

    The worst come first. STATUS: ok, warning (newer records arrive faster), rewound, stalled (commits the same offset), stopped (commits nothing).
    A queue can also be paused, or failing: it has open dead letters, or its jobs or one of its tasks only fail.
    """
    admin = session.admin()
    found = admin.get("/admin/groups")
    rows = sorted(
        (one for one in found if not problems or one["status"] != "ok"), key=lambda one: (one["status"] == "ok", -one["lag_ms"], -one["lag"])
    )
    shown = [{**one, "age": duration(one["lag_ms"]), "what": _meaning(one)} for one in rows]
    columns = GROUPS | ({"what": "MEANING"} if any(one["what"] for one in shown) else {})
    nothing = "all groups keep up" if problems else "no groups with committed offsets"
    text = table(shown, columns) if rows else [nothing]
    waiting = [f"{one['group']}: {line}" for one in rows for line in waiting_lines(one)]
    text += ["", *waiting] if waiting else []
    leaderless = [one["reason"] for one in admin.ask("/health").data.get("problems", ()) if one["code"] == "leaderless_partitions"]
    if leaderless:  # the coordinators of some groups may be among them
        text = [*(text if rows else ()), f"groups may be missing: {leaderless[0]}"]
    return Answer(rows, text, Exit.FAILED if leaderless or (problems and rows) else Exit.OK)


def _meaning(group: Mapping[str, Any]) -> str | None:
    is_held_up = any(one["reason"] not in CHOSEN_OBSTACLES for one in group.get("waiting", ()))
    if any(map(_is_stopped_schedule, group.get("waiting", ()))):
        return "is a schedule that no process runs"
    if is_held_up and group["status"] != "paused":
        return "has jobs that wait; see below"
    return REASONS.get("failing" if group["status"] == "warning" and _failure_lines(group) else group["status"])


def _is_stopped_schedule(waiting: Mapping[str, Any]) -> bool:
    """Only a schedule needs members while it has no job."""
    return bool(waiting["reason"] == "no_members" and not waiting["records"])


def waiting_lines(group: Mapping[str, Any]) -> list[str]:
    """What keeps the jobs of a share group waiting, or from succeeding. Nodes before 0.5.0 do not tell."""
    lines = []
    for one in group.get("waiting", ()):
        if _is_stopped_schedule(one):
            lines.append("no process runs this schedule; start one, or remove the schedule (docs/guides/schedules.md)")
            continue
        jobs = counted(one["records"], "job") if one["records"] else "jobs"
        state = f"waiting in {one['topic']}"
        if one["reason"] == "long_running":
            state = f"running in {one['topic']}, the oldest at offset {one['offset']} of partition {one['partition']}"
        advice = QUEUE_REASONS.get(one["reason"], "see docs/operations/queues.md")
        lines.append(f"{jobs} {state} ({one['reason']}): {advice}")
    named = {one["topic"] for one in group.get("waiting", ()) if one["reason"] == "paused"}
    lines += [f"topic {topic}: {QUEUE_REASONS['paused']}" for topic in group.get("paused_topics", ()) if topic not in named]
    return lines + _failure_lines(group)


def _failure_lines(group: Mapping[str, Any]) -> list[str]:
    jobs = f"chronik jobs {shlex.quote(group.get('group', ''))}"
    lines = [f"the jobs of {topic} only fail; see {jobs}" for topic in group.get("failing_topics", ())]
    if group.get("open_letters"):
        lines.append(f"{counted(group['open_letters'], 'open dead letter')} to resend or discard; see {jobs} --dead")
    return lines + [f"{one['reason']} ({one['code']}): {one['action']}" for one in group.get("problems", ())]


def of_group(session: Session, name: str, cluster_id: str | None) -> Mapping[str, Any] | None:
    """What the admin API says about a group. None if it does not respond, or belongs to another cluster."""
    try:
        found = session.admin(min(session.timeout_s, ADMIN_TIMEOUT_S)).ask(f"/admin/groups/{quote(name, safe='')}")
    except CommandError:
        return None
    return found.data if found.status == 200 and found.data["cluster_id"] == cluster_id else None
