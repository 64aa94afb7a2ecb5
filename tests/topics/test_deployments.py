"""Seeded steps of a service's life with real worker processes: hangs, crashes, deployments of old and new types, and an outage of what it calls."""

import json
import random
import signal
from collections import Counter
from contextlib import ExitStack

import pytest

import chronik
from tests.conditions import WAIT_S
from tests.topics.support import CHRONIK, started

pytestmark = pytest.mark.slow
KEYS = 8
ATTEMPTS = 5
SHOP = """
import asyncio, json, os
from dataclasses import dataclass
from typing import Literal
import chronik
from chronik._topics import worker

worker.ROLLOUT_PAUSE_S = 0.2
journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@dataclass
class Job:
    number: int
    kind: Literal{kinds}
    plan: str

def note(event, number):
    os.write(journal, json.dumps([event, number, os.getpid()]).encode() + b"\\n")

async def announce(self, consumer, job, begin=worker.Worker.begin):
    note("announced", json.loads(job.record.value)["number"])
    await begin(self, consumer, job)

worker.Worker.begin = announce

@chronik.around_call
def journaled(record):
    note("began", record.value.number)
    try:
        yield
    except asyncio.CancelledError:
        note("stopped", record.value.number)
        raise
    except Exception:
        note("failed", record.value.number)
        raise
    note("done", record.value.number)

@chronik.Topic("jobs", Job).handler(group="workers", ordered=True, attempts={attempts}, timeout=0.3, backoff=0.03)
async def work(job, record):
    if job.plan == "crash" and record.attempt == 1:
        os._exit(9)
    if job.plan == "hang always" or (job.plan == "hang" and record.attempt == 1):
        await asyncio.Event().wait()
    await asyncio.sleep(0.02)
    if os.path.exists("down"):
        raise ConnectionRefusedError("the service is down")
"""


class Service:
    """Two workers, which start again when they crash. `workers`: the version of each process."""

    def __init__(self, kafka, folder, stack, seed):
        self.kafka = kafka
        self.folder = folder
        self.stack = stack
        self.chance = random.Random(seed)
        self.sent = []
        self.workers = {}
        (folder / "journal").touch()
        for version, kinds in {"old": ["paid"], "new": ["paid", "refunded"]}.items():
            (folder / f"{version}.py").write_text(SHOP.format(kinds=kinds, attempts=ATTEMPTS))
        self.start("old")
        self.start("old")

    def start(self, version):
        process = self.stack.enter_context(started(self.folder, self.kafka.celery_url(), *CHRONIK, "run", version, "--drain", "0s"))
        self.workers[process] = version

    def wait(self, condition):
        def restart_and_look():
            for process in [one for one in self.workers if one.poll() is not None]:
                assert process.returncode == 9, (self.folder / "log").read_text()[-3000:]
                self.start(self.workers.pop(process))
            return condition()

        self.kafka.wait_for(restart_and_look, WAIT_S)

    def journal(self):
        return [json.loads(line) for line in (self.folder / "journal").read_text().split("\n")[:-1]]

    def count(self, event, number):
        return sum(line[:2] == [event, number] for line in self.journal())

    def send(self, plan="work", kind="paid", key=None):
        """Returns its number."""
        job = {"number": len(self.sent), "key": key or self.chance.randrange(KEYS), "kind": kind, "plan": plan}
        chronik.Topic("jobs", dict).send(job, key=job["key"])
        self.sent.append(job)
        return job["number"]

    def send_alone(self, plan="work", kind="paid"):
        """With a new key, so that it waits for no other value. A second one follows it."""
        key = f"key {len(self.sent)}"
        number = self.send(plan, kind, key)
        self.send(key=key)
        return number

    def traffic(self):
        for plan in self.chance.choices(["work", "hang"], [8, 1], k=self.chance.randrange(5, 20)):
            self.send(plan)

    def replace(self, version, how):
        """Ends the oldest worker, while a value hangs."""
        number = self.send_alone("hang")
        self.wait(lambda: self.count("began", number))
        oldest = next(iter(self.workers))
        own = self.workers.pop(oldest)
        oldest.send_signal(how)
        self.start(version or own)

    def kill(self):
        self.replace(None, signal.SIGKILL)

    def crash(self):
        self.send_alone("crash")

    def hang(self):
        self.send("hang always")

    def outage(self):
        (self.folder / "down").touch()
        number = self.send_alone()
        self.traffic()
        self.wait(lambda: self.count("began", number) >= ATTEMPTS - 1)
        (self.folder / "down").unlink()

    def deploy(self):
        """The senders have the new type first."""
        self.send_alone(kind="refunded")
        self.wait(lambda: "to a newer version" in (self.folder / "log").read_text())
        while "old" in self.workers.values():
            self.send(kind="refunded")
            self.traffic()
            self.replace("new", signal.SIGTERM)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_no_value_is_dead_before_its_attempts_have_failed(kafka, tmp_path, seed):
    kafka.create_topic("jobs", 2)
    with ExitStack() as stack:
        service = Service(kafka, tmp_path, stack, seed)
        steps = [service.kill, service.crash, service.hang, service.outage, service.outage, service.deploy]
        service.chance.shuffle(steps)
        for step in steps:
            service.traffic()
            step()
        service.wait(lambda: kafka.lag("workers") == 0)
    journal = service.journal()
    counts = Counter((event, number) for event, number, _ in journal)
    done = {number for event, number in counts if event == "done"}
    dead = {one.value["number"] for one in chronik.Topic("dlq.workers", dict).read()}

    assert done | dead == set(range(len(service.sent)))
    assert dead >= {job["number"] for job in service.sent if job["plan"] == "hang always"}
    for number in dead:
        last_events = {process: event for event, own, process in journal if own == number}
        crashed = sum(event in ("announced", "began") for event in last_events.values())
        assert counts["failed", number] + crashed >= ATTEMPTS, [line for line in journal if line[1] == number]
    for key in {job["key"] for job in service.sent}:
        numbers = [number for _, number, _ in journal if service.sent[number]["key"] == key]
        assert numbers == sorted(numbers), f"the calls of key {key} have overlapped or changed their order"
