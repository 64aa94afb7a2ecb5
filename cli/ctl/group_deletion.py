"""`chronik group delete`: deletes a group, or takes one topic out of a group whose members may go on with its other topics."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import asdict
from typing import Any

from chronik._jobs.client.deletions import DeletionPlan, plan_deletion
from chronik._jobs.client.group_setup import own_settings, remove_settings
from chronik._jobs.client.provisioning import UNREAD_RETENTION_MS
from chronik._jobs.settings import TOPIC_GROUP
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ignoring
from chronik._kafka.errors import ErrorCode
from cli.ctl.command import Answer, CommandError, Exit, Session
from cli.ctl.consequences import confirm_consequences
from cli.ctl.output import counted


def delete_group(session: Session, client: Client, group: str, with_settings: bool, yes: bool) -> Answer:
    plan = plan_deletion(client, group)
    field = _confirm(session, plan, f"Delete group {group} with its offsets?", yes)
    if with_settings:
        remove_settings(client, group, validate_only=True)
    has_settings_to_remove = with_settings and own_settings(client, group)
    with ignoring(ErrorCode.GROUP_ID_NOT_FOUND) if has_settings_to_remove else nullcontext():  # an earlier deletion may have left them
        groups.delete(client, group)
    text = [f"deleted group {group}"]
    if with_settings:
        remove_settings(client, group)
    elif plan.losses.queues:
        with ignoring(*DENIED):
            kept = " ".join(own_settings(client, group))
            text += [f"Its settings stay for a group of this name. To remove them, run: chronik config unset group {group} {kept}"] if kept else []
    return Answer({"deleted": group, **field}, text)


def take_out(session: Session, client: Client, group: str, topic: str, yes: bool) -> Answer:
    numbers = [one.partition_index for one in client.topic(topic).partitions]
    described = groups.describe(client, group)
    rows = [row for row in described["partitions"] if row["topic"] == topic]
    is_queue = described["type"] == "share"
    if not rows and not is_queue:  # a share group can hold a topic that it has not begun to read
        raise _not_in_group(group, topic)
    if any(row["member"] for row in rows):
        advice = "stop them first. One that was killed stays a member until its session ends, by default for 45 s"
        raise CommandError(Exit.FAILED, f"members of group {group} read topic {topic}; {advice}")
    dropped = sum(row["lag"] or 0 for row in rows)
    loss = counted(dropped, "unfinished job" if is_queue else "unread record")
    question = f"Take topic {topic} out of group {group}, and drop {loss}?"
    field = _confirm(session, plan_deletion(client, group, topic), question, yes)
    text = [f"took topic {topic} out of group {group}, and dropped {loss}"]
    if is_queue:
        text += _release(client, group, topic)
    else:
        groups.delete_offsets(client, group, topic, numbers)
    return Answer({"group": group, "topic": topic, "dropped": dropped, **field}, text)


def _confirm(session: Session, plan: DeletionPlan, question: str, yes: bool) -> dict[str, Any]:
    """Warn and ask. Returns the counts for the command's JSON."""
    confirm_consequences(session, plan.lines(), question, yes, always_asks=True)
    return {"losses": asdict(plan.losses), "repeated_jobs": None if plan.repeats.uncounted else plan.repeats.jobs}


def _release(client: Client, group: str, topic: str) -> list[str]:
    """Returns notes. A topic that still named the group would make jobs of all its records again, so the right to change it is checked first."""
    settings = {row["name"]: row["value"] for row in topics.settings(client, "topic", topic)}
    names_group = (settings.get(TOPIC_GROUP) or "").strip() == group
    if names_group:
        topics.change_settings(client, "topic", topic, {}, unset=[TOPIC_GROUP], validate_only=True)
    was_known = share_groups.forget_topic(client, group, topic)
    if not was_known and not names_group:
        raise _not_in_group(group, topic)
    notes = []
    if names_group:
        topics.change_settings(client, "topic", topic, {}, unset=[TOPIC_GROUP])
        notes.append(f"removed the topic's setting {TOPIC_GROUP}")
    if settings["retention.ms"] == UNREAD_RETENTION_MS:
        notes.append(f"The topic still keeps all records for a first handler. To end that, run: chronik config unset topic {topic} retention.ms")
    return notes


def _not_in_group(group: str, topic: str) -> CommandError:
    return CommandError(Exit.NOT_FOUND, f"group {group} has no topic {topic}; `chronik group describe` shows its topics")
