"""A worker's process is started again after a crash or a hang, and stays down after too many crashes."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from broker.config import WorkersConfig
from cli.exits import Exit
from supervisor.events import Events
from supervisor.process import WorkerPlan
from supervisor.worker import Worker
from tests.support.conditions import until
from tests.unit.supervisor.stand_in import EXITS, StandIns

HOUR_S = 3600
PATIENT = WorkersConfig(restart_delay_ms=0, health_check_timeout_ms=1000 * HOUR_S, ipc_timeout_ms=1000 * HOUR_S)


@asynccontextmanager
async def running(plan: WorkerPlan, limits: WorkersConfig) -> AsyncIterator[Worker]:
    worker = Worker(plan, limits, EXITS, Events())
    task = asyncio.ensure_future(worker.run())
    try:
        yield worker
    finally:
        await worker.stop()
        await task


def freeze(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    os.waitid(os.P_PID, pid, os.WSTOPPED)


async def miss_check(worker: Worker, skip_time) -> None:
    check = asyncio.ensure_future(worker.check())
    await until(lambda: worker.channel.waiting)
    skip_time(HOUR_S)
    await check


async def test_a_crashed_worker_is_started_again_later_each_time(stand_ins: StandIns, caplog: pytest.LogCaptureFixture) -> None:
    async with running(stand_ins.plan(0), WorkersConfig(restart_delay_ms=20_000)) as worker:
        for number, seconds in ((signal.SIGKILL, 20), (signal.SIGTERM, 40), (signal.SIGKILL, 60)):
            await worker.ready.wait()
            os.kill(worker.pid, number)
            await until(lambda: not worker.pid)
            assert f"(exit code {128 + number})" in caplog.messages[-1] and f"again in {seconds} s" in caplog.messages[-1]
            await worker.restart()
        await worker.ready.wait()
        assert (worker.crashes, worker.restarts) == (3, 3)


async def test_a_restart_is_not_a_crash(stand_ins: StandIns) -> None:
    async with running(stand_ins.plan(0), WorkersConfig()) as worker:
        await worker.ready.wait()
        first = worker.pid
        await worker.restart()
        assert await worker.wait_ready(0) and worker.pid != first and (worker.crashes, worker.restarts) == (0, 1)


@pytest.mark.parametrize(("code", "crashes"), [(Exit.UNEXPECTED, 3), (Exit.DISK, 1)])
async def test_a_worker_that_always_crashes_or_has_a_failed_fsync_stays_down(stand_ins: StandIns, tmp_path: Path, code: int, crashes: int) -> None:
    (tmp_path / "0.exit").write_text(str(code))
    async with running(stand_ins.plan(0), WorkersConfig(restart_delay_ms=0, max_crashes=3)) as worker:
        assert not await worker.wait_ready(600)
        assert (worker.crashes, worker.status) == (crashes, "failed") and f"exit code {code}" in worker.failed


async def test_a_program_that_cannot_be_started_counts_as_a_crash(stand_ins: StandIns) -> None:
    async with running(replace(stand_ins.plan(0), command=["/nowhere"]), WorkersConfig(restart_delay_ms=0)) as worker:
        await until(lambda: "cannot be started" in worker.failed)


async def test_a_worker_that_misses_two_health_checks_is_killed(stand_ins: StandIns, caplog: pytest.LogCaptureFixture, skip_time) -> None:
    async with running(stand_ins.plan(0), PATIENT) as worker:
        await worker.ready.wait()
        freeze(worker.pid)
        await miss_check(worker, skip_time)
        assert "IPC message timeout" in caplog.text and "hangs" not in caplog.text
        await miss_check(worker, skip_time)
        await until(lambda: worker.crashes == 1 and worker.ready.is_set())
        assert "hangs; killing it" in caplog.text and worker.channel.errors["timeout"] == 2
        assert "killed by this supervisor" in caplog.text and "lack of memory" not in caplog.text


@pytest.mark.parametrize(("grace_s", "killed"), [(0.001, True), (600, False)])
async def test_a_worker_that_hangs_at_its_start_is_killed_after_the_grace_period(
    stand_ins: StandIns, tmp_path: Path, caplog: pytest.LogCaptureFixture, grace_s: float, killed: bool
) -> None:
    (tmp_path / "0.mute").touch()
    async with running(stand_ins.plan(0), WorkersConfig(grace_period_ms=int(grace_s * 1000), health_check_max_failures=1)) as worker:
        await until(lambda: worker.uptime_s > 0.001)
        await worker.check()
        await until(lambda: worker.crashes == killed)
        for text in ("Worker failed to start within timeout", "Worker connection failed", "The next start has 0.002 s"):
            assert (text in caplog.text) == killed


async def test_a_worker_that_waits_for_its_cluster_is_not_killed_nor_waited_for_for_ever(stand_ins: StandIns) -> None:
    stand_ins.respond("load", ready=False)
    async with running(stand_ins.plan(0), WorkersConfig(grace_period_ms=0, health_check_max_failures=1, health_check_timeout_ms=60_000)) as worker:
        await until(lambda: worker.checked)
        await worker.check()
        assert not await worker.wait_ready(0) and (worker.status, worker.crashes) == ("starting", 0)


async def test_a_worker_that_restarts_in_its_process_gets_a_new_grace_period(stand_ins: StandIns, tmp_path: Path) -> None:
    async with running(stand_ins.plan(0), WorkersConfig(health_check_max_failures=1)) as worker:
        await worker.ready.wait()
        (tmp_path / "0.sock").unlink()
        await worker.check()
        assert worker.status == "starting" and worker.channel.errors["connection"] == 1


async def test_a_worker_that_does_not_stop_is_killed(stand_ins: StandIns, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "0.stubborn").touch()
    async with running(stand_ins.plan(0), WorkersConfig(shutdown_timeout_ms=0)) as worker:
        await worker.ready.wait()
    assert "did not stop within 0 s and was killed" in caplog.text


async def test_a_slow_worker_that_answers_heartbeats_is_not_killed(stand_ins: StandIns, caplog: pytest.LogCaptureFixture, skip_time) -> None:
    async with running(stand_ins.plan(0), PATIENT) as worker:
        await worker.ready.wait()
        for _ in range(2):
            freeze(pid := worker.pid)
            await miss_check(worker, skip_time)
            assert "hangs" not in caplog.text
            os.kill(pid, signal.SIGCONT)
            await worker.heartbeat()
