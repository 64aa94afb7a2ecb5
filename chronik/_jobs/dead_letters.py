"""Reads and writes the headers of dead letters (KIP-1191), and of the copies that resend their jobs."""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from chronik._jobs.headers import Way, passed_on
from chronik._kafka.records.reader import Record

HEADER_PREFIX = "__dlq.errors."
MESSAGE_HEADER = HEADER_PREFIX + "message"
COUNT_HEADER = HEADER_PREFIX + "delivery.count"
CHECKSUM_HEADER = HEADER_PREFIX + "chronik.checksum"
"""Not in Kafka: a letter without a copy of its job has the checksum of the job's key and value."""
RESENT_FOR = HEADER_PREFIX + "resent.for"
"""Not in Kafka: it names the group whose dead letter this record repeats. The other groups have had the original."""
DEDUPLICATION_HEADER = HEADER_PREFIX + "chronik.deliver.once"
"""Not in Kafka: its value is "ID TIMESTAMP TOPIC". All copies of a letter have the same id.

The rest tells a copy from a record that has inherited its headers.
"""
ORIGINAL_HEADER = HEADER_PREFIX + "chronik.original"
"""Not in Kafka: under `latest`, a copy has the offset of its job here, and is only as new as that."""
PROGRESS_SUFFIX = ".resent"
"""Until the upgrade to 0.6.0 is finalized, the consumer group with this suffix stores how far a share group's letters are resent."""
LETTER_HOLD = "errors.deadletterqueue.retention.hold.enable"
"""This setting of a topic keeps its open dead letters beyond its retention."""


class Origin(NamedTuple):
    """An origin is the place of the job behind a dead letter, with the group that has given it up."""

    topic: str
    partition: int
    offset: int
    group: str


def origin_of(record: Record) -> Origin | None:
    """Return None unless the record is a dead letter."""
    headers = dict(record.headers)
    try:
        topic, partition, offset, group = ((headers[HEADER_PREFIX + name] or b"").decode() for name in Origin._fields)
        origin = Origin(topic, int(partition), int(offset), group)
    except KeyError, ValueError:
        return None
    return origin if 0 < len(topic) < 250 and origin.partition >= 0 and 0 <= origin.offset < 1 << 63 else None


def reason_of(letter: Record) -> str:
    return (dict(letter.headers).get(MESSAGE_HEADER) or b"").decode(errors="replace")


def has_content(letter: Record) -> bool:
    return letter.key is not None or letter.value is not None


def checksum_of(job: Record) -> bytes:
    return b"%08x" % crc32(job.value or b"", crc32(job.key or b""))


def is_job_of(letter: Record, found: Record) -> bool:
    """Return whether the record at a letter's origin is still its job. A revert, a restore or a new topic can give that offset to another.

    A letter of Kafka or of Chronik 0.6.0 has no checksum, and is believed.
    """
    checksum = dict(letter.headers).get(CHECKSUM_HEADER)
    return checksum is None or checksum == checksum_of(found)


def unmarked(record: Record) -> Record:
    return record._replace(headers=tuple(header for header in record.headers if not header[0].startswith(HEADER_PREFIX)))


def resent(record: Record, group: str) -> Record:
    """Return a dead letter of `group`, or its original, as it goes back into its topic."""
    return record._replace(headers=(*passed_on(unmarked(record), Way.RESEND).headers, (RESENT_FOR, group.encode())))


def with_deduplication_id(copy: Record, topic: str, letter: Record, source: tuple[bytes, int]) -> Record:
    """Mark a `resent` record for `topic`. `source` is the topic id and the partition of its letter."""
    identity = b"%b %d %d %d" % (*source, letter.offset, letter.timestamp)
    number = int.from_bytes(blake2b(identity, digest_size=7).digest(), "big")
    return copy._replace(headers=(*copy.headers, (DEDUPLICATION_HEADER, f"{number} {copy.timestamp} {topic}".encode())))


def with_original_offset(copy: Record, offset: int) -> Record:
    return copy._replace(headers=(*copy.headers, (ORIGINAL_HEADER, b"%d" % offset)))


def original_offset(copy: Record) -> int | None:
    text = dict(copy.headers).get(ORIGINAL_HEADER) or b""
    return int(text[:18]) if text.isdigit() else None


class Copy(NamedTuple):
    """A copy is a record that repeats a dead letter of `group`."""

    offset: int
    group: str
    deduplication_id: int


def copy_of(record: Record, topic: str, batch_ms: int) -> Copy | None:
    """Return None unless the record is a copy.

    `batch_ms` is the first timestamp of its batch, which stays the sender's in a topic with LogAppendTime.
    """
    headers = dict(record.headers)
    group = headers.get(RESENT_FOR)
    number, _, seal = (headers.get(DEDUPLICATION_HEADER) or b"").partition(b" ")
    if group is None or not number.isdigit():
        return None
    is_own = any(seal == f"{time_ms} {topic}".encode() for time_ms in (record.timestamp, batch_ms))
    return Copy(record.offset, group.decode(errors="replace"), int(number[:18])) if is_own else None


def is_for_another_group(record: Record, group: str) -> bool:
    for name, value in record.headers:  # noqa: SIM110 - it runs for each job, and a generator would take three times as long
        if name == RESENT_FOR and value != group.encode():
            return True
    return False
