"""`chronik group delete --topic`: takes one topic out of a group, whose members may go on with its other topics."""

from __future__ import annotations

from chronik._jobs.client.provisioning import UNREAD_RETENTION_MS
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.connection.client import Client
from cli.ctl.command import Answer, CommandError, Exit, Session
from cli.ctl.output import counted

TOPIC_GROUP = "share.group.id"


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
    session.confirm(f"Take topic {topic} out of group {group}, and drop {loss}?", yes)
    text = [f"took topic {topic} out of group {group}, and dropped {loss}"]
    if is_queue:
        text += _release(client, group, topic)
    else:
        groups.delete_offsets(client, group, topic, numbers)
    return Answer({"group": group, "topic": topic, "dropped": dropped}, text)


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
