"""Rules for topic names. The error texts are those of Apache Kafka."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping

from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import META_TOPIC

TOPIC_NAME_LENGTH_MAX = 249
_LEGAL_NAME = re.compile(r"[a-zA-Z0-9._-]+")


def is_topic_name(name: str) -> bool:
    """Whether a topic may have this name."""
    return not _problem(name)


def check_topic_name(name: str) -> None:
    """Raise KafkaError(INVALID_TOPIC_EXCEPTION) unless a topic may have this name."""
    problem = _problem(name)
    if problem:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {problem}")


def _problem(name: str) -> str:
    if not name:
        return "the empty string is not allowed"
    if name in (".", ".."):
        return f"'{name}' is not allowed"
    if len(name) > TOPIC_NAME_LENGTH_MAX:
        return f"the length of '{name}' is longer than the max allowed length {TOPIC_NAME_LENGTH_MAX}"
    if _LEGAL_NAME.fullmatch(name) is None:
        return f"'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    if name == META_TOPIC:
        return f"'{name}' is reserved for the metadata of the cluster"
    return ""


def folded(name: str) -> str:
    """Names that are equal in this form have the same name in Kafka's metrics."""
    return name.replace(".", "_")


def check_topic_collision(name: str, topics: Container[str], by_folded_name: Mapping[str, str]) -> None:
    """Raise KafkaError if the topic exists, or if an existing name differs only in '.' and '_'."""
    if name in topics:
        raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
    existing = by_folded_name.get(folded(name))
    if existing is not None:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic '{name}' collides with existing topic: {existing}")
