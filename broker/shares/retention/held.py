"""Reports the bytes that topics keep beyond their retention, and their holders. Pure."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from broker.metadata.image import TopicImage
from broker.shares.base.topics import takes_letters

HOLDERS_MAX = 5


class Held(msgspec.Struct, frozen=True):
    """Describes what one replica of some partitions keeps beyond the retention of their topic."""

    topic: str
    size_bytes: int
    """This includes records that are only in a bucket."""
    disk_bytes: int
    holders: list[str]
    """These are texts for people."""


def holder_text(topic: TopicImage, group: str, has_begun: bool) -> str:
    """Describe a holder. `group` is empty if the topic waits for any group."""
    if takes_letters(topic):
        return "open letters"
    if not group:
        return "a handler that has never run"
    return f"unfinished jobs of group {group!r}" if has_begun else f"group {group!r}, whose handler has never run"


def by_topic(parts: Iterable[Held]) -> dict[str, Held]:
    found: dict[str, Held] = {}
    for part in parts:
        before = found.get(part.topic, Held(part.topic, 0, 0, []))
        holders = sorted({*before.holders, *part.holders})[:HOLDERS_MAX]
        found[part.topic] = Held(part.topic, before.size_bytes + part.size_bytes, before.disk_bytes + part.disk_bytes, holders)
    return found
