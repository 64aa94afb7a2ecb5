"""Workers under load: automatic scaling, a hang, a thousand WebSocket clients, the supervisor's CPU use. `-s` shows the figures."""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import time
from pathlib import Path

import psutil
import pytest
from confluent_kafka import Producer
from websockets.asyncio.client import connect
from websockets.exceptions import WebSocketException

from tests.integration.support.clients import QUIET, make_topic
from tests.integration.support.load import Load
from tests.integration.support.machine import Machine, as_cluster, running, stats
from tests.support.processes import wait_until
from wal.system import raise_descriptor_limit

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
CLIENTS, KILLS, PARTITIONS = 1000, 6, 2


def test_slow_responses_add_a_worker_and_quiet_removes_it(tmp_path: Path) -> None:
    """Every fsync takes longer than the threshold of this test, when requests of a megabyte queue up."""
    settings = {"CLUSTER_MAX_WORKERS": "2", "HEALTH_CHECK_INTERVAL": "1000", "CHRONIK_WORKERS_SCALE_PAUSE_MS": "0"}
    settings |= {"CHRONIK_WORKERS_SCALE_UP_RESPONSE_MS": "1", "CHRONIK_WORKERS_SCALE_CHECKS": "1"}
    with running(Machine(tmp_path, 1, **settings)) as machine:
        topic, producer = make_topic(as_cluster(machine), "large", 2, 1), Producer({"bootstrap.servers": machine.bootstrap, **QUIET})

        def is_scaling() -> bool:
            for _ in range(4):
                producer.produce(topic, bytes(900_000))
            assert producer.flush(60) == 0
            return "changing from 1 to 2 workers: their response time was" in machine.log.read_text()

        wait_until("the decision", is_scaling)
        wait_until("one worker again", lambda: "scaled from 2 to 1" in machine.log.read_text(), 300)


def test_a_worker_hangs_and_then_crashes_while_it_is_drained(tmp_path: Path) -> None:
    """It has the only replica of some partitions."""
    with running(Machine(tmp_path, 3, HEALTH_CHECK_INTERVAL="500")) as machine:
        topic, producer = make_topic(as_cluster(machine), "single", 30, 1), Producer({"bootstrap.servers": machine.bootstrap, **QUIET})
        for number in range(30):
            producer.produce(topic, b"%d" % number, partition=number)
        assert producer.flush(60) == 0
        os.kill(machine.workers()[2]["pid"], signal.SIGSTOP)
        wait_until("a new process", lambda: machine.workers()[2]["restarts"])
        machine.wait_healthy()
        last = machine.workers()[2]
        assert last["ipc"]["errors"]["IPC message timeout"] >= 2
        assert machine.get("/scale", {"workers": 2})[0] == 202
        wait_until("the first moves", lambda: "decommission node 131073: moving" in machine.log.read_text())
        os.kill(last["pid"], signal.SIGKILL)
        wait_until("two workers", lambda: len(machine.workers()) == 2, 300)
        assert sorted(int(value) for *_, value in Load(as_cluster(machine), 30)._log(topic)) == list(range(30))


def test_a_broker_above_its_critical_memory_is_restarted_in_good_order(tmp_path: Path) -> None:
    """Even an idle one is above the threshold of this test."""
    settings = {"CHRONIK_WORKERS_MEMORY_WARNING_PERCENT": "5", "CHRONIK_WORKERS_MEMORY_CRITICAL_PERCENT": "10", "HEALTH_CHECK_INTERVAL": "5000"}
    with running(Machine(tmp_path, 2, **settings)) as machine:
        wait_until("a restart", lambda: any(worker["restarts"] and worker["healthy"] for worker in machine.workers()), 300)
        assert stats(machine)["master"]["totalCrashes"] == 0 and "workers.memory_limit" in machine.log.read_text()


