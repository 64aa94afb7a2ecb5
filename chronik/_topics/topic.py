"""`Topic`: checks the user's arguments, and makes records of them."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from types import UnionType
from typing import Any, Generic, TypeVar, cast

from chronik._clock import wall_time
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.records.reader import Record as KafkaRecord
from chronik._topics import handlers, tracing
from chronik._topics.errors import InvalidValueError, SendError, translated
from chronik._topics.handlers import Decorator, Function, Handler
from chronik._topics.ids import Id, chosen_id, new_id
from chronik._topics.limits import Limits
from chronik._topics.link import Destination, Link, link_to
from chronik._topics.outbox.tables import NewRow
from chronik._topics.outbox.using import ainsert, insert
from chronik._topics.outgoing import checked_headers, due_time, traced
from chronik._topics.provisioning import GroupPlan
from chronik._topics.reading import FROM_NOW, Records
from chronik._topics.record import Headers, Key, headers_of, key_bytes
from chronik._topics.sending import loop_sender, write
from chronik._topics.times import seconds_of, time_ms_of
from chronik._topics.values import Values
from chronik._values.moment import read_moment_ms

T = TypeVar("T")
PORTION_VALUES = 5000
PORTION_BYTES = 8 << 20
CONCURRENCY_MAX = 10_000
_NAME = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._-]+")


class Topic(Generic[T]):
    """A named stream of values of one type. Declaring it connects to nothing; the first send or handler creates it.

    Any thread and any event loop of asyncio may use it, also after a fork.

    Args:
        name: up to 249 ASCII letters, digits, `.`, `_` and `-`.
        type: a dataclass, TypedDict, pydantic model or msgspec struct, or a list, dict or union of them, is stored as JSON. `str` and `bytes`
            are stored as they are.
        url: the cluster, as in `chroniks://user:password@node1:9092;node2:9092`. By default `CHRONIK_URL`, or else the local cluster.
        schema: register the type's JSON Schema, and write values in the format of Confluent's serializers.
        registry: the URL of the schema registry. By default `CHRONIK_REGISTRY_URL`, or else that of the local cluster.
        timeout: how long a send waits for the cluster, in seconds or as a timedelta.
    """

    def __init__(
        self,
        name: str,
        type: type[T] | UnionType,
        *,
        url: str | None = None,
        schema: bool = False,
        registry: str | None = None,
        timeout: float | timedelta = 30,
    ) -> None:
        _check_name(name, "topic", 249)
        timeout_s = seconds_of(timeout, "timeout")
        if not timeout_s:
            raise ValueError(f"timeout is {timeout!r}, but must be above 0")
        self.name = name
        self._values = Values(name, type, schema)
        self._destination = Destination(url, registry, timeout_s)

    def __repr__(self) -> str:
        return f"<Topic {self.name}>"

    def send(
        self,
        value: T,
        *,
        key: Key = None,
        id: Id | None = None,
        headers: Headers | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        debounce: float | timedelta | None = None,
        using: object = None,
    ) -> None:
        """Store a value. It returns when a majority of the replicas has the value on disk.

        Args:
            value: of the topic's type.
            key: a str, int, UUID or bytes. Values with the same key stay in the order in which they were sent.
            id: a str, int or UUID that becomes `Record.id`. By default each value gets a new one. The topic also stores values with the same
                id, but `Record.is_new` is true for only one of them.
            headers: names with str or bytes. Of a `Record`'s headers, Chronik's own are not passed on, such as its delay.
            delay: handlers get the value only after so many seconds, or after this timedelta.
            at: handlers get the value only at this time, which needs a time zone.
            debounce: handlers get the value at the end of the current window of so many seconds. So one with `latest=True` runs once for all
                values of the key in that window.
            using: your connection or session of a database. The value is then only inserted into its outbox, inside your transaction. After
                the commit, the relay `chronik outbox` sends it to the relay's cluster.

        Raises:
            InvalidValueError: the value does not fit the type.
            SendError: the cluster has refused the value, or has not confirmed it within the timeout.
        """
        own_headers = checked_headers(self.name, headers, due_time(delay, at, debounce, key))
        if using is not None:
            insert(using, self._rows([self._single(None, value, key, id, own_headers)]))
            return
        link = link_to(self._destination)
        self._register(link)
        with tracing.sending(self.name):
            write(link.producer, self.name, [self._single(link, value, key, id, own_headers)])

    async def asend(
        self,
        value: T,
        *,
        key: Key = None,
        id: Id | None = None,
        headers: Headers | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        debounce: float | timedelta | None = None,
        using: object = None,
    ) -> None:
        """`send` for coroutines. If it is cancelled, the value may be stored nevertheless."""
        own_headers = checked_headers(self.name, headers, due_time(delay, at, debounce, key))
        if using is not None:
            await ainsert(using, self._rows([self._single(None, value, key, id, own_headers)]))
            return
        link = link_to(self._destination)
        if self._values.needs_registration(link.schemas):
            await asyncio.to_thread(self._register, link)
        with tracing.sending(self.name):
            await loop_sender(link.producer).write_one(self.name, self._single(link, value, key, id, own_headers))

    def send_many(
        self,
        values: Iterable[T],
        *,
        key: Key | Callable[[T], Key] = None,
        id: Callable[[T], Id] | None = None,
        headers: Headers | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        debounce: float | timedelta | None = None,
        using: object = None,
    ) -> None:
        """Store any number of values, much faster than one by one. It is no transaction: an error says how many were stored before it.

        Args:
            values: they are taken in portions of up to 5,000, so a generator can yield more than fits in memory.
            key: one for all values, or a function that returns the key of a value.
            id: a function that returns the id of a value. The other arguments are those of `send`.
        """
        own_headers = checked_headers(self.name, headers, due_time(delay, at, debounce, key))
        if using is not None:
            for _, records in self._portions(None, values, key, id, own_headers):
                insert(using, self._rows(records))
            return
        link = link_to(self._destination)
        self._register(link)
        with tracing.sending(self.name):
            for sent, records in self._portions(link, values, key, id, own_headers):
                write(link.producer, self.name, records, sent)

    async def asend_many(
        self,
        values: Iterable[T],
        *,
        key: Key | Callable[[T], Key] = None,
        id: Callable[[T], Id] | None = None,
        headers: Headers | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        debounce: float | timedelta | None = None,
        using: object = None,
    ) -> None:
        """`send_many` for coroutines."""
        own_headers = checked_headers(self.name, headers, due_time(delay, at, debounce, key))
        if using is not None:
            for _, records in self._portions(None, values, key, id, own_headers):
                await ainsert(using, self._rows(records))
            return
        link = link_to(self._destination)
        if self._values.needs_registration(link.schemas):
            await asyncio.to_thread(self._register, link)
        with tracing.sending(self.name):
            for sent, records in self._portions(link, values, key, id, own_headers):
                await loop_sender(link.producer).write(self.name, records, sent)

    def handler(
        self,
        *,
        group: str,
        concurrency: int = 10,
        ordered: bool = False,
        per_key: int | None = None,
        latest: bool = False,
        rate: str | None = None,
        burst: int | None = None,
        attempts: int | None = 10,
        backoff: float | timedelta = 1,
        max_backoff: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
    ) -> Decorator[T]:
        """A decorator that makes a function handle the topic's values, each at least once. `chronik run` or `running` starts it.

        The function takes the value, and optionally its `Record`. A plain function runs on threads. If it returns, the value is done. If it
        raises, the value comes again later, and after the last attempt it becomes a dead letter in the topic `dlq.GROUP`.

        Args:
            group: each group gets all values, and the processes of one group share them.
            concurrency: how many values one process handles at once.
            ordered: begin a value only when the earlier ones with its key are done or dead.
            per_key: how many values of one key run at once, in all processes together. Keys take turns, as with `ordered` and `latest`.
            latest: run one value of a key at a time, and of those that wait only the newest. The older ones are finished unhandled.
            rate: how many calls for this topic begin in a time, in all processes together, such as `"100/m"`. The units are s, m, h and d.
            burst: how many of the rate's calls may begin at once after a quiet time, up to half of them. Without it, they begin evenly.
            attempts: how many calls of a value may fail, up to 4,000. With None, it is tried for ever.
            backoff: the wait after the first failure, in seconds or as a timedelta. It doubles after each further one, and varies by a quarter.
            max_backoff: the longest wait. By default 15 minutes, or `backoff` if that is longer.
            timeout: a coroutine that takes longer is cancelled, and has failed. A plain function cannot be stopped, and makes the process unhealthy.
        """
        _check_name(group, "group", 240)
        _check_count(concurrency, "concurrency", CONCURRENCY_MAX)
        if attempts is not None:
            _check_count(attempts, "attempts", handlers.ATTEMPTS_MAX)
        limits = Limits(rate, per_key, latest, burst)
        limits.check(ordered)
        plan = GroupPlan(group, attempts, ordered, limits)
        backoff_s = seconds_of(backoff, "backoff")
        backoff_s_max = max(backoff_s, handlers.BACKOFF_S_MAX) if max_backoff is None else seconds_of(max_backoff, "max_backoff")
        timeout_s = None if timeout is None else seconds_of(timeout, "timeout")
        if timeout_s == 0:
            raise ValueError(f"timeout is {timeout!r}, but must be above 0; for no limit, leave it out")

        def declare(function: Function) -> Function:
            takes_record = handlers.takes_record(function)
            if takes_record:
                handlers.warn_of_second_argument(function)
            handlers.declared.append(
                Handler(function, takes_record, self.name, self._values, self._destination, plan, concurrency, backoff_s, backoff_s_max, timeout_s)
            )
            return function

        return cast("Decorator[T]", declare)

    def read(self, *, since: datetime | timedelta | str | None = None, follow: bool = False, skip_invalid: bool = False) -> Records[T]:
        """The topic's records, for `for` or `async for`. Each partition is in order. Reading changes nothing for handlers, and ignores delays.

        Args:
            since: a datetime with a zone, a timedelta before now, or a text such as `"1h"` or `"2027-03-01T09:00Z"`. `"now"` is the end of the
                topic when the loop begins. By default, the oldest record.
            follow: wait for new records, through any outage, instead of stopping at the end.
            skip_invalid: log a record that does not fit the type, instead of raising `InvalidValueError`.
        """
        return Records(self.name, self._values, self._destination, _since_ms(since), follow, skip_invalid)

    def _register(self, link: Link) -> None:
        with translated(SendError):
            self._values.register(link.schemas)

    def _single(self, link: Link | None, value: T, key: Key, id: Id | None, own_headers: Headers) -> KafkaRecord:
        return self._record(link, value, key, id, traced(own_headers))

    def _record(self, link: Link | None, value: T, key: Key, id: Id | None, headers: Sequence[tuple[str, bytes]]) -> KafkaRecord:
        """Without a link, it is for the outbox."""
        data = self._values.encode(value, None if link is None else link.schemas)
        now_ms = int(1000 * wall_time())
        id_header = ID_HEADER, new_id(now_ms) if id is None else chosen_id(id)
        return KafkaRecord(0, now_ms, key_bytes(key), data, (*headers, id_header, *self._values.type_headers))

    def _rows(self, records: Sequence[KafkaRecord]) -> list[NewRow]:
        return [(self.name, one.key, one.value, json.dumps(headers_of(one)), self._values.schema_text) for one in records]

    def _portions(
        self, link: Link | None, values: Iterable[T], key: Any, id: Callable[[T], Id] | None, own_headers: Headers
    ) -> Iterator[tuple[int, list[KafkaRecord]]]:
        """Yield each portion with the number of values before it."""
        if isinstance(values, str | bytes | dict):
            raise TypeError(f"send_many takes a list or another iterable of values, not one {type(values).__name__}")
        if id is not None and not callable(id):
            raise TypeError("each value needs its own id, so send_many takes a function, as in id=lambda order: order.number")
        headers = traced(own_headers)
        sent = 0
        records: list[KafkaRecord] = []
        size_bytes = 0
        try:
            for value in values:
                own_key = key(value) if callable(key) else key
                own_id = None if id is None else id(value)
                records.append(self._record(link, value, own_key, own_id, headers))
                size_bytes += len(records[-1].value or b"")
                if len(records) >= PORTION_VALUES or size_bytes >= PORTION_BYTES:
                    yield sent, records
                    sent += len(records)
                    records = []
                    size_bytes = 0
        except Exception as error:
            if isinstance(error, InvalidValueError):
                error.sent = sent
            place = "the outbox" if link is None else f"topic {self.name}"
            error.add_note(f"The first {sent} values were stored in {place}; the error came at index {sent + len(records)}")
            raise
        if records:
            yield sent, records


def _since_ms(since: datetime | timedelta | str | None) -> int | None:
    if since is None:
        return None
    if isinstance(since, str):
        return FROM_NOW if since == "now" else read_moment_ms(since, datetime.fromtimestamp(wall_time()))
    return time_ms_of(datetime.fromtimestamp(wall_time(), UTC) - since if isinstance(since, timedelta) else since, "since")


def _check_name(name: str, what: str, length_max: int) -> None:
    if not isinstance(name, str) or not _NAME.fullmatch(name) or len(name) > length_max:
        raise ValueError(f"{name!r} is not the name of a {what}; use 1 to {length_max} ASCII letters, digits, '.', '_' and '-'")


def _check_count(count: int, name: str, count_max: int) -> None:
    if not isinstance(count, int) or not 1 <= count <= count_max:
        raise ValueError(f"{name} is {count!r}, but must be a whole number from 1 to {count_max}")
