"""Workers that share a port: real sockets, with all workers on one event loop."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections import Counter
from random import Random

import pytest

if sys.platform != "linux":
    pytest.skip("workers need Linux", allow_module_level=True)

from broker.config import LEAST_CONNECTIONS, ROUND_ROBIN, WorkersConfig
from broker.network import balancing
from broker.network.balancing import CROWD, Balancer
from broker.network.shared_socket import SharedSocket
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports


class Worker:
    """Greets each connection with its number."""

    def __init__(self, number):
        self.number = number
        self.connections = 0
        self.is_healthy = True
        self.balancer = None

    def create(self):
        worker = self

        class Greeting(asyncio.Protocol):
            def connection_made(self, transport):
                worker.connections += 1
                transport.write(bytes([worker.number]))
                transport.close()

        return Greeting()


class Machine:
    def __init__(self, directory):
        self.directory = directory
        (self.port,) = free_ports(1)
        self.config = WorkersConfig()
        self.workers = [Worker(number) for number in range(3)]
        self.bound = 0

    def bind(self):
        self.bound += 1
        return [socket.create_server(("127.0.0.1", self.port), reuse_port=True)]

    async def start(self, worker):
        shared = await asyncio.to_thread(SharedSocket, self.directory, worker.number, f"127.0.0.1:{self.port}", self.bind)
        worker.balancer = Balancer(shared, worker.number, self.config, worker.create, lambda: worker.connections, lambda: worker.is_healthy)

    async def start_all(self, **keys):
        self.config = WorkersConfig(**keys)
        await asyncio.gather(*map(self.start, self.workers))

    async def stop(self, worker):
        worker.balancer.close()
        worker.balancer = None
        for _ in range(3):  # its sockets are closed by a callback
            await asyncio.sleep(0)

    def running(self):
        return [worker for worker in self.workers if worker.balancer is not None]

    async def connect(self):
        """Returns the worker that has accepted."""
        for worker in self.running():
            worker.balancer.report()
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        (number,) = await asyncio.wait_for(reader.read(), WAIT_S)
        writer.close()
        return number

    async def spread(self, count):
        return Counter([await self.connect() for _ in range(count)])


@pytest.fixture
async def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(balancing, "PATIENCE_S", 1e9)  # so that a slow machine changes nothing
    monkeypatch.setattr(balancing, "SILENT_S", 1e9)
    made = Machine(tmp_path)
    yield made
    for worker in made.running():
        await made.stop(worker)


async def test_workers_that_start_together_share_one_socket_and_take_turns(machine):
    await machine.start_all()
    machine.workers[0].connections = 100
    assert await machine.spread(30) == {0: 10, 1: 10, 2: 10}
    assert machine.bound == 1


async def test_workers_take_turns_on_a_build_of_python_without_memfd_create(machine, monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    await machine.start_all()
    assert await machine.spread(6) == {0: 2, 1: 2, 2: 2}


async def test_the_worker_with_the_fewest_connections_gets_the_next(machine):
    await machine.start_all(balancing=LEAST_CONNECTIONS)
    machine.workers[0].connections, machine.workers[1].connections = 20, 5
    assert await machine.spread(15) == {1: 5, 2: 10}


@pytest.mark.parametrize(("healthy_only", "expected"), [(True, {0: 6, 2: 6}), (False, {0: 4, 1: 4, 2: 4})])
async def test_an_unhealthy_worker_gets_none(machine, healthy_only, expected):
    await machine.start_all(healthy_only=healthy_only)
    machine.workers[1].is_healthy = False
    assert await machine.spread(12) == expected


async def test_the_turn_of_a_worker_that_hangs_passes_to_a_healthy_one(machine, monkeypatch):
    monkeypatch.setattr(balancing, "PATIENCE_S", 0.01)
    await machine.start_all()
    machine.workers[0].balancer._unwatch()
    machine.workers[1].is_healthy = False
    assert await machine.spread(5) == {2: 5}


async def test_a_crowd_does_not_wait_for_turns(machine):
    await machine.start_all(balancing=LEAST_CONNECTIONS)
    machine.workers[0].balancer._unwatch()
    for worker in machine.workers[1:]:
        worker.connections = 1
        worker.balancer.report()
    clients = [socket.create_connection(("127.0.0.1", machine.port)) for _ in range(CROWD + 20)]
    async with asyncio.timeout(WAIT_S):
        while sum(worker.connections for worker in machine.workers) < 2 + 20:
            await asyncio.sleep(0.01)
    for client in clients:
        client.close()


async def test_the_port_closes_with_the_last_worker(machine):
    await machine.start_all()
    for worker in machine.workers:
        await machine.stop(worker)
    with pytest.raises(ConnectionRefusedError):
        await machine.connect()


async def test_a_worker_of_an_earlier_release_can_listen_beside_them(machine):
    await machine.start_all()
    socket.create_server(("127.0.0.1", machine.port), reuse_port=True).close()
    assert await machine.spread(3) == {0: 1, 1: 1, 2: 1}


@pytest.mark.parametrize("strategy", [ROUND_ROBIN, LEAST_CONNECTIONS])
@pytest.mark.parametrize("seed", range(3))
async def test_random_steps_against_a_model(machine, strategy, seed):
    random, last_turn = Random(seed), dict.fromkeys(range(3), -1)
    await machine.start_all(balancing=strategy)
    for step in range(150):
        worker, action = random.choice(machine.workers), random.random()
        if action < 0.15 and worker.balancer is not None:
            await machine.stop(worker)
        elif action < 0.4 and worker.balancer is None:
            await machine.start(worker)
            last_turn[worker.number] = -1
        elif action < 0.5:
            worker.is_healthy = not worker.is_healthy
        elif action < 0.6:
            worker.connections = random.randrange(5)
        elif machine.running():
            allowed = [one for one in machine.running() if one.is_healthy] or machine.running()
            ranks = {one.number: (one.connections if strategy == LEAST_CONNECTIONS else 0, last_turn[one.number]) for one in allowed}
            number = await machine.connect()
            assert ranks.get(number) == min(ranks.values()), f"step {step}"
            last_turn[number] = step
