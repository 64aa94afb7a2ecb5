"""Rolling restarts, scaling and memory limits, with small processes in the place of brokers."""

from __future__ import annotations

import os
import signal
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from broker.config import WorkersConfig
from supervisor.cluster import ChangeError
from supervisor.memory import MemoryGuard
from supervisor.supervisor import Supervisor
from tests.support.conditions import until
from tests.unit.supervisor.stand_in import StandIns

QUICK = WorkersConfig(restart_delay_ms=0, max_crashes=2)


async def outcome(supervisor: Supervisor) -> str:
    """The last event of the running change."""
    await until(lambda: not supervisor.change)
    return str(supervisor.events.recent[-1]["message"])


async def test_a_second_change_in_the_same_turn_is_refused(stand_ins: StandIns) -> None:
    async with stand_ins.running(1, QUICK) as supervisor:
        supervisor.begin_restart()
        with pytest.raises(ChangeError, match="is restarting 1 workers"):
            supervisor.begin_scaling(2, "")


async def test_a_rolling_restart_first_starts_workers_that_stay_down(stand_ins: StandIns, tmp_path: Path) -> None:
    (tmp_path / "1.exit").write_text("1")
    async with stand_ins.running(2, QUICK) as supervisor:
        supervisor.begin_restart()
        assert "has stopped: worker 1" in await outcome(supervisor) and supervisor.workers[0].restarts == 0
        (tmp_path / "1.exit").unlink()
        supervisor.begin_restart()
        assert "worker 0 ready" in await outcome(supervisor) and supervisor.workers[1].ready.is_set()


@pytest.mark.parametrize(("code", "restarts"), [("under_replicated_partitions", 0), ("memory_short", 1)])
async def test_only_missing_replicas_stop_a_rolling_restart(stand_ins: StandIns, code: str, restarts: int, monkeypatch) -> None:
    monkeypatch.setattr("supervisor.supervisor.WAIT_S", 0.0)
    stand_ins.respond("health", status="degraded", problems=[{"code": code, "reason": "why"}])
    async with stand_ins.running(1, WorkersConfig()) as supervisor:
        supervisor.begin_restart()
        await outcome(supervisor)
        assert supervisor.workers[0].restarts == restarts


async def test_the_supervisor_ends_if_no_worker_can_start(stand_ins: StandIns, tmp_path: Path) -> None:
    (tmp_path / "0.exit").write_text("4")
    assert await stand_ins.supervisor(1, QUICK).run(lambda: pytest.fail("ready")) == 4


async def test_signals_add_and_remove_a_worker_within_the_limits(stand_ins: StandIns, caplog: pytest.LogCaptureFixture) -> None:
    async with stand_ins.running(1, WorkersConfig(max=2)) as supervisor:
        for number, text in (
            (signal.SIGTTIN, "scaled from 1 to 2"),
            (signal.SIGTTIN, "more than workers.max"),
            (signal.SIGTTOU, "scaled from 2 to 1"),
            (signal.SIGTTOU, "fewer than workers.min"),
        ):
            os.kill(os.getpid(), number)
            await until(lambda text=text: text in caplog.text, text)
        assert supervisor.totals()["requests"] == 14


async def test_the_number_of_workers_follows_the_load(stand_ins: StandIns, caplog: pytest.LogCaptureFixture) -> None:
    rules = WorkersConfig(max=2, scale_checks=1, scale_pause_ms=0)
    async with stand_ins.running(1, replace(rules, health_check_interval_ms=20)):
        stand_ins.respond("load", ready=True, incarnation=1, produce_responses=2, produce_seconds=3.0)
        await until(lambda: "scaled from 2 to 1" in caplog.text)
        assert "changing from 1 to 2 workers: their response time was 1500 ms" in caplog.text


async def test_workers_that_crash_during_a_decommission_are_started_again(stand_ins: StandIns, tmp_path: Path) -> None:
    for target in ("decommission", "7"):
        stand_ins.respond(target, id="7", state="running")
    async with stand_ins.running(2, QUICK) as supervisor:
        supervisor.begin_scaling(1, "")
        await until((tmp_path / "7.asked").exists)
        for worker in supervisor.workers:
            os.kill(worker.pid, signal.SIGKILL)
        await until(lambda: all(worker.restarts and worker.ready.is_set() for worker in supervisor.workers))
        stand_ins.respond("7", state="done")
        assert await outcome(supervisor) == "scaled from 2 to 1 workers" and not list(tmp_path.glob("data-1*"))


