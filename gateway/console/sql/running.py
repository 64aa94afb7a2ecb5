"""Runs each query in a process of its own, and enforces its limits from outside (docs/adr/0111-sql-in-the-console.md).

One thread watches the process, and another serves its link. So neither a slow broker nor a browser that does not read can delay a limit.
A query gets at most the memory that is spare when it starts, and gives way if the broker or another helper needs that later.
"""

from __future__ import annotations

import logging
import os
import queue
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, suppress

import msgspec
import psutil

from broker.io import helper
from broker.io.spare import Memory, this_memory
from chronik import _processes as processes
from chronik._sql.source import Source
from gateway.console.sql.messages import STACKS_BYTES, Call, Failure, Link, Order, Progress, Result, out_of_memory
from gateway.console.sql.sources import answer_call
from gateway.node import Refused

log = logging.getLogger("chronik_server")

RUNNING_MAX, WAITING_MAX = 2, 6
TWO_QUERIES_BYTES_MIN = 1_000_000_000
"""A node with less memory runs one query at a time."""
WATCH_S = 0.01
_OF_PYTHON = ("PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE", "PYTHONNOUSERSITE", "PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX")
_INHERITED = (*_OF_PYTHON, "LD_LIBRARY_PATH", "SYSTEMROOT", "APPDATA", "CHRONIK_COMPILED")
"""What Python needs to find its libraries. Any other variable may hold a key."""
_SET = {"OMP_NUM_THREADS": "1", "ARROW_DEFAULT_MEMORY_POOL": "system", "TZ": "UTC0"}
"""No pool of a thread for each core, and no allocator that reserves more than the limit."""

Outcome = Result | Failure
OpenSource = Callable[[], AbstractContextManager[Source]]


class Query:
    """`progress` and `stop` are for any thread."""

    def __init__(self, order: Order, open_source: OpenSource, memory: Memory | None = None) -> None:
        self.progress = Progress(waiting=True)
        self._order = order
        self._open_source = open_source
        self._memory = memory or this_memory()
        self._has_begun = False
        self._limits_now = order.limits
        self._outcomes: queue.SimpleQueue[Outcome | None] = queue.SimpleQueue()
        """The first one counts. None: the process has closed its link."""

    def stop(self) -> None:
        self._outcomes.put(Failure("the query was stopped"))

    def run(self) -> Outcome:
        """Blocks until the process has ended. Linux kills it if the calling thread ends first."""
        self.progress = Progress()
        self._order = msgspec.structs.replace(self._order, limits=self._order.limits.within(self._memory.spare_bytes()))
        try:
            process, end = _launch()
        except OSError as error:
            return Failure(f"the query cannot start: {error}", "try again, or use another node")
        try:
            threading.Thread(target=self._serve, args=(Link(end),), name="query", daemon=True).start()
            outcome = self._watch(process.pid)
        finally:
            helper.end(process)
        if outcome is None:
            hint = "the machine may be short of memory; otherwise try the query with chronik sql, and please report it"
            return Failure(f"the process of the query has ended without a result (status {process.returncode})", hint)
        return outcome

    def _watch(self, pid: int) -> Outcome | None:
        limits = self._order.limits
        end_s = time.monotonic() + limits.seconds
        while time.monotonic() < end_s:
            try:
                return self._outcomes.get(timeout=WATCH_S)
            except queue.Empty:
                with suppress(psutil.Error):  # it has ended, which its link reports
                    if not self._fits(psutil.Process(pid)):
                        return out_of_memory(self._limits_now)
        hint = "read less with a condition on _timestamp, or use chronik sql, which has no such limit"
        return Failure(f"the query was stopped after {limits.seconds:g} seconds", hint)

    def _fits(self, process: psutil.Process) -> bool:
        """Whether the process is within its limit and within the spare memory. Until the next look, the kernel refuses it more than is spare."""
        spare_bytes = self._memory.spare_bytes()
        used = process.memory_info()
        own_bytes = used.rss - getattr(used, "shared", 0)
        self._limits_now = self._order.limits.within(own_bytes + spare_bytes)
        if own_bytes > self._limits_now.memory_bytes:
            return False
        if sys.platform == "linux" and self._has_begun:  # a library that cannot be loaded gives no clear error
            _, hard_bytes = process.rlimit(psutil.RLIMIT_DATA)
            soft_bytes = used.data + spare_bytes + STACKS_BYTES
            is_capped = hard_bytes != psutil.RLIM_INFINITY and hard_bytes < soft_bytes
            process.rlimit(psutil.RLIMIT_DATA, (hard_bytes if is_capped else soft_bytes, hard_bytes))
        return True

    def _serve(self, link: Link) -> None:
        try:
            with closing(link), self._open_source() as source:
                self._outcomes.put(self._converse(link, source))
        except OSError:
            self._outcomes.put(None)
        except msgspec.DecodeError as error:
            self._outcomes.put(Failure(f"the process of the query has sent an invalid message: {error}", "please report it"))
        except Exception:
            log.exception("a query of the console has failed")
            self._outcomes.put(Failure("the query failed unexpectedly", "see the node's log for details, and please report them"))

    def _converse(self, link: Link, source: Source) -> Outcome:
        link.send(self._order)
        while True:
            message: Call | Progress | Outcome = link.receive(Call | Progress | Outcome, 2 * self._order.limits.result_bytes)
            if isinstance(message, Call):
                link.send(answer_call(source, message))
            elif isinstance(message, Progress):
                self.progress = message
                self._has_begun = True
            else:
                return message


class Queries:
    """Those of one gateway. They start in the order of their arrival."""

    def __init__(self, memory: Memory | None = None) -> None:
        is_small = (memory or this_memory()).limit_bytes < TWO_QUERIES_BYTES_MIN
        self._threads = ThreadPoolExecutor(1 if is_small else RUNNING_MAX, "queries")
        self._places = threading.Semaphore(RUNNING_MAX + WAITING_MAX)

    def submit(self, query: Query) -> Future[Outcome]:
        """To give a query up, cancel the future and stop the query. Raises Refused."""
        if not self._places.acquire(blocking=False):
            raise Refused("busy", f"this node has {RUNNING_MAX + WAITING_MAX} queries, and lets no more wait", "try again, or use another node")
        outcome = self._threads.submit(query.run)
        outcome.add_done_callback(lambda _: self._places.release())
        return outcome


def _launch() -> tuple[processes.Process, socket.socket]:
    """The link is all that the process inherits: not even the node's log."""
    environment = {name: os.environ[name] for name in _INHERITED if name in os.environ} | _SET
    ours, theirs = processes.socket_pair()
    with ours, theirs:
        process = helper.launch("console-query", link=theirs, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return process, ours.dup()
