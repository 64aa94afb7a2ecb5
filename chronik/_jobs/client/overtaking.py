"""Counts the jobs that lose their place in the order of their key when a topic gets more partitions. A count never prevents the change."""

from __future__ import annotations

from chronik._jobs.client.losses import LossCount
from chronik._jobs.limits import DECLARED, KEY_LATEST, entry_for
from chronik._jobs.settings import KEY_ORDER
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._values.count import counted


def overtaking_lines(client: Client, topic: str, partitions: int) -> list[str]:
    """Return a warning for each group that relies on the order of keys and has unfinished jobs. `partitions` is the new total."""
    if partitions <= len(client.topic(topic).partitions):
        return []  # the broker refuses it
    count = LossCount(client)
    with count.noting_errors():
        for group in count.readers_of(topic):
            if _keeps_order(client, group, topic):
                count.add_queues(group, topic)
    found = count.result()
    lines = []
    for queue in found.queues:
        jobs = sum(queue.states.values())
        overtaken = f"{counted(jobs, 'unfinished job')} of group {queue.group} in {topic}"
        lines.append(f"keys move to other partitions, so new records may overtake {overtaken}; to keep the order, let them finish first")
    return lines + [f"new records may overtake jobs that could not be counted: {reason}" for reason in found.uncounted]


def _keeps_order(client: Client, group: str, topic: str) -> bool:
    settings = topics.setting_values(client, "group", group)
    latest = entry_for(topic, settings.get(KEY_LATEST, ""), settings.get(KEY_LATEST + DECLARED, ""))
    is_latest = latest is not None and latest.value == "true"
    return is_latest or settings.get(KEY_ORDER, "").lower() == "true"
