"""The order and the limits of TLS handshakes, against a plain model."""

import asyncio
import random

import pytest

from admin_api import tls as admin_tls
from broker.network import handshake_queue
from broker.network.handshake_queue import HandshakeQueue
from tests.support.conditions import until
from tests.support.examples import examples

WAITING_MAX, ANSWERED_MAX = 6, 3


class Port:
    """Handshakes are numbered, and go on when the test sets their events."""

    def __init__(self):
        self.queue = HandshakeQueue(WAITING_MAX, self._drop)
        self.tasks, self.hellos, self.answered, self.dropped = [], [], [], []

    def connect(self):
        self.hellos.append(asyncio.Event())
        self.tasks.append(asyncio.create_task(self._run(len(self.tasks))))
        self.queue.add(self.tasks[-1])

    async def _run(self, number):
        await self.hellos[number].wait()
        await self.queue.wait_for_turn()
        self.answered.append(number)
        await asyncio.Event().wait()

    def _drop(self, task, why):
        self.dropped.append(self.tasks.index(task))
        task.cancel()


@pytest.mark.parametrize("stall", [False, True])
async def test_random_steps(monkeypatch, stall):
    monkeypatch.setattr(handshake_queue, "STALLED_S", 0.0 if stall else 1000.0)
    for seed in range(examples(50)):
        choices, port = random.Random(seed), Port()
        waiting, ready, running, answered, dropped = [], [], [], [], []
        for _ in range(100):
            step = choices.choice(["connect", "connect", "hello", "hello", "end"])
            silent = [one for one in waiting if one not in ready]
            if step == "connect":
                if len(waiting) == WAITING_MAX:
                    dropped.append(waiting.pop(0))
                waiting.append(len(port.tasks))
                port.connect()
            elif step == "hello" and silent:
                ready.append(choices.choice(silent))
                port.hellos[ready[-1]].set()
            elif step == "end" and (waiting or running):
                ended = choices.choice(waiting + running)
                (waiting if ended in waiting else running).remove(ended)
                port.tasks[ended].cancel()
            ready = [one for one in ready if one in waiting]
            while ready and (stall or len(running) < ANSWERED_MAX):
                if len(running) == ANSWERED_MAX:
                    dropped.append(running.pop(0))
                newest = ready.pop()
                waiting.remove(newest)
                running.append(newest)
                answered.append(newest)
            for _ in range(8):
                await asyncio.sleep(0)
            assert (port.answered, port.dropped) == (answered, dropped), f"seed {seed}"
        for task in port.tasks:
            task.cancel()
        await asyncio.wait(port.tasks)


async def test_the_admin_port_does_not_wait_as_long_as_the_kafka_port_for_clients_that_stall(monkeypatch):
    monkeypatch.setattr(handshake_queue, "STALLED_S", 1000.0)
    monkeypatch.setattr(handshake_queue, "ANSWERED_MAX", 1)
    monkeypatch.setattr(admin_tls, "certificates", lambda config: None)
    port = Port()
    port.queue = admin_tls.TlsPort(None)._handshakes._queue
    port.queue._drop = port._drop
    for number in range(2):
        port.connect()
        port.hellos[number].set()
        await until(lambda: len(port.answered) == len(port.tasks), "the answer")
    assert port.dropped == [0]
    port.tasks[1].cancel()
    await asyncio.wait(port.tasks)
