"""A small process in the place of a worker. It takes its responses from files in its directory, so that a test can change them."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from broker.config import WorkersConfig
from cli.exits import NEEDS_A_PERSON, describe_exit
from supervisor.process import WorkerPlan
from supervisor.supervisor import Supervisor
from supervisor.worker import ExitCodes

EXITS = ExitCodes(describe_exit, NEEDS_A_PERSON)
PROGRAM = """
import _signal, _socket, os, sys, time
os.chdir(sys.argv[1])
name = sys.argv[2]
if os.path.exists(name + ".exit"):
    sys.exit(int(open(name + ".exit").read()))
if os.path.exists(name + ".mute"):
    time.sleep(600)
if os.path.exists(name + ".stubborn"):
    _signal.signal(_signal.SIGTERM, _signal.SIG_IGN)
listener = _socket.socket(_socket.AF_UNIX)
listener.bind(str(os.getpid()))
listener.listen()
os.rename(str(os.getpid()), name + ".sock")
while True:
    connection, _ = listener._accept()
    try:
        target = os.read(connection, 9999).split()[1].decode().rpartition("/")[2]
        open(target + ".asked", "w").close()
        os.write(connection, b"HTTP/1.1 200 OK\\r\\n\\r\\n" + open(target, "rb").read())
    except (OSError, IndexError):
        pass
    os.close(connection)
"""


class StandIns:
    """The files `N.exit` (with a code), `N.mute` and `N.stubborn` in `directory` change how worker N starts."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.respond("load", ready=True, incarnation=1, requests=7)
        self.respond("health", status="healthy")
        self.respond("cluster", members=[{"node_id": number, "reachable": True} for number in range(4)])
        for target in ("rebalance", "decommission"):
            self.respond(target, state="done")

    def respond(self, target: str, **content: object) -> None:
        """`target`: last part of the path."""
        (self.directory / "next").write_text(json.dumps(content))
        (self.directory / "next").rename(self.directory / target)

    def plan(self, number: int) -> WorkerPlan:
        data = self.directory / f"data-{number}"
        data.mkdir(exist_ok=True)
        command = [sys.executable, "-S", "-c", PROGRAM, str(self.directory), str(number)]
        return WorkerPlan(number, number, 9, self.directory / f"{number}.sock", data, command, {})

    def supervisor(self, count: int, options: WorkersConfig) -> Supervisor:
        return Supervisor(list(map(self.plan, range(count))), options, EXITS, lambda first, end: list(map(self.plan, range(first, end))))

    @asynccontextmanager
    async def running(self, count: int, options: WorkersConfig) -> AsyncIterator[Supervisor]:
        supervisor, ready = self.supervisor(count, options), asyncio.Event()
        task = asyncio.ensure_future(supervisor.run(ready.set))
        try:
            await asyncio.wait_for(ready.wait(), 60)
            yield supervisor
        finally:
            supervisor.stop()
            await task
