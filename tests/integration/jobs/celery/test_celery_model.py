"""Random kills of real workers and nodes, while tasks fail and are cancelled.

Every accepted task has run, is cancelled or is a dead letter. None ran early or after it was revoked, and without faults none ran twice.
A task without `acks_late` is a dead letter only if its worker was killed, and never runs again once the broker has listed it as begun.
"""

import time
from collections import Counter
from contextlib import contextmanager
from itertools import count
from random import Random

import pytest
from kombu.exceptions import OperationalError

from chronik._jobs.settings import KEEPS_FAILED
from tests.integration.jobs.celery.shop.workers import Shop
from tests.support.examples import some

pytestmark = pytest.mark.slow
QUEUES = ("red", "green", "blue")
FLAGS = ("--queues", ",".join(QUEUES), "--concurrency", "2", "--without-mingle")
KINDS = {"work": 40, "once": 40, "unknown": 5, "bad.late": 8, "bad.early": 7}


class Model:
    """`due`: the earliest start of each accepted task. `unsure`: those for which `delay()` has raised. `kinds`: the task of each name.

    `cancelled`: an operator has tried to cancel them. `prevented`: that has succeeded before their time.
    `begun`: tasks without `acks_late` whose start the broker has shown. `killed`: the workers that were killed.
    """

    def __init__(self, shop, seed):
        self.shop = shop
        self.random = Random(seed)
        self.names = count()
        self.due = {}
        self.unsure = set()
        self.kinds = {}
        self.cancelled = set()
        self.prevented = set()
        self.begun = set()
        self.killed = set()
        self.dead_node = None
        shop.kafka.configure_group(shop.group, {KEEPS_FAILED: "true"})
        for _ in range(2):
            self.start_worker()

    def accepted(self, *kinds):
        return {name for name in self.due if self.kinds[name] in kinds}

    def start_worker(self):
        name = f"worker{next(self.names)}"
        self.shop.start(name, self.random.choice(("prefork", "threads", "solo")), *FLAGS)
        self.shop.wait_until_ready(name)

    def send_one(self, kind, argument, countdown, *more, queue=None):
        name = f"task{next(self.names)}"
        self.kinds[name] = kind
        due_s = time.time() + (countdown or 0)
        try:
            self.shop.send(kind, name, argument, *more, task_id=name, countdown=countdown, queue=queue or self.random.choice(QUEUES))
            self.due[name] = due_s
        except OperationalError:
            self.unsure.add(name)
        return name

    def send(self):
        for kind in self.random.choices(list(KINDS), KINDS.values(), k=self.random.randint(5, 25)):
            argument = self.random.choice((0, 0, 0.02, 0.2)) if kind in ("work", "once") else "key"
            self.send_one(kind, argument, self.random.choice((None, None, 0.3, 2)))

    def cancel(self):
        """The slow tasks fill the pools, so the later ones are fetched ahead."""
        slow = [self.send_one(self.random.choice(("work", "once")), 1.5, None) for _ in range(8)]
        delayed = [self.send_one("work", 0, 3) for _ in range(2)]
        for name in (*slow[-3:], *delayed):
            self.cancelled.add(name)
            if self.shop.act("cancel", name).changed and time.time() < self.due.get(name, 0):
                self.prevented.add(name)

    def replace_worker(self):
        assert self.shop.stop(self.random.choice(sorted(self.shop.workers))) == 0
        self.start_worker()

    def replace_idle_worker(self):
        """Celery's pool can drop the result of a task that it gets just as it stops, and then never acknowledges it. That counts as a fault."""
        self.wait_for_ends("unknown", "bad.late", "bad.early")
        self.replace_worker()

    @contextmanager
    def during_a_task(self, queue=None):
        """Yield the worker of a task without `acks_late`, which runs until the block ends."""
        gate = self.shop.folder / f"gate{next(self.names)}"
        name = self.send_one("once", 0, None, str(gate), queue=queue)
        if name in self.unsure:
            yield self.random.choice(sorted(self.shop.workers))
        else:
            self.shop.wait(lambda: self.shop.counts("start")[name] and self.shop.begun().get(name))
            self.begun.add(name)
            yield next(note["worker"] for note in self.shop.notes("start") if note["name"] == name).partition("@")[0]
        gate.touch()

    def kill_worker(self):
        with self.during_a_task() as worker:
            self.shop.kill(worker)
        self.killed.add(f"{worker}@shop")
        self.start_worker()

    def kill_or_restart_node(self):
        if self.dead_node is None:
            queue = self.random.choice(QUEUES)
            with self.during_a_task(queue):
                self.dead_node = self.shop.kafka.kill(leader_of=(f"{self.shop.namespace}.{queue}", 0))
        else:
            self.shop.kafka.restart(self.dead_node)
            self.dead_node = None

    def wait_for_ends(self, *dying):
        self.shop.wait(lambda: self.accepted("work") - self.cancelled <= self.shop.counts("end").keys())
        self.shop.wait(lambda: self.accepted("once") - self.cancelled <= {*self.shop.counts("end"), *self.shop.dead_letters()})
        self.shop.wait(lambda: self.accepted(*dying) <= set(self.shop.dead_letters()))
        self.shop.wait_until_done()

    def run(self, steps, dying):
        """Each step meets tasks that are waiting and running."""
        for step in self.random.sample(steps, len(steps)):
            self.send()
            step()
        self.wait_for_ends(*dying)
        revoked_at = {note["name"]: note["at"] for note in self.shop.notes("revoked")}
        assert revoked_at.keys() <= self.cancelled
        for note in self.shop.notes("start"):
            name = note["name"]
            assert name in self.unsure or self.due[name] <= note["at"] < revoked_at.get(name, time.time())
            assert name not in self.prevented
        assert all(self.kinds[name] != "work" for name in self.shop.dead_letters())
        starts = self.shop.counts("start")
        assert all(starts[name] == 1 for name in self.begun)
        interrupted = {note["name"] for note in self.shop.notes("start") if note["worker"] in self.killed}
        unharmed = (self.accepted("once") - interrupted) & starts.keys()
        self.shop.wait(lambda: not unharmed & self.shop.open_letters().keys())

    def mend_and_resend(self):
        letters = {name for name in self.shop.dead_letters() if self.kinds[name] != "unknown"}
        assert not (letters - self.accepted("once") - self.unsure) & self.shop.counts("end").keys()  # a worker can be killed just after a task
        (self.shop.folder / "mended").touch()

        def resend_and_look():
            self.shop.act("resend")  # the newest letters may not have been listed
            return letters <= self.shop.counts("end").keys()

        self.shop.wait(resend_and_look)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in some(range(1, 10)))])
def test_every_accepted_task_runs(kafka_cluster, tmp_path, seed):
    with Shop(kafka_cluster, tmp_path) as shop:
        model = Model(shop, seed)
        model.run([model.send, model.cancel, model.replace_idle_worker, model.replace_idle_worker], ("unknown", "bad.late", "bad.early"))
        assert not model.unsure
        starts = shop.counts("start")
        assert set(starts.values()) == {1}
        assert starts.keys() - model.cancelled == model.accepted("work", "once", "bad.late", "bad.early") - model.cancelled
        assert Counter(shop.dead_letters()) == Counter(model.accepted("unknown", "bad.late", "bad.early"))
        faults = [model.kill_worker] * 3 + [model.kill_or_restart_node] * 4 + [model.replace_worker]
        model.run([*faults, model.send, model.cancel, model.cancel], ("unknown", "bad.late", "bad.early"))
        model.mend_and_resend()
