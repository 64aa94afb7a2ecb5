"""`chronik start --workers 3`: brokers of one machine under a supervisor, with an idempotent producer."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.support.machine import WORKERS, Load, Machine, read_all, running
from tests.support.processes import ROOT, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with running(Machine(tmp_path)) as made:
        yield made


def test_workers_are_replaced_taken_over_and_restarted_without_losing_a_record(machine: Machine) -> None:
    load = Load(machine, "numbers")
    load.progress()
    assert [worker["brokerId"] for worker in machine.workers()] == [1, 65_537, 131_073]

    # A worker crashes: the others serve, and it is started again.
    before = machine.pids()
    os.kill(machine.workers()[1]["pid"], signal.SIGKILL)
    load.progress()
    wait_until("a new worker", lambda: len(machine.pids() - before - {0}) == 1)
    machine.wait_healthy()
    assert "worker 1 (pid" in machine.log.read_text() and "killed by SIGKILL" in machine.log.read_text()

    # The supervisor dies: the workers continue, and the next supervisor takes them over.
    before = machine.pids()
    machine.supervisor.kill()
    machine.supervisor.wait()
    load.progress()
    assert {one["info"]["pid"] for one in json.loads(machine.get("/admin/node/workers", port=machine.kafka + 2)[1])} == before
    machine.start()
    machine.wait_healthy()
    assert machine.pids() == before

    # A rolling restart replaces all of them.
    machine.supervisor.send_signal(signal.SIGUSR2)
    wait_until("the end of the rolling restart", lambda: "all 3 workers are restarted" in machine.log.read_text())
    assert not machine.pids() & before
    load.progress()

    status, text = machine.get("/metrics")
    assert status == 200 and all(f'chronik_connections_opened_total{{worker="{number}"}}' in text for number in range(WORKERS))
    alerts = (ROOT / "deploy" / "prometheus" / "workers.rules.yml").read_text()
    assert [name for name in re.findall(r"chronik_\w+", alerts) if f"\n{name}" not in text] == []
    wait_until("counted requests", lambda: sum(worker["requestsHandled"] for worker in machine.workers()))

    # A fourth worker comes and goes again, with the replicas that it has got.
    assert machine.get("/scale", {"workers": 4})[0] == 202
    wait_until("the fourth worker", lambda: len(machine.workers()) == 4 and machine.get("/health")[0] == 200)
    more = Load(machine, "more")
    more.progress()
    wait_until("the partitions of the fourth worker", lambda: machine.get("/scale", {"workers": 3})[0] == 202)  # 409 until it has them
    wait_until("the fourth worker to leave", lambda: len(machine.workers()) == 3)
    more.progress()
    assert not machine.directory.joinpath("data-worker-3").exists()
    count = more.stop()
    assert read_all(machine, "more", count) == list(range(count))

    count = load.stop()
    assert read_all(machine, "numbers", count) == list(range(count))
    machine.supervisor.terminate()
    assert machine.supervisor.wait(60) == 0
    assert machine.log.read_text().count("SIGTERM received") >= 2 * WORKERS


@pytest.mark.long
def test_the_last_worker_and_its_supervisor_may_crash_when_the_second_is_removed(tmp_path: Path) -> None:
    with running(Machine(tmp_path, 2)) as machine:
        wait_until("the second vote", lambda: "becomes a voter" in machine.log.read_text())
        first = machine.workers()[0]["pid"]
        assert machine.get("/scale", {"workers": 1})[0] == 202
        wait_until("the task", lambda: json.loads(machine.get("/admin/tasks", port=machine.kafka + 2)[1]))
        machine.supervisor.kill()
        machine.supervisor.wait()
        wait_until("the removal", lambda: "decommission node 65537: done" in machine.log.read_text())
        os.kill(first, signal.SIGKILL)
        wait_until("its end", lambda: not Path(f"/proc/{first}/fd/0").exists())
        machine.count = 1
        machine.start()
        wait_until("a leader", lambda: machine.workers()[0]["healthy"])
        wait_until("advice", lambda: "POST /scale" in machine.get("/health")[1])
        assert machine.get("/scale", {"workers": 1})[0] == 202
        machine.wait_healthy()
