"""The strategies by which serializers name a subject."""

from __future__ import annotations

from broker.settings.schemas import BY_RECORD, BY_TOPIC
from gateway.registry.errors import DataError


def subject_name(strategy: str, topic: str, part: str, record_name: str) -> str:
    """`part`: "key" or "value". Raises DataError."""
    if strategy == BY_TOPIC:
        return f"{topic}-{part}"
    if not record_name:
        raise DataError(f"{strategy} needs a schema with a name or title")
    return record_name if strategy == BY_RECORD else f"{topic}-{record_name}"
