"""One WebSocket client of the live feed: its requests and the answers. docs/guides/live-feed.md describes the messages."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Executor
from datetime import datetime
from typing import Any

from chronik._formats import exact_json
from chronik._formats.json_records import from_json
from chronik._kafka.client.errors import DENIED, NOT_FOUND, ClientError, RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import RecordError
from chronik._values.moment import read_moment_ms
from gateway.live.brokers import MECHANISMS, Brokers
from gateway.live.feed import BEGINNING, NOW, Feed, Message, Subscription
from gateway.live.filters import parse_filter

log = logging.getLogger("chronik_server")

TOPICS_MAX, RATE_MAX, OFFSET_MAX = 100, 1_000_000, (1 << 63) - 1
CLOSE_LATER = 1013
"""WebSocket's code for "try again later": the client continues on any node, from its position."""
REASON_BYTES_MAX = 123

Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]


class RequestError(ValueError):
    """A message that cannot be answered. The text says why."""


class ClosedError(Exception):
    """The client has gone."""


class Session:
    """`run` answers the client, on the loop. One thread of `executor` reads the records that the client follows, and waits while it reads slowly."""

    def __init__(self, receive: Receive, send: Send, brokers: Brokers, executor: Executor) -> None:
        self._receive, self._send_event = receive, send
        self._brokers, self._connect = brokers, brokers.connect
        self._executor = executor
        self._loop = asyncio.get_running_loop()
        self._closed = False
        self._follows = False
        self._producer: Producer | None = None

    async def run(self) -> None:
        """Answer requests until the client closes the connection."""
        try:
            while (event := await self._receive())["type"] != "websocket.disconnect":
                await self._send(await self._answer(event.get("text") or event.get("bytes") or ""))
        except ClosedError:
            return
        finally:
            self._closed = True
            self._producer = None  # it closes itself, without holding up the loop

    async def close(self, reason: str) -> None:
        """End the connection because of the cluster, not of the client."""
        if not self._closed:
            self._closed = True
            text = reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore")
            await self._send_event({"type": "websocket.close", "code": CLOSE_LATER, "reason": text})

    async def _send(self, message: Message | None) -> None:
        """Wait until the client has read most of what was sent before. Raises ClosedError."""
        if message is None:
            return
        if self._closed:
            raise ClosedError
        try:
            await self._send_event({"type": "websocket.send", "text": json.dumps(message, separators=(",", ":"), default=float)})
        except OSError as error:
            raise ClosedError from error

    async def _answer(self, text: str | bytes) -> Message | None:
        try:
            request = exact_json.loads(text, allow_nan=True)
        except (ValueError, RecursionError) as error:
            return error_message(f"the message is not JSON: {error}", None)
        try:
            kind = request.get("type") if isinstance(request, dict) else None
            if kind == "login":
                return await self._loop.run_in_executor(self._executor, self._log_in, request)
            if self._brokers.needs_login:
                return error_message('this cluster needs a login: send "type": "login" with "user" and "password"', request, denied=True)
            if kind == "subscribe":
                self._subscribe(request)
                return None
            if kind == "produce":
                return await self._loop.run_in_executor(self._executor, self._produce, request)
            raise RequestError('send a JSON object with "type": "subscribe", "produce" or "login"')
        except (ValueError, OverflowError, ClientError) as error:
            return error_message(str(error), request, isinstance(error, RefusedError) and error.code in DENIED)

    def _log_in(self, request: Mapping[str, Any]) -> Message:
        """Runs on a thread."""
        user, password, mechanism = request.get("user"), request.get("password"), request.get("mechanism")
        if not isinstance(user, str) or not isinstance(password, str) or mechanism not in (None, *MECHANISMS):
            raise RequestError(f'login needs "user" and "password"; "mechanism" may be {", ".join(MECHANISMS)}')
        if self._follows or self._producer is not None:
            raise RequestError("this connection is in use; open another one, and log in first")
        self._brokers.log_in(user, password, mechanism)
        return {"type": "logged_in", "id": request.get("id"), "user": user}

    # -- records for the client -----------------------------------------------------------------------------------

    def _subscribe(self, request: Mapping[str, Any]) -> None:
        if self._follows:
            raise RequestError("this connection has a subscription; open another connection for the next one")
        subscription = parse_subscription(request)
        self._follows = True
        self._loop.run_in_executor(self._executor, self._follow, subscription, request)

    def _follow(self, subscription: Subscription, request: Mapping[str, Any]) -> None:
        """Send records until the connection ends. Runs on a thread."""
        reason = "unexpected error; see the log of the node"
        started = False
        try:
            with self._connect() as client:
                for message in Feed(client, subscription, time.monotonic).messages():
                    self._from_thread(self._send(message))
                    started = True
        except ClosedError:
            reason = ""
        except (ClientError, RecordError, OSError) as error:
            reason = str(error)
            # A partition or broker that vanishes later may have moved. The next connection finds out.
            if isinstance(error, RefusedError) and (error.code in DENIED or (error.code in NOT_FOUND and not started)):
                self._follows, reason = False, ""
                self._from_thread(self._send(error_message(str(error), request, error.code in DENIED)))
        except Exception:
            log.exception("unexpected error in the live feed")
        finally:
            if reason:
                self._from_thread(self.close(reason))

    def _from_thread(self, sending: Any) -> None:
        asyncio.run_coroutine_threadsafe(sending, self._loop).result()

    # -- records from the client ----------------------------------------------------------------------------------

    def _produce(self, request: Mapping[str, Any]) -> Message:
        """Write records. Runs on a thread, one request at a time."""
        topic, rows = request.get("topic"), request.get("records")
        if not isinstance(topic, str) or not _is_name(topic) or not isinstance(rows, list):
            raise RequestError('produce needs "topic", a name, and "records", a list')
        try:
            records = [from_json(row, time.time_ns() // 1_000_000) for row in rows]
        except ValueError as error:
            raise RequestError(f"a record is not {error}") from None
        self._producer = self._producer or Producer(self._connect())
        written = [one._asdict() for one in self._producer.write(topic, records)]
        return {"type": "produced", "id": request.get("id"), "topic": topic, "written": written}


def error_message(reason: str, request: object, denied: bool = False) -> Message:
    return {"type": "error", "id": request.get("id") if isinstance(request, dict) else None, "message": reason, "denied": denied}


def _is_name(topic: object) -> bool:
    return isinstance(topic, str) and topic.isascii()


def parse_subscription(request: Mapping[str, Any]) -> Subscription:
    """Raises ValueError."""
    topics, text, rate = request.get("topics"), request.get("filter", ""), request.get("max_per_second", 0)
    if not isinstance(topics, list) or not 0 < len(topics) <= TOPICS_MAX or not all(map(_is_name, topics)):
        raise RequestError(f'subscribe needs "topics", a list of 1 to {TOPICS_MAX} names')
    if not isinstance(text, str):
        raise RequestError('"filter" must be a text, as in "key=user-7"')
    if not isinstance(rate, int) or not 0 <= rate <= RATE_MAX:
        raise RequestError(f'"max_per_second" must be a whole number up to {RATE_MAX}; 0 = all records')
    return Subscription(tuple(dict.fromkeys(topics)), _start(request.get("from", NOW)), parse_filter(text), rate)


def _start(start: object) -> str | int | Mapping[TopicPartition, int]:
    if start in (NOW, BEGINNING):
        return str(start)
    if isinstance(start, str):
        return min(read_moment_ms(start, datetime.now()), OFFSET_MAX)
    if not isinstance(start, dict):
        raise RequestError('"from" must be "now", "beginning", a time, or a position')
    found: dict[TopicPartition, int] = {}
    for name, offset in start.items():
        topic, _, number = name.rpartition("-")
        if not topic or not number.isdecimal() or type(offset) is not int or not 0 <= offset <= OFFSET_MAX:
            raise RequestError(f'"{name}": {exact_json.dumps(offset)} is not a position as in "orders-0": 17')
        found[topic, int(number)] = offset
    return found