def test_a_broker_that_crashes_too_often_stays_down_until_a_signal(tmp_path: Path) -> None:
    with running(Machine(tmp_path, 3, CHRONIK_WORKERS_MAX_CRASHES="2")) as machine:
        others = {worker["pid"] for worker in machine.workers()[:2]}
        for crashes in (1, 2):
            machine.wait_healthy()
            os.kill(machine.workers()[2]["pid"], signal.SIGKILL)
            wait_until("the crash", lambda crashes=crashes: stats(machine)["master"]["totalCrashes"] == crashes)
        wait_until("the circuit breaker", lambda: "stays down" in machine.log.read_text())
        assert machine.get("/health")[0] == 503 and others < machine.pids() and "137" in machine.log.read_text()
        machine.supervisor.send_signal(signal.SIGUSR2)
        wait_until("the worker", lambda: machine.workers()[2]["healthy"])


def test_the_supervisor_uses_less_than_one_percent_of_a_core(tmp_path: Path) -> None:
    """Four workers under load, default intervals, and a scrape of /metrics and /stats every 15 seconds."""
    with running(Machine(tmp_path, 4)) as machine, Load(as_cluster(machine)):
        process = psutil.Process(machine.supervisor.pid)
        started, before = time.monotonic(), sum(process.cpu_times()[:2])
        for _ in range(4):
            assert machine.get("/metrics")[0] == machine.get("/stats")[0] == 200
            time.sleep(15)
        share = (sum(process.cpu_times()[:2]) - before) / (time.monotonic() - started)
        print(f"\nsupervisor: {share:.2%} of a core, {process.memory_info().rss >> 20} MB\n{json.dumps(stats(machine))}")
        assert share < 0.01


class Follower:
    """A WebSocket client that continues on a random worker. The values of each partition count from 0."""

    def __init__(self) -> None:
        self.counts = [0] * PARTITIONS
        self.connections = 0

    async def run(self, ports: list[int], topic: str) -> None:
        position: dict[str, int] = {}
        while True:
            try:
                async with connect(f"ws://127.0.0.1:{random.choice(ports)}/live", open_timeout=120, ping_interval=None) as feed:
                    await feed.send(json.dumps({"type": "subscribe", "topics": [topic], "from": position or "beginning"}))
                    self.connections += 1
                    async for text in feed:
                        message = json.loads(text)
                        assert message["type"] == "records", message
                        for record in message["records"]:
                            assert int(record["value"]) == self.counts[record["partition"]], (record, self.counts)
                            self.counts[record["partition"]] += 1
                        position |= message["position"]
            except OSError, WebSocketException:
                await asyncio.sleep(random.uniform(0.2, 2.0))


async def test_a_thousand_websocket_clients_get_every_record_once_and_in_order_while_workers_are_killed(tmp_path: Path) -> None:
    raise_descriptor_limit()
    with running(Machine(tmp_path, 4)) as machine:
        topic = make_topic(as_cluster(machine), "numbers", PARTITIONS)
        producer = Producer({"bootstrap.servers": machine.bootstrap, "enable.idempotence": True, **QUIET})
        ports = [machine.kafka + 2, *(machine.kafka + 102 + 3 * number for number in (1, 2, 3))]
        followers, sent = [Follower() for _ in range(CLIENTS)], 0

        async def produce() -> None:
            nonlocal sent
            while True:
                for partition in range(PARTITIONS):
                    producer.produce(topic, b"%d" % sent, partition=partition)
                sent += 1
                await asyncio.sleep(0.5)

        async def all_have(count: int) -> None:
            await asyncio.to_thread(wait_until, f"record {count}", lambda: all(min(one.counts) >= count for one in followers), 300)

        async with asyncio.TaskGroup() as group:
            readers = [group.create_task(one.run(ports, topic)) for one in followers]
            writer = group.create_task(produce())
            await all_have(1)
            for _ in range(KILLS):
                os.kill(random.choice(list(await asyncio.to_thread(machine.pids) - {0})), signal.SIGKILL)
                killed = time.monotonic()
                await all_have(sent + 1)
                print(f"all clients have a new record {time.monotonic() - killed:.0f} s after a kill", flush=True)
                await asyncio.to_thread(machine.wait_healthy)
            writer.cancel()
            await all_have(sent)
            for reader in readers:
                reader.cancel()
        resumed = sum(one.connections - 1 for one in followers)
        print(f"\n{CLIENTS} clients, {sent * PARTITIONS} records each, {KILLS} kills, {resumed} resumed connections")
        assert all(one.counts == [sent] * PARTITIONS for one in followers) and resumed > CLIENTS // 10
        assert "Traceback" not in machine.log.read_text()
