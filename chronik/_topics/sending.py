"""Waits for the producer's deliveries, on a thread or on an event loop, and turns their failures into SendError."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.retries import may_have_happened
from chronik._kafka.records.reader import Record
from chronik._topics.errors import SendError, explained

REVIEW_S = 0.5


def write(producer: Producer, topic: str, records: Sequence[Record], sent: int = 0) -> None:
    """`sent`: the values of the same call that came before."""
    try:
        delivery = producer.send(topic, records)
    except ClientError as error:
        raise SendError(explained(error), sent=sent) from None
    delivery.wait()
    if delivery.failures:
        raise _send_error(delivery, sent)


async def awrite(producer: Producer, topic: str, records: Sequence[Record], sent: int = 0) -> None:
    """If it is cancelled, the delivery goes on until it ends."""
    loop = asyncio.get_running_loop()
    waiters = _waiters.get((loop, producer)) or _Waiters(loop, producer)
    try:
        delivery = producer.send(topic, records, on_end=waiters.notice)
    except ClientError as error:
        raise SendError(explained(error), sent=sent) from None
    future = waiters.futures[delivery] = loop.create_future()
    await future
    if delivery.failures:
        raise _send_error(delivery, sent)


class _Waiters:
    """The coroutines of one loop that wait for one producer. All deliveries of a response wake the loop once. It ends when it is idle."""

    def __init__(self, loop: asyncio.AbstractEventLoop, producer: Producer) -> None:
        self.futures: dict[Delivery, asyncio.Future[None]] = {}
        self._loop = loop
        self._producer = producer
        self._ended: deque[Delivery] = deque()
        self._is_woken = False
        for key in [one for one in list(_waiters) if one[0].is_closed()]:
            _waiters.pop(key, None)
        _waiters[loop, producer] = self
        loop.call_later(REVIEW_S, self._review)

    def notice(self, delivery: Delivery) -> None:
        """Called on any thread."""
        self._ended.append(delivery)
        if not self._is_woken:
            self._is_woken = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        self._is_woken = False
        while self._ended:
            future = self.futures.pop(self._ended.popleft())
            if not future.cancelled():
                future.set_result(None)

    def _review(self) -> None:
        if self.futures:
            self._producer.give_up_overdue()
            self._loop.call_later(REVIEW_S, self._review)
        else:
            del _waiters[self._loop, self._producer]


_waiters: dict[tuple[asyncio.AbstractEventLoop, Producer], _Waiters] = {}


def _send_error(delivery: Delivery, sent: int) -> SendError:
    results = delivery.offsets()
    place, failure = next((place, one) for place, one in enumerate(results) if isinstance(one, Exception))
    may_be_stored = any(not isinstance(one, Exception) or may_have_happened(one) for one in results[place:])
    sent += place
    return SendError(explained(failure) + (f". The first {sent} values were stored" if sent else ""), may_be_stored, sent)
