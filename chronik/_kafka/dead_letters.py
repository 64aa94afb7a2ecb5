"""The headers with which a share group marks a record that it has given up (KIP-1191)."""

from __future__ import annotations

from typing import NamedTuple

from chronik._kafka.records.reader import Record

HEADER_PREFIX = "__dlq.errors."
MESSAGE_HEADER = HEADER_PREFIX + "message"
RESENT_FOR = HEADER_PREFIX + "resent.for"
"""Not in Kafka: the group whose dead letter this record repeats. The other groups have had the original."""


class Origin(NamedTuple):
    topic: str
    partition: int
    offset: int
    group: str


def origin_of(record: Record) -> Origin | None:
    """None unless the record is a dead letter."""
    headers = dict(record.headers)
    try:
        topic, partition, offset, group = ((headers[HEADER_PREFIX + name] or b"").decode() for name in Origin._fields)
        origin = Origin(topic, int(partition), int(offset), group)
    except (KeyError, ValueError):
        return None
    return origin if 0 < len(topic) < 250 and origin.partition >= 0 and 0 <= origin.offset < 1 << 63 else None


def unmarked(record: Record) -> Record:
    return record._replace(headers=tuple(header for header in record.headers if not header[0].startswith(HEADER_PREFIX)))


def resent(record: Record, group: str) -> Record:
    """A dead letter of `group`, or its original, as it goes back into its topic."""
    return record._replace(headers=(*unmarked(record).headers, (RESENT_FOR, group.encode())))


def is_for_another_group(record: Record, group: str) -> bool:
    return any(name == RESENT_FOR and value != group.encode() for name, value in record.headers)
