"""One unexpected error does not end background work for good."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from broker.coordinator.transactions.markers import MarkerSender
from broker.metadata.joining import joiner
from broker.metadata.operations.operations import RegisterBroker
from broker.metadata.records import PartitionSpec, TopicCreated
from broker.network.connection import Connection
from broker.network.memory_limiter import MemoryLimiter
from broker.partition.cleaning.cleaner import LogCleaner
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.replicas import leadership
from broker.replicas.scrubbing import Scrubbing
from tests.support.clock import ManualClock
from tests.unit.metadata.support import brokers, image_of, topic_id
from tests.unit.network.bounded import MIB, Bounded, unread_response
from tests.unit.replicas import compacted, retention_world, scrubbing_world
from wal.entry import META_GROUP
from wal.logs.sealed import Sealed

pytestmark = pytest.mark.interpreted("methods are replaced")
FailOnce = Callable[[object, str], None]


class Injected(Exception):
    pass


@pytest.fixture
def fail_once(monkeypatch: pytest.MonkeyPatch) -> Any:
    """`fail_once(owner, name)` makes the next call of that function raise. The test must make the call."""
    waiting: list[str] = []

    def replace(owner: object, name: str) -> None:
        real = getattr(owner, name)
        waiting.append(name)

        def failing(*arguments: object) -> object:
            if waiting:
                raise Injected(waiting.pop())
            return real(*arguments)

        monkeypatch.setattr(owner, name, failing)

    yield replace
    assert not waiting


def repeat(times: int, work: Callable[[int], object]) -> None:
    """Like the event loop, go on after the error."""
    for number in range(times):
        with suppress(Injected):
            work(number)


@pytest.mark.parametrize("failing", [(Sealed, "check_job"), (Scrubbing, "_advance")])
def test_checks_for_damage(fail_once: FailOnce, failing: tuple[object, str]) -> None:
    scrubbed = scrubbing_world.Scrubbed()
    fail_once(*failing)
    repeat(1, lambda _: scrubbed.run())
    repeat(2, lambda _: scrubbed.node.timers.advance(120_000))
    assert scrubbed.scrubbing.completed_ms > 0


@pytest.mark.parametrize("step", ["_scan", "_scanned", "_rewritten"])
def test_compaction(fail_once: FailOnce, step: str) -> None:
    node = compacted.filled()
    fail_once(LogCleaner, step)
    for _ in range(5):
        repeat(1, lambda _: node.cleaning.run(node.timers.now, {compacted.GROUP: node.partition}))
        repeat(2, lambda _: node.timers.advance(120_000))
    assert node.cleaning.passes


def test_the_deletion_of_old_records(fail_once: FailOnce) -> None:
    world = retention_world.World(TopicConfig(segment_bytes=3_000, retention_bytes=0))
    world.fill(7)
    fail_once(Partition, "advance_log_start")
    repeat(3, lambda _: world.run(retention_world.INTERVAL_MS))
    assert world.replica.partition.log_start_offset == 70


def test_the_return_of_preferred_leaders(fail_once: FailOnce, monkeypatch: pytest.MonkeyPatch) -> None:
    image = image_of(*brokers(2), TopicCreated("t", topic_id(1), (PartitionSpec((2, 1)),)))
    steps: list[object] = []
    monkeypatch.setattr(leadership, "alive_nodes", lambda _: frozenset((1, 2)))
    monkeypatch.setattr(leadership, "view_of", lambda _: SimpleNamespace(changing=True))
    monkeypatch.setattr(leadership.Leadership, "carry_out", lambda _, step: steps.append(step))
    driver: Any = SimpleNamespace(groups={META_GROUP: SimpleNamespace(serving=True)}, elections=SimpleNamespace(busy=False))
    leaders: Any = SimpleNamespace(leader_of=lambda _: (1, 1), isr_of=lambda _: (1, 2), version=1)
    nothing: Any = None
    job = leadership.Leadership(driver, leaders, lambda: image, {}, nothing, nothing)
    fail_once(leadership, "displaced")
    repeat(60, lambda minute: list(job.reconcile(minute * 60_000)))
    assert steps


def test_transaction_markers_that_are_sent_again(fail_once: FailOnce, monkeypatch: pytest.MonkeyPatch) -> None:
    routed: list[object] = []
    monkeypatch.setattr(MarkerSender, "_route", lambda _, delivery: routed.append(delivery))
    parts: Any = SimpleNamespace(clock=ManualClock(0), troubles=None)
    sender: Any = MarkerSender(parts, 1)
    sender._retry_later("first")
    sender._retry_later("second")
    fail_once(MarkerSender, "_route")
    repeat(2, lambda _: parts.clock.advance(10_000))
    assert routed == ["second", "first"]


def test_the_memory_limiter(fail_once: FailOnce) -> None:
    server = Bounded()
    fail_once(MemoryLimiter, "_close_stuck")
    unread_response(server, server.client(), 7 * MIB)
    repeat(10, lambda _: server.clock.advance(1_000))
    assert server.stats.connections_closed_slow


def test_the_limit_of_idle_time(fail_once: FailOnce) -> None:
    server = Bounded()
    client = server.client()
    fail_once(Connection, "sweep")
    server.listener._sweeping = True
    repeat(1, lambda _: server.listener._sweep(server.clock.now))
    server.clock.advance(1_000_000)
    assert client.transport.closing


async def test_the_report_of_the_feature_level(fail_once: FailOnce) -> None:
    machine: Any = SimpleNamespace(term=1, image=SimpleNamespace(feature_level=0, brokers={1: SimpleNamespace(feature_level=0)}))

    async def register_broker(registration: RegisterBroker) -> None:
        machine.image.feature_level = registration.feature_level

    controller: Any = SimpleNamespace(register_broker=register_broker)
    fail_once(controller, "register_broker")
    clock, registration = ManualClock(0), RegisterBroker(1, "h", 9092, "h:9093", "d", feature_level=1)
    await clock.until(asyncio.ensure_future(joiner.report_level(clock, machine, controller, registration)))
    assert machine.image.feature_level == 1
