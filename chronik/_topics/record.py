"""A value with its key, headers and place, and the conversion of keys and headers to and from bytes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Generic, TypeVar
from uuid import UUID
from weakref import WeakValueDictionary

from chronik._formats.text_types import TYPES_HEADER
from chronik._jobs.delays import due_time_ms
from chronik._jobs.headers import Way, left_out
from chronik._jobs.record_ids import ID_HEADER, id_of
from chronik._kafka.records.reader import Record as KafkaRecord
from chronik._topics.outbox import attempts
from chronik._topics.outbox.handled import Entry
from chronik._topics.times import EPOCH, seconds_of

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Key = str | int | UUID | bytes | None
Headers = Mapping[str, str | bytes]
_LOSSLESS = "surrogateescape"
_TIME_MS_MAX = 253_402_300_799_999
"""The end of the year 9999."""
_KEEP_S_MIN = 3600
"""An id must outlast the transaction that stores it."""
_NOT_FORWARDED = left_out(Way.FORWARD)

_owners: WeakValueDictionary[int, Record[object]] = WeakValueDictionary()
"""The received records, by the `id` of each content that a forward leaves out. Serializers would refuse a subclass of `str` as the mark."""


@dataclass(frozen=True)
class Record(Generic[T_co]):
    """A value as it is stored. `Topic.read` yields records, and a handler with a second parameter gets one.

    In a key or header, bytes that are not UTF-8 are escaped as in `os.fsdecode`. Sending such a text restores them.

    Attributes:
        value: of the topic's type.
        key: as text, also if it was sent as a number or UUID.
        headers: by name. If a name is repeated, its last value. The headers `chronik.id` and `chronik.types` are left out.
        topic: the name of its topic.
        partition: the number of its partition.
        offset: its place in the partition. It does not identify the value: a resent value has a new offset, and a restored topic uses offsets again.
        timestamp: when it was sent, in UTC.
        attempt: in a handler, 1 for the first try, 2 after the first failure, and so on.
        group: in a handler, its group.
        id: identifies the value within its topic, also when it is retried, resent or restored. It can be the idempotency key of another service.
        is_last_attempt: in a handler, whether a failure of this call makes the value a dead letter. Never with `attempts=None`.
    """

    value: T_co
    key: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    topic: str = ""
    partition: int = 0
    offset: int = 0
    timestamp: datetime = EPOCH
    attempt: int = 1
    group: str = field(default="", compare=False)
    id: str = field(default="", compare=False, repr=False)
    is_last_attempt: bool = field(default=False, compare=False, repr=False)

    @property
    def due_at(self) -> datetime | None:
        """The time for which it was sent with `delay` or `at`, in UTC. None if it had neither."""
        return due_time([(name, header_bytes(name, content)) for name, content in self.headers.items()])

    def is_new(self, *, using: object, keep: float | timedelta = timedelta(days=30)) -> bool:
        """Store the id in your transaction, and return False if the handler's group has stored it before. So effects in that database happen once.

        It is one statement. If another transaction has stored the id, it waits for the end of that one. The commit is durable, whatever
        PostgreSQL's `synchronous_commit` says. If the handler leaves the transaction open, the worker rolls it back, and the attempt has failed.
        If the id of a finished value is not in the database, the worker logs a warning.

        Args:
            using: your connection or session, as for `Topic.send`. It must be in the transaction that has the handler's effects.
            keep: how long the id is remembered after the group has finished the value, in seconds or as a timedelta. It must be longer than
                any backup is kept.

        Raises:
            TopicError: the connection is in no transaction.
        """
        return attempts.store_id(delivery_of(self), using, self._entry(keep))

    async def ais_new(self, *, using: object, keep: float | timedelta = timedelta(days=30)) -> bool:
        """`is_new` for coroutines."""
        return await attempts.astore_id(delivery_of(self), using, self._entry(keep))

    def _entry(self, keep: float | timedelta) -> Entry:
        if not self.group or not self.id:
            raise ValueError("is_new needs the record of a handler, which has a group and an id; in a test, write Record(value, group=…, id=…)")
        keep_s = float(seconds_of(keep, "keep"))
        if keep_s < _KEEP_S_MIN:
            raise ValueError(f"keep is {keep!r}, but must be at least an hour, and longer than any backup is kept")
        return Entry(self.group, self.topic, self.id, self.timestamp.timestamp(), keep_s)


def delivery_of(record: Record[object]) -> attempts.Delivery:
    return record.group, record.topic, record.partition, record.offset, record.timestamp, record.attempt


def received(
    value: T, topic: str, partition: int, stored: KafkaRecord, attempt: int = 1, group: str = "", is_last_attempt: bool = False
) -> Record[T]:
    """With a hook, each call needs one. The constructor of a frozen dataclass would take several times as long."""
    record: Record[T] = object.__new__(Record)
    headers = headers_of(stored)
    headers.pop(ID_HEADER, None)
    headers.pop(TYPES_HEADER, None)
    if headers:
        for name in _NOT_FORWARDED.intersection(headers):
            headers[name] = _own_copy(headers[name])
            _owners[id(headers[name])] = record
    fields = {
        "value": value,
        "key": None if stored.key is None else stored.key.decode(errors=_LOSSLESS),
        "headers": headers,
        "topic": topic,
        "partition": partition,
        "offset": stored.offset,
        "timestamp": _moment(stored.timestamp),
        "attempt": attempt,
        "group": group,
        "id": id_of(stored, topic, partition),
        "is_last_attempt": is_last_attempt,
    }
    object.__setattr__(record, "__dict__", fields)
    return record


def _own_copy(text: str) -> str:
    """Python shares the texts of one character, but not the result of a join."""
    return "".join([text, ""])


def is_received(name: str, content: str | bytes) -> bool:
    """Return whether this very object is the header of a record that the program still has."""
    owner = _owners.get(id(content))
    return owner is not None and owner.headers.get(name) is content


def due_time(headers: Sequence[tuple[str, bytes | None]]) -> datetime | None:
    """A time that cannot be read holds nothing back."""
    try:
        due_ms = due_time_ms(headers)
    except ValueError:
        return None
    return _moment(due_ms) if due_ms else None


@lru_cache(maxsize=64)
def _moment(time_ms: int) -> datetime:
    """At a high rate, many records have the same time."""
    return EPOCH + timedelta(milliseconds=min(max(time_ms, 0), _TIME_MS_MAX))


def headers_of(stored: KafkaRecord) -> dict[str, str]:
    return {name: (content or b"").decode(errors=_LOSSLESS) for name, content in stored.headers}


def key_bytes(key: Key) -> bytes | None:
    if key is None or isinstance(key, bytes):
        return key
    if isinstance(key, str):
        return key.encode(errors=_LOSSLESS)
    if isinstance(key, int):
        return b"%d" % key
    if isinstance(key, UUID):
        return str(key).encode()
    raise TypeError(f"a key is a str, int, UUID or bytes, not {type(key).__name__}")


def header_bytes(name: str, content: str | bytes) -> bytes:
    if not isinstance(name, str) or not isinstance(content, str | bytes):
        raise TypeError(f"header {name!r}: names are str, and values str or bytes")
    return content if isinstance(content, bytes) else content.encode(errors=_LOSSLESS)
