"""The watchdog measures pauses of the event loop and logs their cause."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Coroutine
from typing import Any

import pytest

from broker.io.clock import LoopClock
from broker.io.watchdog import IDLE_TICK_MS, PAUSE_MS, STARVED_MS, TICK_MS, LoopWatchdog
from broker.network.dispatcher import BUSY_NS
from broker.network.request import Request
from tests.support.clock import ManualClock
from tests.support.conditions import until
from tests.unit.network.server import METADATA, Server


def test_a_pause_is_logged_with_the_request_that_caused_it(caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    watchdog = LoopWatchdog(server.clock, server.stats.take_busiest)
    times = iter([0, 3 * BUSY_NS])
    server.dispatcher._now_ns = lambda: next(times)
    client = server.client()
    client.feed(client.frame(METADATA, 1, b"x"))
    watchdog.observe(PAUSE_MS + 100, PAUSE_MS + 100, PAUSE_MS + 100)
    assert "paused for 150 ms" in caplog.text and "slowest request: Metadata v1" in caplog.text and "10.0.0.9:5555, 30 ms" in caplog.text
    watchdog.observe(PAUSE_MS + 101, PAUSE_MS + 101, PAUSE_MS + 101)  # not every pause has a line
    assert len(caplog.records) == 1
    assert watchdog.pauses_ms.count == 2


@pytest.mark.parametrize(
    ("late_ms", "loop_ms", "process_ms", "text"),
    [
        (1000, PAUSE_MS + 50, PAUSE_MS + 50, "worked 100 ms; slowest request: X"),  # other processes had the CPU most of the time
        (STARVED_MS, 1, 1, "busy with other processes"),
        (STARVED_MS, 1, STARVED_MS, "other threads of this node"),
        (STARVED_MS - 1, 1, 1, ""),
        (STARVED_MS - 1, 1, STARVED_MS, ""),
    ],
)
def test_work_of_the_loop_is_told_from_time_in_which_it_did_not_run(
    caplog: pytest.LogCaptureFixture, late_ms: int, loop_ms: int, process_ms: int, text: str
) -> None:
    LoopWatchdog(ManualClock(), lambda: "X").observe(late_ms, loop_ms, process_ms)
    assert text in caplog.text
    assert len(caplog.records) == bool(text)


def test_a_garbage_collection_is_named_as_the_cause(caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> float:
        watchdog = LoopWatchdog(LoopClock(asyncio.get_running_loop()), lambda: "X")
        watchdog.start(asyncio.get_running_loop())
        gc.collect()
        collected_s = watchdog._collected_s
        watchdog.stop()
        gc.collect()
        assert watchdog._collected_s == collected_s
        return collected_s

    assert asyncio.run(run()) > 0
    LoopWatchdog(ManualClock(), lambda: "X").observe(300, 300, 300, 200)
    assert "worked 300 ms; garbage collection took 200 ms" in caplog.text


def test_a_pause_in_a_task_is_logged_with_its_request() -> None:
    async def work() -> None:
        await asyncio.sleep(0)
        time.sleep(0.02)
        request.reply(b"")

    async def handle() -> None:
        client.feed(client.frame(METADATA, 1, b"x"))
        await until(client.answers)

    server = Server()
    server.dispatcher._now_ns = time.perf_counter_ns
    client = server.client()
    request: Request

    def start(found: Request) -> Coroutine[Any, Any, None]:
        nonlocal request
        request = found
        return work()

    server.dispatcher.intercept = start
    asyncio.run(handle())
    assert "Metadata v1" in server.stats.take_busiest()


async def test_a_blocked_event_loop_is_measured() -> None:
    loop = asyncio.get_running_loop()
    watchdog = LoopWatchdog(LoopClock(loop), lambda: "")
    watchdog.start(loop)
    time.sleep(0.2)
    await until(lambda: watchdog.pauses_ms.count)
    watchdog.stop()
    assert watchdog.pauses_ms.total > 100


async def test_an_error_in_a_callback_is_counted_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    loop = asyncio.get_running_loop()
    watchdog = LoopWatchdog(LoopClock(loop), lambda: "")
    watchdog.start(loop)
    loop.call_soon(lambda: 1 // 0)
    await until(lambda: watchdog.callback_errors)
    watchdog.stop()
    assert len([record for record in caplog.records if record.exc_info]) == 1


async def test_an_idle_loop_is_woken_less_often_and_a_slow_request_is_still_logged(caplog: pytest.LogCaptureFixture) -> None:
    clock, held_ms = ManualClock(), [0]
    watchdog = LoopWatchdog(clock, lambda: "X", lambda: held_ms[-1], lambda: sum(held_ms) / 1000)
    watchdog.start(asyncio.get_running_loop())
    clock.advance(TICK_MS + 3 * IDLE_TICK_MS)
    assert watchdog.pauses_ms.count == 4
    held_ms.append(2 * PAUSE_MS)
    clock.advance(IDLE_TICK_MS)
    assert caplog.messages == ["event loop paused for 100 ms, of which it worked 100 ms; slowest request: X"]
    clock.advance(TICK_MS)
    assert watchdog.pauses_ms.count == 6
    watchdog.stop()
