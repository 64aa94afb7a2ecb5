"""The port that the workers of a machine share, with real processes."""

from __future__ import annotations

import os
import re
import signal
import socket
import struct
from contextlib import ExitStack

import pytest

from tests.integration.support.machine import Machine, running
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow

API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, -1)


def connect(port):
    """A connection on which a worker has answered."""
    connection = socket.create_connection(("127.0.0.1", port), WAIT_S)
    connection.sendall(API_VERSIONS)
    assert connection.recv(4096)
    return connection


def connections(machine):
    found = re.findall(r'^chronik_connections\{worker="\d"\} (\d+)', machine.get("/metrics")[1], re.MULTILINE)
    return [int(count) for count in found]


def test_new_connections_avoid_the_busiest_worker_and_one_that_hangs(tmp_path):
    keys = {"CHRONIK_WORKERS_LOAD_BALANCING_STRATEGY": "least-connections", "HEALTH_CHECK_INTERVAL": "3600000"}
    with running(Machine(tmp_path, **keys)) as machine, ExitStack() as stack:
        for _ in range(60):
            stack.enter_context(connect(machine.kafka + 100))
        for _ in range(60):
            stack.enter_context(connect(machine.kafka))
        first, *others = connections(machine)
        assert first < 70 and min(others) > 20, "without the strategy, it would be 80, 20 and 20; a slow machine may miss some turns"

        hung = machine.workers()[1]["pid"]
        os.kill(hung, signal.SIGSTOP)
        try:
            for _ in range(30):
                connect(machine.kafka).close()
        finally:
            os.kill(hung, signal.SIGCONT)

        # The port needs neither the supervisor nor any one worker.
        machine.supervisor.kill()
        machine.supervisor.wait()
        os.kill(hung, signal.SIGKILL)
        for _ in range(10):
            connect(machine.kafka).close()
        machine.start()
        machine.wait_healthy()
        wait_until("a connection on the new worker", lambda: stack.enter_context(connect(machine.kafka)) and connections(machine)[1])
        assert "no other worker answers" not in machine.log.read_text()
