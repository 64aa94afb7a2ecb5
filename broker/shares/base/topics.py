"""Reads the settings of topics that concern queues, and names the index of a dead-letter topic. Pure."""

from __future__ import annotations

from broker.metadata.image import MetadataImage, TopicImage
from broker.settings.share_groups import INDEX_PREFIX, TOPIC_GROUP, enables_letters
from chronik._jobs.dead_letters import LETTER_HOLD


def index_name(topic_id: bytes) -> str:
    """Return the name that a dead-letter index has among the share groups of its partition."""
    return INDEX_PREFIX + topic_id.hex()


def is_index(group: str) -> bool:
    return group.startswith(INDEX_PREFIX)


def takes_letters(topic: TopicImage | None) -> bool:
    """Return whether the topic is a dead-letter topic."""
    return topic is not None and enables_letters(topic.configs)


def holds_letters(topic: TopicImage) -> bool:
    """Return whether retention spares open letters. By default, only a limit that was set on the topic itself deletes them."""
    choice = topic.configs.get(LETTER_HOLD, "auto").strip().lower()
    if choice != "auto":
        return choice == "true"
    return takes_letters(topic) and all(int(topic.configs.get(name, -1)) < 0 for name in ("retention.ms", "retention.bytes"))


def index_holds(name: str, image: MetadataImage) -> bool:
    """Return whether the index with this name holds retention."""
    try:
        topic = image.topics_by_id.get(bytes.fromhex(name.removeprefix(INDEX_PREFIX)))
    except ValueError:
        return False  # a client has made the name up
    return topic is None or holds_letters(topic)


def named_group(topic: TopicImage) -> str:
    """Return the group that the topic names in `share.group.id`, or ""."""
    return topic.configs.get(TOPIC_GROUP, "").strip()
