"""Connections of a hostile client. Each sends a few requests: one by one, all at once, incompletely, or without reading responses.

A session depends only on seed and number, so it can be repeated. Only ids that the cluster generates are taken from its responses.
"""

from __future__ import annotations

import asyncio
import contextlib
import struct
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from random import Random
from typing import Final

from chronik._kafka.protocol._generated.fetch import FetchResponse
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupResponse
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.errors import ProtocolError
from tests.fuzz.typed import SERVED, Typed, typed
from tests.fuzz.values import GROUPS, TRANSACTIONS, Known

THEMES: Final = (
    tuple(SERVED),
    (0, 1, 2, 3, 21, 23, 60, 61, 75),
    (8, 9, 10, 11, 11, 11, 12, 13, 14, 14, 15, 16, 42, 47),
    (0, 10, 22, 22, 24, 24, 25, 25, 26, 27, 28, 61, 65, 66),
    (3, 19, 19, 20, 32, 33, 35, 37, 43, 44, 45, 46, 0),
)
"""Related API keys, so that requests refer to the results of earlier ones."""
STORIES: Final = (
    (11, 11, 14, 12, 8, 9, 12, 8, 13),
    (22, 24, 0, 25, 28, 26, 24, 0, 26),
    (22, 0, 0, 26, 24, 27, 22, 65, 26),
    (19, 3, 0, 1, 1, 37, 44, 0, 45, 21, 20),
)
"""Request sequences of ordinary clients. Many sessions start with one, to bring the broker into a deep state before extreme requests."""
REQUESTS_MAX: Final = 40
ANSWER_SECONDS: Final = 0.02
STORY_SECONDS: Final = 0.3
PATIENCE_SECONDS: Final = 1.0
FIRST_PATIENT: Final = 1_000_000_000
"""The sessions from this number on are patient."""
MEMBER_ID_MAX: Final = 1_000
CPU_SHARE: Final = 0.5
"""Share of one core that the attack uses. It must not take the CPU from nodes on the same machine: attackers usually have their own."""
KEPT: Final = 3_000
"""Sessions whose ports are remembered."""


class Session:
    """The requests of one client. Only a patient one takes further connections for them."""

    def __init__(self, seed: int, number: int, ids: dict[str, bytes]) -> None:
        self.rng = Random(f"{seed}/{number}")
        self.number = number
        self.made = 0  # requests so far
        self.known = Known(ids, self.rng.choice(GROUPS), self.rng.choice(TRANSACTIONS))
        self.size = self.rng.randint(1, REQUESTS_MAX)
        self.manner = patient if number >= FIRST_PATIENT else self.rng.choice((polite, polite, polite, at_once, at_once, half, deaf))
        self.keys = self.rng.choice(THEMES)
        self.story: Sequence[int] = self.rng.choice(STORIES) if self.manner in (polite, patient) and self.rng.random() < 0.7 else ()
        self.unsent = self.requests()
        self.answered = 0

    @property
    def wants_to_go_on(self) -> bool:
        return self.manner is patient and self.made < len(self.story) + self.size

    def requests(self) -> Iterator[Typed]:
        for key in self.story:
            self.made += 1
            yield typed(self.rng, self.known, key, self.rng.choice((0, 0, 0, 0, 0, 0.1)))
        for _ in range(self.size):
            self.made += 1
            yield typed(self.rng, self.known, self.rng.choice(self.keys), self.rng.choice((0, 0.03, 0.15, 0.6)))

    def learn(self, request: Typed, answer: bytes) -> None:
        """Store ids from the response, for later requests."""
        key, version = request.message.api_key, request.version
        start = 5 if version >= APIS[key].first_flexible_version else 4
        with contextlib.suppress(ProtocolError):  # an error response may have another form
            if key == 1:
                self.known.session_id = FetchResponse.decode(answer, start, version)[0].session_id
            elif isinstance(request.message, JoinGroupRequest) and request.message.group_id == self.known.group:
                joined = JoinGroupResponse.decode(answer, start, version)[0]
                if 0 < len(joined.member_id) <= MEMBER_ID_MAX:  # an error response repeats the request's names, however long they are
                    self.known.member_id, self.known.generation_id = joined.member_id, joined.generation_id
            elif isinstance(request.message, InitProducerIdRequest) and request.message.transactional_id == self.known.transactional_id:
                made = InitProducerIdResponse.decode(answer, start, version)[0]
                if not made.error_code:
                    self.known.producer = (made.producer_id, made.producer_epoch)


