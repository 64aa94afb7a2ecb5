"""The consumer instances of this node. They live in memory; only their committed offsets outlast the process. Loop thread only."""

from __future__ import annotations

import asyncio
import logging
import re
import threading
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

from msgspec import Meta, Struct, field

from chronik._kafka.client.administration.offsets import EARLIEST, LATEST
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik._kafka.client.consuming.group_consumer import GroupConsumer
from chronik._kafka.client.consuming.settings import ConsumerSettings
from chronik._kafka.client.errors import RefusedError, UnreachableError
from chronik._kafka.client.partitions import TopicPartition
from gateway.rest.bodies import Int32
from gateway.rest.browsers import Programs
from gateway.rest.errors import EXPECTED, Code, RestError, translate
from gateway.rest.threads import Threads

log = logging.getLogger("chronik_server")

INSTANCES_MAX = 200
IDLE_S = 300.0
AUTO_COMMIT_S = 5.0
TICK_S = 1.0
PREPARE_S = 4.0
"""A subscription waits this long for its partitions, which is more than the default delay of a new group's first rebalance."""
ASSIGN_S = 1.0
FOLLOW_S = 0.1
FETCH_BYTES, POLL_RECORDS_MAX = 2 << 20, 5_000
_RESETS = {"earliest": EARLIEST, "smallest": EARLIEST, "latest": LATEST, "largest": LATEST, "none": None}

Result = TypeVar("Result")


class Settings(Struct, rename=lambda name: name.replace("_", "."), forbid_unknown_fields=True):
    name: str | None = None
    id: str | None = None
    format: str | None = None
    auto_offset_reset: Literal["earliest", "latest", "none", "smallest", "largest"] | None = None
    auto_commit_enable: bool | None = None
    enable_auto_commit: bool | None = None
    isolation_level: Literal["read_committed", "read_uncommitted"] = "read_uncommitted"
    fetch_min_bytes: int | None = None
    max_poll_records: Annotated[int, Meta(ge=1)] | None = None
    consumer_request_timeout_ms: Int32 | None = None
    response_min_bytes: int | None = field(default=None, name="responseMinBytes")
    request_wait_ms: Int32 | None = field(default=None, name="requestWaitMs")
    """Confluent's older names of fetch.min.bytes and consumer.request.timeout.ms."""


class Name(NamedTuple):
    user: str
    unlimited: bool  # a user may have the name under which an operator's token acts
    group: str
    instance: str


