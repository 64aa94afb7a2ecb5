"""Pauses and resumes a share group, or some of its topics. The controller edits the list, so operators do not overwrite each other."""

from __future__ import annotations

from collections.abc import Collection

from chronik._jobs.client.listing import foreign_topic, topics_of
from chronik._jobs.reports import PauseOutcome
from chronik._jobs.settings import ALL_TOPICS, PAUSED_TOPICS
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client


def paused_topics(client: Client, group: str) -> list[str]:
    """Return their names, or only ALL_TOPICS."""
    values = {row["name"]: row["value"] for row in topics.settings(client, "group", group)}
    names = {name.strip() for name in (values.get(PAUSED_TOPICS) or "").split(",")} - {""}
    return [ALL_TOPICS] if ALL_TOPICS in names else sorted(names)


def set_paused(client: Client, group: str, topic: str | None, paused: bool, dry_run: bool = False) -> PauseOutcome:
    """Without `topic`, it concerns the whole group. Raises ClientError."""
    known = topics_of(client, group)
    if topic is not None and topic not in known and topic not in paused_topics(client, group):
        raise foreign_topic(group, topic, known)
    jobs = sum(position.lag or 0 for (name, _), position in share_groups.positions(client, group).items() if topic in (None, name))
    if not dry_run:
        if paused:
            _edit(client, group, topics.APPEND, [topic or ALL_TOPICS])
        else:
            _resume(client, group, topic, known)
    return PauseOutcome(group, jobs, paused_topics(client, group))


def _resume(client: Client, group: str, topic: str | None, all_topics: Collection[str]) -> None:
    """If the whole group is paused, the rest of `all_topics` stays paused, also between the two steps."""
    if topic is None or topic == ALL_TOPICS:
        topics.change_settings(client, "group", group, {}, [PAUSED_TOPICS])
    elif ALL_TOPICS in paused_topics(client, group):
        _edit(client, group, topics.APPEND, all_topics)
        _edit(client, group, topics.SUBTRACT, [ALL_TOPICS, topic])
    else:
        _edit(client, group, topics.SUBTRACT, [topic])


def _edit(client: Client, group: str, operation: int, names: Collection[str]) -> None:
    topics.change_settings(client, "group", group, {PAUSED_TOPICS: ",".join(names)}, operation=operation)
