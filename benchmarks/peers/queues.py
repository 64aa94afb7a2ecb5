"""The job queues that are compared: the store of each, and the command of its worker."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.sending import CONCURRENCY
from benchmarks.tasks.brokers import redis_server
from tools.harness.children import Children
from tools.harness.postgres import MISSING, Postgres, find_programs
from tools.harness.systems.base import StartError
from tools.harness.systems.chronik import Chronik

_PACKAGE = "benchmarks.peers"


class Store(NamedTuple):
    url: str
    pids: Callable[[], Sequence[int]]


class Queue(NamedTuple):
    """`module`: has the job, and sends it. `worker`: the arguments of Python. `has_fsync`: a send returns only after an fsync."""

    store: Callable[[Children, Path], AbstractContextManager[Store]]
    module: str
    worker: Sequence[str]
    has_fsync: bool
    variables: Mapping[str, str] = {}


@contextmanager
def _chronik(children: Children, folder: Path, nodes: int) -> Iterator[Store]:
    system = Chronik(children)
    system.nodes = nodes
    try:
        system.start(folder)
        yield Store(f"chronik://{system.bootstrap.replace(',', ';')}", lambda: list(system.pids().values()))
    finally:
        system.stop()


@contextmanager
def _redis(children: Children, folder: Path, has_fsync: bool) -> Iterator[Store]:
    with redis_server(children, folder, has_fsync) as (url, pid):
        yield Store(url, lambda: [pid])


@contextmanager
def _postgres(_children: Children, _folder: Path) -> Iterator[Store]:
    programs = find_programs()
    if programs is None:
        raise StartError(MISSING)
    with Postgres(programs) as server:
        yield Store(server.url(), lambda: [one.pid for one in server.processes()])


def _handler(name: str, nodes: int = 3) -> Queue:
    module = f"{_PACKAGE}.{name}"
    return Queue(partial(_chronik, nodes=nodes), module, [str(Path(sys.executable).with_name("chronik")), "run", module], has_fsync=True)


def _dramatiq(has_fsync: bool, program: str = "dramatiq", threads: int = 8, polls_often: bool = False) -> Queue:
    """Its default of 8 threads with a large prefetch handles empty jobs faster than 100 threads. Greenlets gain only without fsync.

    With `polls_often`, it asks for jobs every millisecond, but also wakes its other threads that often.
    """
    module = f"{_PACKAGE}.with_dramatiq"
    worker = [str(Path(sys.executable).with_name(program)), module, "--processes", "1", "--threads", str(threads)]
    variables = {"dramatiq_queue_prefetch": str(2 * CONCURRENCY)}
    if polls_often:
        variables["dramatiq_worker_timeout"] = "2"
    return Queue(partial(_redis, has_fsync=has_fsync), module, worker, has_fsync, variables)


def _arq(has_fsync: bool) -> Queue:
    module = f"{_PACKAGE}.with_arq"
    return Queue(partial(_redis, has_fsync=has_fsync), module, ["-m", module], has_fsync)


QUEUES = {
    "chronik": _handler("with_chronik"),
    "chronik-threads": _handler("with_chronik_threads"),
    "chronik-one-node": _handler("with_chronik_threads", nodes=1),
    "dramatiq": _dramatiq(has_fsync=False),
    "dramatiq-fsync": _dramatiq(has_fsync=True),
    "dramatiq-fsync-polling": _dramatiq(has_fsync=True, polls_often=True),
    "dramatiq-gevent": _dramatiq(has_fsync=False, program="dramatiq-gevent", threads=CONCURRENCY),
    "arq": _arq(has_fsync=False),
    "arq-fsync": _arq(has_fsync=True),
    "procrastinate": Queue(_postgres, f"{_PACKAGE}.with_procrastinate", ["-m", f"{_PACKAGE}.with_procrastinate"], True),
}