class Instance:
    """`consumer` and the methods that use it block, and must run through `call`. A request holds `lock` from its first call to its last."""

    def __init__(self, connect: Callable[[], Client], threads: Threads, group: str, settings: Settings) -> None:
        self.format = (settings.format or "binary").lower()
        if self.format not in ("binary", "json", "avro", "jsonschema", "protobuf"):
            raise RestError(Code.CONSUMER_SETTINGS, "The format must be binary, json, avro, jsonschema or protobuf")
        self.timeout_ms = settings.consumer_request_timeout_ms or settings.request_wait_ms or 1_000
        self.records_max = min(settings.max_poll_records or POLL_RECORDS_MAX, POLL_RECORDS_MAX)
        self.lock = asyncio.Lock()
        self.expiry: asyncio.TimerHandle | None = None
        self.programs = Programs()
        self.consumer = GroupConsumer(connect(), _consumer_settings(group, settings))
        self.awaits_first_poll = False
        """From a subscription to its first poll, the instance follows its group by itself. So `latest` means the time of the subscription."""
        self._threads = threads
        self._consumer_lock = threading.Lock()  # a call continues if its request is cancelled
        self._ticking = asyncio.ensure_future(self._keep_ticking())

    async def call(self, work: Callable[..., Result], *arguments: Any) -> Result:
        def alone() -> Result:
            with self._consumer_lock:
                return work(*arguments)

        return await self._threads.run(alone)

    def subscribe(self, topics: Collection[str], pattern: re.Pattern[str] | None) -> None:
        """The first member of a group waits for its partitions, so that its first poll is not empty. Others could wait for minutes."""
        if not self.consumer.subscribe(topics, pattern):
            return
        self.awaits_first_poll = True
        is_first = False
        with suppress(RefusedError, UnreachableError):  # the first poll reports it
            is_first = not self.consumer.group_has_members()
        self.consumer.prepare(PREPARE_S if is_first else FOLLOW_S)

    def assign(self, places: Collection[TopicPartition]) -> None:
        self.consumer.assign(places)
        self.consumer.prepare(ASSIGN_S)

    async def _keep_ticking(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            async with self.lock:
                await self.call(self._tick)

    def _tick(self) -> None:
        if self.awaits_first_poll:
            self.consumer.prepare(FOLLOW_S)
        else:
            self.consumer.tick()

    async def close(self) -> None:
        self._ticking.cancel()
        await self.call(self.consumer.close)


def _consumer_settings(group: str, settings: Settings) -> ConsumerSettings:
    commits_itself = False not in (settings.auto_commit_enable, settings.enable_auto_commit)
    return ConsumerSettings(
        group,
        reset=_RESETS[settings.auto_offset_reset or "latest"],
        isolation=READ_COMMITTED if settings.isolation_level == "read_committed" else 0,
        auto_commit_s=AUTO_COMMIT_S if commits_itself else None,
        fetch_bytes_min=min(max(settings.fetch_min_bytes or settings.response_min_bytes or 1, 1), FETCH_BYTES),
        fetch_bytes_max=FETCH_BYTES,
    )


class Instances:
    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._all: dict[Name, Instance] = {}
        self._expiring: set[asyncio.Task[RestError | None]] = set()

    async def create(self, name: Name, connect: Callable[[], Client], settings: Settings) -> Instance:
        if name in self._all:
            raise RestError(Code.NAME_TAKEN, f"Consumer instance {name.instance} exists already; use it, or delete it first")
        if len(self._all) >= INSTANCES_MAX:
            raise RestError(Code.TOO_MANY, f"This node has {INSTANCES_MAX} consumer instances; delete unused ones, or use another node")
        self._all[name] = Instance(connect, self._threads, name.group, settings)
        async with self.using(name) as instance:  # starts its expiry
            return instance

    @asynccontextmanager
    async def using(self, name: Name) -> AsyncIterator[Instance]:
        """The requests of an instance run one after the other."""
        missing = f"Consumer instance not found. It lives on the node of its base_uri, until that stops or {IDLE_S:g} s pass without a request."
        instance = self._all.get(name)
        if instance is None:
            raise RestError(Code.NO_CONSUMER, missing)
        async with instance.lock:
            if self._all.get(name) is not instance:
                raise RestError(Code.NO_CONSUMER, missing)
            if instance.expiry is not None:
                instance.expiry.cancel()
            try:
                yield instance
            finally:
                if self._all.get(name) is instance:
                    instance.expiry = asyncio.get_running_loop().call_later(IDLE_S, self._expire, name)

    async def delete(self, name: Name) -> None:
        async with self.using(name):
            if failure := await asyncio.shield(self._expire(name)):
                raise failure

    def _expire(self, name: Name) -> asyncio.Task[RestError | None]:
        task = asyncio.ensure_future(_stop(name, self._all.pop(name)))
        self._expiring.add(task)
        task.add_done_callback(self._expiring.discard)
        return task


async def _stop(name: Name, instance: Instance) -> RestError | None:
    """Returns why the last commit failed."""
    try:
        await instance.close()
    except EXPECTED as error:
        log.warning("consumer instance %r of group %r has ended without its last commit: %r", name.instance, name.group, error)
        cause = translate(error)
        return RestError(cause.code, f"The instance is deleted, but its last commit failed, so the group may get records again: {cause}")
    return None