async def test_a_worker_stays_if_replication_needs_it_or_its_moves_do_not_end(stand_ins: StandIns, tmp_path: Path) -> None:
    async with stand_ins.running(2, WorkersConfig(scale_timeout_ms=0)) as supervisor:
        stand_ins.respond("decommission", error="too_few_nodes", message="orders-0 needs 2 nodes")
        supervisor.begin_scaling(1, "")
        assert "worker 1 stays: orders-0 needs 2 nodes" in await outcome(supervisor)
        stand_ins.respond("decommission", id="7", state="running", message="moving")
        supervisor.begin_scaling(1, "")
        assert "workers.scale_timeout_ms" in await outcome(supervisor) and (tmp_path / "cancel.asked").exists()
        assert supervisor.workers[1].status == "ready" and (tmp_path / "data-1").exists()


async def test_a_new_worker_that_cannot_start_can_be_removed_and_keeps_its_files(stand_ins: StandIns, tmp_path: Path) -> None:
    (tmp_path / "1.exit").write_text("4")
    stand_ins.respond("decommission", error="not_found", message="not a member")
    async with stand_ins.running(1, QUICK) as supervisor:
        supervisor.begin_scaling(3, "")
        assert "has stopped" in await outcome(supervisor)
        supervisor.begin_scaling(1, "")
        assert await outcome(supervisor) == "scaled from 2 to 1 workers" and list(tmp_path.glob("data-1.removed-*"))


@pytest.mark.parametrize("rules", [WorkersConfig(memory_limit=1), WorkersConfig(memory_limit_total=1)])
async def test_a_worker_above_a_memory_limit_is_restarted(stand_ins: StandIns, caplog: pytest.LogCaptureFixture, rules: WorkersConfig) -> None:
    async with stand_ins.running(1, replace(rules, health_check_interval_ms=50)) as supervisor:
        await until(lambda: supervisor.workers[0].restarts)
        assert "restarting worker 0: memory is critical" in caplog.text and supervisor.workers[0].crashes == 0


@pytest.mark.parametrize(
    ("sizes", "warnings", "expected"),
    [((10, 70), 0, None), ((10, 80), 1, None), ((10, 95), 1, (2, False)), ((101, 1), 1, (1, True)), ((68, 70), 1, (2, False))],
)
def test_memory_thresholds(caplog: pytest.LogCaptureFixture, sizes: tuple[int, int], warnings: int, expected: object) -> None:
    workers: list[Any] = [Mock(SimpleNamespace(name=""), pid=pid, memory_bytes=size) for pid, size in enumerate(sizes, 1)]
    guard = MemoryGuard(WorkersConfig(memory_limit=100, memory_limit_total=150))
    for now in range(2):
        found = guard.check(now, workers)
        assert (found and (found.worker.pid, found.urgent)) == expected and len(caplog.messages) == warnings


def test_a_worker_is_restarted_before_the_workers_take_the_reserved_memory(monkeypatch):
    monkeypatch.setattr("supervisor.memory.memory_bytes", lambda: 200)
    workers = [Mock(SimpleNamespace(name=""), pid=pid, memory_bytes=size) for pid, size in enumerate((68, 70), 1)]
    assert MemoryGuard(WorkersConfig(memory_limit=100)).check(0, workers) is None
    found = MemoryGuard(WorkersConfig(memory_limit=100, memory_reservation=50)).check(0, workers)
    assert found.worker.pid == 2 and "92% of what workers.memory_reservation leaves" in found.reason


async def test_heartbeats_feed_the_statistics_in_the_log(stand_ins: StandIns, caplog: pytest.LogCaptureFixture) -> None:
    async with stand_ins.running(1, WorkersConfig(heartbeat_interval_ms=10, log_stats=True)):
        stand_ins.respond("load", ready=True, incarnation=1, requests=9)
        await until(lambda: "[Cluster Stats] { workers: 1, healthy: 1, requests: 9, restarts: 0, crashes: 0 }" in caplog.text)
