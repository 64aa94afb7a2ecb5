"""Waits for the producer's deliveries, on a thread or on an event loop, and turns their failures into SendError."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from chronik._kafka.client.errors import ClientError, NoBrokerError, RefusedError
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.retries import is_retriable, may_have_happened
from chronik._kafka.records.reader import Record
from chronik._topics.errors import SendError, explained

REVIEW_S = 0.5
GATHERED_MAX = 1000

Waiter = asyncio.Future[None]


def write(producer: Producer, topic: str, records: Sequence[Record], sent: int = 0) -> None:
    """`sent`: the values of the same call that came before."""
    try:
        delivery = producer.send(topic, records)
    except ClientError as error:
        raise SendError(explained(error), sent=sent) from None
    delivery.wait()
    if delivery.failures:
        raise _send_error(delivery, sent)


def loop_sender(producer: Producer) -> LoopSender:
    """That of the running event loop."""
    loop = asyncio.get_running_loop()
    return _senders.get((loop, producer)) or LoopSender(loop, producer)


class LoopSender:
    """Writes for the coroutines of one loop. It ends when it is idle. A write goes on if its future is cancelled.

    The single records of one turn of the loop share a delivery, and all deliveries of one response wake the loop once.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, producer: Producer) -> None:
        self._loop = loop
        self._producer = producer
        self._gathered: dict[str, tuple[list[Record], list[Waiter]]] = {}
        self._conclusions: dict[Delivery, Callable[[Delivery], None]] = {}
        self._ended: deque[Delivery] = deque()
        self._is_woken = False
        for key in [one for one in list(_senders) if one[0].is_closed()]:
            _senders.pop(key, None)
        _senders[loop, producer] = self
        loop.call_later(REVIEW_S, self._review)

    def write_one(self, topic: str, record: Record) -> Waiter:
        if topic not in self._gathered:
            self._gathered[topic] = [], []
            self._loop.call_soon(self._flush, topic)
        records, waiters = self._gathered[topic]
        waiter = self._loop.create_future()
        records.append(record)
        waiters.append(waiter)
        if len(records) >= GATHERED_MAX:
            self._flush(topic)
        return waiter

    def write(self, topic: str, records: Sequence[Record], sent: int = 0) -> Waiter:
        """See the function `write`."""
        waiter = self._loop.create_future()
        self._start(topic, records, [waiter], partial(_conclude_whole, waiter, sent), sent)
        return waiter

    def _flush(self, topic: str) -> None:
        if topic in self._gathered:
            records, waiters = self._gathered.pop(topic)
            self._start(topic, records, waiters, partial(self._conclude_gathered, waiters))

    def _start(self, topic: str, records: Sequence[Record], waiters: list[Waiter], conclude: Callable[[Delivery], None], sent: int = 0) -> None:
        try:
            self._conclusions[self._producer.send(topic, records, on_end=self._notice)] = conclude
        except (ClientError, RuntimeError) as error:  # the latter: no thread can be started
            for waiter in waiters:
                _end(waiter, SendError(explained(error), sent=sent))

    def _notice(self, delivery: Delivery) -> None:
        """Called on any thread."""
        self._ended.append(delivery)
        if not self._is_woken:
            self._is_woken = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        self._is_woken = False
        while self._ended:
            delivery = self._ended.popleft()
            conclude = self._conclusions.pop(delivery, None)
            if conclude is not None:
                conclude(delivery)

    def _conclude_gathered(self, waiters: list[Waiter], delivery: Delivery) -> None:
        """A record that the broker refuses fails those behind it, too. So each of them is sent again, alone."""
        if not delivery.failures:
            for waiter in waiters:
                _end(waiter, None)
            return
        for waiter, record, result in zip(waiters, delivery.records, delivery.offsets(), strict=True):
            if not isinstance(result, Exception):
                _end(waiter, None)
            elif len(waiters) > 1 and _is_refusal(result):
                self._start(delivery.topic, [record], [waiter], partial(_conclude_whole, waiter, 0))
            else:
                _end(waiter, SendError(explained(result), may_have_happened(result)))

    def _review(self) -> None:
        if self._conclusions or self._gathered:
            self._producer.give_up_overdue()
            self._loop.call_later(REVIEW_S, self._review)
        else:
            del _senders[self._loop, self._producer]


_senders: dict[tuple[asyncio.AbstractEventLoop, Producer], LoopSender] = {}


def _is_refusal(error: Exception) -> bool:
    return isinstance(error, RefusedError) and not is_retriable(error) and not may_have_happened(error)


def _conclude_whole(waiter: Waiter, sent: int, delivery: Delivery) -> None:
    _end(waiter, _send_error(delivery, sent) if delivery.failures else None)


def _end(waiter: Waiter, error: SendError | None) -> None:
    if waiter.cancelled():
        return
    if error is None:
        waiter.set_result(None)
    else:
        waiter.set_exception(error)


def _send_error(delivery: Delivery, sent: int) -> SendError:
    results = delivery.offsets()
    place, failure = next((place, one) for place, one in enumerate(results) if isinstance(one, Exception))
    may_be_stored = any(not isinstance(one, Exception) or may_have_happened(one) for one in results[place:])
    sent += place
    error = SendError(explained(failure) + (f". The first {sent} values were stored" if sent else ""), may_be_stored, sent)
    error._found_no_broker = isinstance(failure, NoBrokerError)
    return error
