"""Takes a Celery application through a killed worker, a killed node and hung nodes. Each of its orders must be done in the end.

An order is whatever a user asks of the application, such as a mail or a run of a workflow. Its tasks may become dead letters only by the kill,
or because the application refuses to run one again.
"""

import json
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from tests.conformance.django_apps.deployment import Site

GROUP = "celery.workers"
CONCURRENCY = 2
SENDER = """
import itertools, os, sys, time

{setup}

for number in itertools.count():
    name = f"{{sys.argv[1]}}{{number}}"
    order(name)
    print(f"ordered {{name}}")
    if os.path.exists("stop") or sys.argv[1] != "steady":
        break
    pause()
"""


@dataclass
class Application:
    """An application that is set up, with the commands and observations that the faults need."""

    site: Site
    sender: str
    """Python code that defines `order(name)`, and `pause()` for the time between two orders."""
    worker: tuple[str, ...]
    """The arguments of Python for a worker with `CONCURRENCY` processes."""
    topic: str
    done: Callable[[], list[str]]
    """Function that returns the names of the orders that have had their effect, once for each effect."""
    holding: Callable[[], AbstractContextManager[Callable[[], int]]]
    """Context in which the tasks hang before their effect. Its value counts them."""
    held_task: str
    acks_late: bool
    """Whether that task has `acks_late`."""
    refusal: str | None = None
    """The exception of a task that is delivered again after the application has closed it."""


class Trial:
    """One run of an application through the faults."""

    def __init__(self, application):
        self._application = application
        self._site = application.site
        self._cluster = application.site.cluster
        self._sender = ("-c", SENDER.format(setup=application.sender))
        self._orders_of_new_processes = []
        self._interrupted = {}

    def run(self):
        site = self._site
        site.start("sender", *self._sender, "steady")
        site.wait_until("tasks without a worker", lambda: self._cluster.partition_leader(self._application.topic) and len(self._orders()) > 1)
        assert not self._application.done(), "tasks run without a worker"
        site.start("worker", *self._application.worker)
        self._wait_for_new_orders("the first orders")
        letters = self._kill_worker()
        self._kill_leader()
        self._hang(self._cluster.nodes[1])
        self._hang(self._leader_after_the_first())
        site.finish("sender")
        self._wait_for(self._orders(), "each order")
        site.wait_until("the end of each task", lambda: not self._jobs("--running") and not self._jobs("--waiting"))
        dead = self._jobs("--dead")
        unexplained = [(letter["task"]["id"], letter["exception"]) for letter in dead if not self._is_refused_repeat(letter)]
        assert not unexplained, f"the failure of a node has made dead letters: {unexplained}"
        assert not self._cluster.surprises(), self._cluster.surprises()
        repeated = [name for name, count in Counter(self._application.done()).items() if count > 1]
        assert self._application.acks_late or not repeated, f"tasks without acks_late ran twice: {repeated}"
        return f"{len(self._orders())} orders are done, {letters} after a resend and {len(repeated)} twice; {len(dead)} repeats were refused"

    def _is_refused_repeat(self, letter):
        """With `acks_late`, a task returns after the kill of its worker, or if a node hangs before its acknowledgement."""
        refusal = self._application.refusal
        task = letter["task"]
        is_refused = refusal is not None and letter["exception"].startswith(f"{refusal} in ")
        has_succeeded = f"{task['name']}[{task['id']}] succeeded" in self._site.log("worker")
        return is_refused and (has_succeeded or task["id"] in self._interrupted)

    def _kill_worker(self):
        """Kill it while each of its processes is in a task. Returns the number of dead letters."""
        application = self._application
        site = self._site
        with application.holding() as count_held:
            site.wait_until("tasks that hang", lambda: count_held() >= CONCURRENCY)
            site.wait_until("the list of the running tasks", lambda: len(self._running()) == CONCURRENCY)
            interrupted = self._interrupted = self._running()
            site.kill("worker")
        assert set(interrupted.values()) == {application.held_task}, interrupted
        site.start("worker", *application.worker)
        letters = 0 if application.acks_late else self._resend(interrupted)
        self._wait_for(self._orders(), "the orders from before the kill of the worker")
        return letters

    def _resend(self, interrupted):
        self._site.wait_until("dead letters", lambda: len(self._jobs("--dead")) >= len(interrupted))
        letters = self._jobs("--dead")
        assert _names_by_id(letters) == interrupted, letters
        assert all("WorkerLost" in letter["exception"] for letter in letters), letters
        self._wait_for_new_orders("orders after the kill of the worker")
        assert len(self._jobs("--dead")) == len(interrupted)
        self._chronik("jobs", GROUP, "resend", "--dead", "--yes")
        return len(letters)

    def _kill_leader(self):
        victim = self._cluster.nodes[self._cluster.wait_leader(self._application.topic)]
        victim.kill()
        self._wait_for_new_orders("orders while a node is down")
        victim.start()
        victim.wait_ready()
        self._wait_for_new_orders("orders after the node's return")

    def _leader_after_the_first(self):
        """The first node has just hung, but may have got the queue back."""
        leader = self._cluster.wait_leader(self._application.topic)
        return self._cluster.nodes[max(leader, 2)]

    def _hang(self, node):
        """Its ports stay open, so only silence shows the failure. A new process sends, too: it knows nothing but the URL."""
        node.send(signal.SIGSTOP)
        self._orders_of_new_processes += self._site.run(*self._sender, f"hung{node.node}x").splitlines()
        self._wait_for_new_orders(f"orders while node {node.node} hangs")
        node.send(signal.SIGCONT)
        node.wait_ready()
        self._wait_for_new_orders(f"orders after node {node.node} goes on")

    def _orders(self):
        """Return the names of the orders that the application has accepted."""
        lines = [*self._site.log("sender").split("\n")[:-1], *self._orders_of_new_processes]
        return {line.split()[1] for line in lines if line.startswith("ordered ")}

    def _wait_for(self, orders, what):
        try:
            self._site.wait_until(what, lambda: orders <= set(self._application.done()))
        except BaseException as error:
            error.add_note(f"not done: {sorted(orders - set(self._application.done()))}")
            raise

    def _wait_for_new_orders(self, what):
        began_s = time.monotonic()
        earlier = self._orders()
        self._site.wait_until(what, lambda: len(set(self._application.done()) - earlier) >= 3)
        print(f"  {what}: after {time.monotonic() - began_s:.0f} s", flush=True)

    def _running(self):
        return _names_by_id(job for job in self._jobs("--running") if job["has_begun"])

    def _jobs(self, state):
        return json.loads(self._chronik("jobs", GROUP, state, "--format=json"))["jobs"]

    def _chronik(self, *arguments):
        """The light installation lacks the commands of operators, so they come from this checkout."""
        command = [sys.executable, "-m", "chronik._command", *arguments, f"--bootstrap-server={self._cluster.bootstrap}", "--timeout=60"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def _names_by_id(jobs):
    return {job["task"]["id"]: job["task"]["name"] for job in jobs}
