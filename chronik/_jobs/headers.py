"""Lists the headers that Chronik writes, and says which of them pass from one record to another (docs/formats/headers.md).

Each describes one record. On another, it could delay that, hide it from a group, or make it count as a repeat. All other headers always pass.
"""

from __future__ import annotations

from enum import Flag, auto
from typing import NamedTuple

from chronik._kafka.records.reader import Record


class Way(Flag):
    """The ways in which a record is made from another."""

    FORWARD = auto()
    """`Topic.send` gets the headers of a `Record` for a new value."""
    RESEND = auto()
    """A dead letter goes back into its topic."""
    COPY = auto()
    """The whole record is written again, as by a query that selects whole records."""
    EDIT = auto()
    """The console offers a record that is no dead letter as the draft of a new one."""
    QUERY = auto()
    """A query makes new values, and selects the column `_headers` of a topic."""


class Header(NamedTuple):
    """The rules for one header."""

    passes: Way
    advice: str | None = None
    """`send` ignores it, and warns with this text. With None, it acts if the user sets it."""


_OF_SAME_JOB = Way.RESEND | Way.COPY | Way.EDIT
_OF_RESEND = Header(Way.COPY, "only `chronik group resend` writes it")
_OF_LETTER = Header(Way.FORWARD | Way.COPY | Way.QUERY)
"""Kafka defines these (KIP-1191). A program that archives dead letters needs them."""

HEADERS = {
    "chronik.id": Header(Way.RESEND | Way.COPY, "choose an id with id="),
    "chronik.types": Header(_OF_SAME_JOB | Way.QUERY, "the topic's type decides it"),
    "chronik.deliver.at": Header(_OF_SAME_JOB),
    "chronik.failure": Header(_OF_SAME_JOB),
    "chronik.failures": Header(_OF_SAME_JOB),
    "chronik.schedule": Header(_OF_SAME_JOB, "only a schedule writes it"),
    "__dlq.errors.resent.for": _OF_RESEND,
    "__dlq.errors.chronik.deliver.once": _OF_RESEND,
    "__dlq.errors.chronik.original": _OF_RESEND,
    "__dlq.errors.topic": _OF_LETTER,
    "__dlq.errors.partition": _OF_LETTER,
    "__dlq.errors.offset": _OF_LETTER,
    "__dlq.errors.group": _OF_LETTER,
    "__dlq.errors.delivery.count": _OF_LETTER,
    "__dlq.errors.message": _OF_LETTER,
    "__dlq.errors.chronik.checksum": _OF_LETTER,
}


def left_out(way: Way) -> frozenset[str]:
    """Return the names of the headers that do not pass."""
    return frozenset(name for name, header in HEADERS.items() if way not in header.passes)


_LEFT_OUT = {way: left_out(way) for way in Way}


def passed_on(record: Record, way: Way) -> Record:
    return record._replace(headers=tuple(header for header in record.headers if header[0] not in _LEFT_OUT[way]))
