"""The consumer instances of this node. They live in memory; only their committed offsets outlast the process. Loop thread only."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Annotated, Any, Literal, NamedTuple

from aiokafka import ConsumerRebalanceListener, ConsumerRecord
from aiokafka.coordinator.assignors.range import RangePartitionAssignor
from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from aiokafka.errors import KafkaError
from msgspec import Meta, Struct

from gateway.loop import TunnelHost
from gateway.rest.bodies import Int32
from gateway.rest.browsers import Programs
from gateway.rest.errors import Code, RestError, translate
from gateway.rest.tunneled import TunneledConsumer, first_offsets

log = logging.getLogger("chronik_server")

INSTANCES_MAX = 200
IDLE_S = 300.0
JOIN_S, REQUEST_S = 15.0, 90.0
FETCH_BYTES, POLL_RECORDS_MAX = 2 << 20, 5_000
_RESETS = {"smallest": "earliest", "largest": "latest"}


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


class Name(NamedTuple):
    user: str
    unlimited: bool  # a user may have the name under which an operator's token acts
    group: str
    instance: str


class Instance(ConsumerRebalanceListener):  # type: ignore[misc]
    def __init__(self, host: TunnelHost, group: str, settings: Settings) -> None:
        self.format = (settings.format or "binary").lower()
        if self.format not in ("binary", "json", "avro", "jsonschema", "protobuf"):
            raise RestError(Code.CONSUMER_SETTINGS, "The format must be binary, json, avro, jsonschema or protobuf")
        self.timeout_ms = settings.consumer_request_timeout_ms or 1_000
        self._records_max = min(settings.max_poll_records or POLL_RECORDS_MAX, POLL_RECORDS_MAX)
        self.lock = asyncio.Lock()
        self.expiry: asyncio.TimerHandle | None = None
        self.programs = Programs()
        self.subscribed = False
        self._joining_until_s = 0.0
        reset = settings.auto_offset_reset or "latest"
        self.consumer = TunneledConsumer(
            host,
            group_id=group,
            auto_offset_reset=_RESETS.get(reset, reset),
            enable_auto_commit=False not in (settings.auto_commit_enable, settings.enable_auto_commit),
            isolation_level=settings.isolation_level,
            fetch_min_bytes=min(max(settings.fetch_min_bytes or 1, 1), FETCH_BYTES),
            fetch_max_bytes=FETCH_BYTES,
            session_timeout_ms=30_000,
            partition_assignment_strategy=(RangePartitionAssignor, RoundRobinPartitionAssignor),
        )

    def subscribe(self, topics: Sequence[str], pattern: str | None) -> None:
        self.consumer.subscribe(topics, pattern and rf"(?:{pattern})\Z", self)
        self.subscribed, self._joining_until_s = True, time.monotonic() + JOIN_S

    def unsubscribe(self) -> None:
        self.consumer.unsubscribe()
        self.subscribed, self._joining_until_s = False, 0.0

    def on_partitions_revoked(self, revoked: Any) -> None:
        """The consumer commits by itself."""

    def on_partitions_assigned(self, assigned: Any) -> None:
        self._joining_until_s = 0.0

    async def poll(self, timeout_ms: int) -> list[ConsumerRecord]:
        """The timeout begins when the group is joined, so that the first poll is not empty."""
        if not self.subscribed and not self.consumer.assignment():
            raise RestError(Code.ILLEGAL_STATE, "The consumer has no subscription and no assignment; post one first")
        while True:
            joining = time.monotonic() < self._joining_until_s
            found = await self.consumer.getmany(timeout_ms=100 if joining else timeout_ms, max_records=self._records_max)
            if found or not joining:
                return [record for records in found.values() for record in records]

    def put_back(self, records: Sequence[ConsumerRecord]) -> None:
        """Let the next poll return these records again."""
        firsts = first_offsets(records)
        for partition in firsts.keys() & self.consumer.assignment():
            self.consumer.seek(partition, firsts[partition])


class Instances:
    def __init__(self) -> None:
        self._all: dict[Name, Instance] = {}
        self._expiring: set[asyncio.Task[RestError | None]] = set()

    async def create(self, name: Name, host: TunnelHost, settings: Settings) -> Instance:
        if name in self._all:
            raise RestError(Code.NAME_TAKEN, f"Consumer instance {name.instance} exists already; use it, or delete it first")
        if len(self._all) >= INSTANCES_MAX:
            raise RestError(Code.TOO_MANY, f"This node has {INSTANCES_MAX} consumer instances; delete unused ones, or use another node")
        self._all[name] = Instance(host, name.group, settings)
        async with self.using(name) as instance:
            try:
                await instance.consumer.start()
            except BaseException:
                await self._all.pop(name).consumer.stop()
                raise
            return instance

    @asynccontextmanager
    async def using(self, name: Name) -> AsyncIterator[Instance]:
        """The requests of an instance run one after the other."""
        missing = f"Consumer instance not found. It lives on the node of its base_uri, until that stops or {IDLE_S:g} s pass without a request."
        instance = self._all.get(name)
        if instance is None:
            raise RestError(Code.NO_CONSUMER, missing)
        async with instance.lock, asyncio.timeout(REQUEST_S):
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
        await instance.consumer.stop()
    except (KafkaError, TimeoutError) as error:
        log.warning("consumer instance %r of group %r has ended without its last commit: %r", name.instance, name.group, error)
        cause = translate(error)
        return RestError(cause.code, f"The instance is deleted, but its last commit failed, so the group may get records again: {cause}")
    return None
