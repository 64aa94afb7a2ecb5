"""Reads KAFKA_CREATE_TOPICS, with which compose files name their topics."""

from __future__ import annotations

import re

from broker.metadata.topic_names import check_topic_name
from chronik._kafka.errors import KafkaError
from chronik._values.text import bare, quoted
from cli.config.settings import Settings

_TOPICS, _SEPARATOR = "create.topics", "create.topics.separator"
_TOPIC = re.compile(r"([^:]+):([1-9][0-9]{0,8}):([1-9][0-9]{0,3})(?::(compact|delete|compact,delete|delete,compact)?)?")


def first_topics(settings: Settings) -> tuple[tuple[str, int, int, str], ...]:
    """The value of `NodeConfig.first_topics`. Raises ValueError."""
    given = settings.only_in_kafka
    if not settings.values["kafka_setup"] or _TOPICS not in given:
        return ()
    settings.consumed |= {_TOPICS, _SEPARATOR}
    separators = given.get(_SEPARATOR, "")
    text = bare(given[_TOPICS])
    found = {}
    for item in re.findall(rf"[^\s{re.escape(separators)}]+", text) if separators else re.split(r"[\s,]+(?!(?:compact|delete)(?:[\s,]|\Z))", text):
        if not item:
            continue
        if not (match := _TOPIC.fullmatch(item)):
            raise ValueError(f"KAFKA_CREATE_TOPICS has {quoted(item)}; write name:partitions:replicas, and :compact for a compacted topic")
        try:
            check_topic_name(match[1])
        except KafkaError as error:
            raise ValueError(f"KAFKA_CREATE_TOPICS: {error.message}") from None
        found[match[1]] = match[1], int(match[2]), int(match[3]), match[4] or ""
    return tuple(found.values())
