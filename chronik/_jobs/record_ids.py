"""Reads and adds the id of a record, which all of its copies share (docs/adr/0142).

A sender puts it into a header. For a record without that header, it is derived from place, time and content, and whoever copies the record adds it.
"""

from __future__ import annotations

import re
from hashlib import blake2b

from chronik._kafka.records.reader import Record

ID_HEADER = "chronik.id"
ID_BYTES_MAX = 255
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f]")


def id_of(record: Record, topic: str, partition: int) -> str:
    """Return the id of a stored record. Whatever its header has, the id is a short text that a database can store."""
    content = dict(record.headers).get(ID_HEADER)
    if not content:
        return _derived_id(record, topic, partition)
    return id_text(content) or digest_id(content)


def id_text(content: bytes) -> str | None:
    """Return None unless the bytes are a valid id: short UTF-8 without control characters."""
    if len(content) > ID_BYTES_MAX:
        return None
    if content.isalnum():
        return content.decode()
    try:
        text = content.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL_CHARACTER.search(text) else text or None


def digest_id(*parts: bytes | None) -> str:
    """Return an id that only these parts have."""
    digest = blake2b(digest_size=16)
    for part in parts:
        digest.update(b"-" if part is None else b"%d:%b" % (len(part), part))
    return digest.hexdigest()


def identified(record: Record, topic: str, partition: int) -> Record:
    """Return a stored record with its id in a header, so that a copy has it, too."""
    if dict(record.headers).get(ID_HEADER):
        return record
    return with_id(record, _derived_id(record, topic, partition).encode())


def with_id(record: Record, content: bytes) -> Record:
    return record._replace(headers=(*without_id(record).headers, (ID_HEADER, content)))


def without_id(record: Record) -> Record:
    return record._replace(headers=tuple(header for header in record.headers if header[0] != ID_HEADER))


def _derived_id(record: Record, topic: str, partition: int) -> str:
    """The place alone is not enough: a topic that is restored or created again gives its offsets to new records."""
    place = f"{topic} {partition} {record.offset} {record.timestamp}"
    return digest_id(place.encode(), record.key, record.value)
