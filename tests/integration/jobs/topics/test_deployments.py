"""Seeded steps of a service's life with real processes: hangs, crashes, freezes, leaks, deployments of old and new types, and outages."""

import json
import random
import re
import signal
from collections import Counter
from contextlib import ExitStack

import psutil
import pytest

import chronik
from tests.integration.jobs.topics.support import CHRONIK, processes_in, started
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.slow
KEYS = 8
ATTEMPTS = 5
SUPERVISED_ATTEMPTS = 2
SHOP = """
import asyncio, json, os, time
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
    if job.plan == "load":
        time.sleep(6)
    if job.plan == "hang always" or (job.plan == "hang" and record.attempt == 1):
        await asyncio.Event().wait()
    await asyncio.sleep(0.02)
    if os.path.exists("down"):
        raise ConnectionRefusedError("the service is down")
"""


PLAIN_SHOP = """
import ctypes, json, os, threading, time
import chronik

journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
leaked = []

def note_fault():
    with open("faults", "a") as faults:
        print(os.getpid(), file=faults)

def note(event, number):
    os.write(journal, json.dumps([event, number, os.getpid()]).encode() + b"\\n")

@chronik.Topic("jobs", dict).handler(group="workers", ordered=True, attempts={attempts}, timeout=3, backoff=0.03)
def work(job, record):
    note("began", job["number"])
    time.sleep(0.05)
    if job["plan"] == "segfault always" or (job["plan"] == "segfault" and record.attempt == 1):
        note_fault()
        ctypes.string_at(0)
    if job["plan"] == "freeze" and record.attempt == 1:
        note_fault()
        ctypes.PyDLL(None).sleep(3600)  # PyDLL keeps the GIL
    if job["plan"] == "hang" and record.attempt == 1:
        note_fault()
        threading.Event().wait()
    if job["plan"] == "leak":
        note_fault()
        leaked.append(b"x" * 150_000_000)
    if job["plan"] == "peak":
        rows = b"x" * 150_000_000
        time.sleep(1.5)
        del rows
    if job["plan"] == "compute":
        ctypes.PyDLL(None).sleep(1)
    note("done", job["number"])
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
        self.set_up()

    def set_up(self):
        for version, kinds in {"old": ["paid"], "new": ["paid", "refunded"]}.items():
            (self.folder / f"{version}.py").write_text(SHOP.format(kinds=kinds, attempts=ATTEMPTS))
        self.start("old")
        self.start("old")

    def start(self, version):
        process = self.stack.enter_context(started(self.folder, self.kafka.celery_url(), *CHRONIK, "run", version, "--drain", "0s"))
        self.workers[process] = version

    def wait(self, condition):
        def restart_and_look():
            for process in [one for one in self.workers if one.poll() is not None]:
                has_had_fault = process.returncode == 9
                assert has_had_fault, (self.folder / "log").read_text()[-3000:]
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

    def load(self):
        """A call blocks its event loop far beyond its timeout, and returns."""
        number = self.send_alone("load")
        self.wait(lambda: self.count("done", number))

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


class SupervisedService(Service):
    """One parent with two processes, which nobody else starts again. A step waits for its value, so that no two faults meet."""

    def set_up(self):
        (self.folder / "shop.py").write_text(PLAIN_SHOP.format(attempts=SUPERVISED_ATTEMPTS))
        (self.folder / "faults").touch()
        command = [*CHRONIK, "run", "shop", "--processes", "2", "--max-memory", "150MB"]
        self.parent = self.stack.enter_context(started(self.folder, self.kafka.celery_url(), *command))

    def suffer(self, plan):
        self.traffic()
        number = self.send_alone(plan)
        self.traffic()
        self.wait(lambda: self.count("done", number + 1))
        self.wait(lambda: not any(map(psutil.pid_exists, self.faulty())))

    def faulty(self):
        """The processes in which a call has crashed, hung or leaked."""
        return set(map(int, (self.folder / "faults").read_text().split()))

    def ended(self):
        started = re.findall(r"Started process (\d+)", (self.folder / "log").read_text())
        return {pid for pid in map(int, started) if not psutil.pid_exists(pid)}

    def traffic(self):
        for _ in range(self.chance.randrange(5, 20)):
            self.send()


def check_order(service):
    journal = service.journal()
    for key in {job["key"] for job in service.sent}:
        numbers = [number for _, number, _ in journal if service.sent[number]["key"] == key]
        assert numbers == sorted(numbers), f"the calls of key {key} have overlapped or changed their order"


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_no_value_is_dead_before_its_attempts_have_failed(kafka, tmp_path, seed):
    kafka.create_topic("jobs", 2)
    with ExitStack() as stack:
        service = Service(kafka, tmp_path, stack, seed)
        steps = [service.kill, service.crash, service.hang, service.load, service.outage, service.outage, service.deploy]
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
    check_order(service)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_under_a_parent_no_innocent_value_is_dead_and_no_process_is_left(kafka, tmp_path, seed):
    kafka.create_topic("jobs", 2)
    kafka.configure_group("workers", {"share.redelivery.backoff.ms": 0})
    with ExitStack() as stack:
        service = SupervisedService(kafka, tmp_path, stack, seed)
        plans = ["compute", "peak", "freeze", "hang", "leak", "leak", "segfault", "segfault always"]
        service.chance.shuffle(plans)
        for plan in plans:
            service.suffer(plan)
        service.wait(lambda: kafka.lag("workers") == 0)
        assert service.ended() == service.faulty(), "no process ends that had no fault"
        service.parent.send_signal(service.chance.choice([signal.SIGTERM, signal.SIGKILL]))
        service.wait(lambda: not processes_in(tmp_path))
    done = {number for event, number, _ in service.journal() if event == "done"}
    dead = {one.value["number"] for one in chronik.Topic("dlq.workers", dict).read()}

    assert done | dead == set(range(len(service.sent)))
    assert dead == {job["number"] for job in service.sent if job["plan"] == "segfault always"}
    log = (tmp_path / "log").read_text()
    assert all(text in log for text in ("holds the GIL", "cannot be stopped", "--max-memory is", "Segmentation fault"))
    check_order(service)