async def polite(session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send one request after the other. A late response is read later."""
    waiting: dict[int, Typed] = {}
    for correlation, request in enumerate(session.unsent):
        writer.write(request.frame(correlation))
        await writer.drain()
        waiting[correlation] = request
        with contextlib.suppress(TimeoutError):
            while waiting:
                async with asyncio.timeout(STORY_SECONDS if correlation < len(session.story) else ANSWER_SECONDS):
                    head = await reader.readexactly(4)
                answer = await reader.readexactly(struct.unpack(">i", head)[0])
                answered = waiting.pop(struct.unpack_from(">i", answer)[0], None)
                if answered is not None:
                    session.learn(answered, answer)


async def patient(session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Wait for each response. Returns early if one does not come, because the node would not look at the requests behind it."""
    for correlation, request in enumerate(session.unsent):
        writer.write(request.frame(correlation))
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                await writer.drain()
                head = await reader.readexactly(4)
        except TimeoutError:
            return
        session.learn(request, await reader.readexactly(struct.unpack(">i", head)[0]))
        session.answered += 1


async def at_once(session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send all requests in one write, then read responses."""
    writer.write(b"".join(request.frame(number) for number, request in enumerate(session.unsent)))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(10 * ANSWER_SECONDS):
            while await reader.read(1 << 20):
                pass


async def half(session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Close the connection in the middle of the last request."""
    data = b"".join(request.frame(number) for number, request in enumerate(session.unsent))
    writer.write(data[: -session.rng.randint(1, min(len(data) - 1, 200))])
    await asyncio.sleep(ANSWER_SECONDS)


async def deaf(session: Session, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send requests without reading responses, until the socket's buffer is full."""
    writer.transport.pause_reading()  # type: ignore[attr-defined]
    writer.write(b"".join(request.frame(number) for number, request in enumerate(session.unsent)))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(10 * ANSWER_SECONDS):
            await writer.drain()


Manner = Callable[[Session, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Attack:
    """Run parallel sessions with the nodes at `ports` in turn, until `requests` have been sent or `seconds` are over."""

    def __init__(self, ports: list[int], seed: int, ids: dict[str, bytes], first: int = 0, cpu_share: float = CPU_SHARE) -> None:
        self.ports = ports
        self.seed = seed
        self.ids = ids
        self.sent = 0
        self.answered = 0  # only patient sessions count them
        self.first = first
        self._next = first
        self.cpu_share = cpu_share
        self.cpu_seconds = 0.0
        self.outcomes: Counter[str] = Counter()
        self.sessions: deque[tuple[int, int]] = deque(maxlen=KEPT)  # (local port, number)

    async def run(self, requests: int, connections: int, seconds: float = 1e9) -> None:
        self._wanted = requests
        self._start = time.monotonic()
        self._end = self._start + seconds
        cpu_before = time.process_time()
        await asyncio.gather(*(self._worker() for _ in range(connections)))
        self.cpu_seconds = time.process_time() - cpu_before

    async def _worker(self) -> None:
        while self.sent < self._wanted and time.monotonic() < self._end:
            number, self._next = self._next, self._next + 1
            session = Session(self.seed, number, self.ids)
            while time.process_time() > self.cpu_share * (time.monotonic() - self._start) + 1:
                await asyncio.sleep(0.02)
            await self.one(session)

    async def one(self, session: Session) -> None:
        await self._connect(session)
        while session.wants_to_go_on:
            await self._connect(session)
        self.sent += session.made
        self.answered += session.answered

    async def _connect(self, session: Session) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.ports[session.number % len(self.ports)])
        self.sessions.append((writer.get_extra_info("sockname")[1], session.number))
        name = session.manner.__name__
        try:
            await session.manner(session, reader, writer)
            self.outcomes[f"{name}: done"] += 1
        except ConnectionError, asyncio.IncompleteReadError:
            self.outcomes[f"{name}: closed by the node"] += 1
        finally:
            writer.transport.abort()

    def session_of(self, port: int) -> int:
        """Number of the last session that used the local `port`, -1 if it is forgotten."""
        return next((number for used, number in reversed(self.sessions) if used == port), -1)
