"""A schedule of one second in three processes of `chronik run`, through kills of them and of nodes."""

import json
import random
from collections import Counter
from contextlib import ExitStack
from itertools import pairwise

import pytest

from chronik._jobs.schedules import state_of
from chronik._kafka.client.administration import share_groups
from chronik.testing import Cluster
from tests.integration.jobs.topics.support import CHRONIK, client_of, started
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.slow
QUEUE = "schedule.reports.report"
REPORTS = """
import json, os, time
from datetime import timedelta
import chronik

journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

def note(*event):
    os.write(journal, json.dumps(event).encode() + b"\\n")

@chronik.every(timedelta(seconds=1))
def report(due, record):
    note("began", os.getpid(), record.offset, due.timestamp())
    try:
        os.rename("hang", f"hangs-{os.getpid()}")
    except FileNotFoundError:
        time.sleep(0.2)
    else:
        time.sleep(3600)
    note("ended", os.getpid(), record.offset)
"""


class Service:
    """Three processes. The test writes to their journal, too, so that all events have one order."""

    def __init__(self, kafka, folder, stack):
        self.kafka = kafka
        self.folder = folder
        self.stack = stack
        self.processes = {}
        (folder / "reports.py").write_text(REPORTS)
        (folder / "journal").touch()
        for _ in range(3):
            self.start()

    def start(self):
        process = self.stack.enter_context(started(self.folder, self.kafka.celery_url(), *CHRONIK, "run", "reports"))
        self.processes[process.pid] = process

    def note(self, *event):
        with open(self.folder / "journal", "a") as journal:
            journal.write(json.dumps(event) + "\n")

    def events(self, *kinds):
        lines = (self.folder / "journal").read_text().split("\n")[:-1]
        return [event for event in map(json.loads, lines) if event[0] in kinds]

    def kill(self, pid):
        self.note("killed", pid)
        process = self.processes.pop(pid)
        process.kill()
        process.wait()
        self.start()

    def kill_during_a_run(self):
        (self.folder / "hang").touch()
        (mark,) = self.kafka.wait_for(lambda: list(self.folder.glob("hangs-*")), WAIT_S)
        mark.unlink()
        self.kill(int(mark.name.removeprefix("hangs-")))

    def wait_for_runs(self):
        """Notes on the way up to which offset the runs are acknowledged."""
        wanted = len(self.events("ended")) + 2
        self.kafka.wait_for(lambda: len(self.events("ended")) >= wanted, WAIT_S)
        with client_of(self.kafka) as client:
            self.note("acknowledged", share_groups.positions(client, QUEUE)[QUEUE, 0].offset)


@pytest.mark.timeout(900)
def test_no_acknowledged_tick_runs_again_through_kills_of_processes_and_nodes(tmp_path):
    chance = random.Random(7)
    with Cluster(3) as kafka, ExitStack() as stack:
        service = Service(kafka, tmp_path, stack)
        service.wait_for_runs()
        for fault in ("process", "leader", "run", "all nodes", "leader and run"):
            if "leader" in fault:
                kafka.kill(leader_of=(QUEUE, 0))
            if "run" in fault:
                service.kill_during_a_run()
            if fault == "process":
                service.kill(chance.choice(list(service.processes)))
            if fault == "all nodes":
                for node in (1, 2, 3):
                    kafka.kill(node)
                kafka.restart()
            service.wait_for_runs()
            if "leader" in fault:
                kafka.restart()
        assert all(process.poll() is None for process in service.processes.values())
        events = service.events("began", "ended", "killed", "acknowledged")
        states = [state for record in kafka.records(QUEUE) if (state := state_of(record)).offset == record.offset and state.is_run]

    acknowledged = 0
    running = None
    killed = set()
    for kind, subject, *more in events:
        if kind == "acknowledged":
            acknowledged = max(acknowledged, subject)
        elif kind == "killed":
            killed.add(subject)
        elif kind == "began":
            assert more[0] >= acknowledged, "an acknowledged tick has run again"
            assert running is None or running in killed, "two runs overlap"
            running = subject
        elif subject == running:
            running = None
    begun = [tuple(event[2:]) for event in events if event[0] == "began"]
    assert begun == sorted(begun), "a tick has run again after the next had begun"
    assert all(earlier.ticked_s < later.ticked_s for earlier, later in pairwise(states))
    assert set(begun) <= {(state.offset, state.ticked_s) for state in states}
    ended = {event[2] for event in events if event[0] == "ended"}
    assert {state.offset for state in states if state.offset < acknowledged} <= ended
    assert 2 <= Counter(begun).total() - len(set(begun)) <= 6, "only a fault repeats a run, and each of the two hanging ones is repeated"
