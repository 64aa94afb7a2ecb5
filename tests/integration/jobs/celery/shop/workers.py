"""Starts and kills workers of the application, and reads what their tasks have done."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from itertools import count

from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.unfinished import Selection
from chronik._packages import CHECKOUT
from tests.integration.jobs.celery.shop import tasks
from tests.integration.jobs.topics.support import client_of
from tests.support.conditions import WAIT_S

PATIENCE_S = WAIT_S
_names = count()


class Shop:
    """A context manager. Each has a namespace of its own, so that tests can share a cluster."""

    def __init__(self, kafka, folder, user=None, **settings):
        self.kafka = kafka
        self.folder = folder
        self.namespace = f"shop{os.getpid()}-{next(_names)}"
        urls = [url.partition("?") for url in kafka.celery_url(user).split(";")]
        self.url = ";".join(f"{address}/{self.namespace}{mark}{query}" for address, mark, query in urls)
        self.settings = {"broker_url": self.url, **settings}
        self.app = tasks.make_app(self.settings)
        self.group = f"{self.namespace}.workers"
        self.workers = {}
        self._journal = folder / "journal"
        self._journal.touch()

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for name in list(self.workers):
            self.kill(name)
        self.app.close()
        if kind is not None:
            for log in sorted(self.folder.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-2000:]}")

    def send(self, task, *arguments, **options):
        return self.app.send_task(task, arguments, **options)

    def start(self, name, pool="solo", *flags, command="worker"):
        variables = os.environ | {
            tasks.SETTINGS: json.dumps(self.settings),
            tasks.JOURNAL: str(self._journal),
            "PYTHONPATH": str(CHECKOUT),
            "PYTHONUNBUFFERED": "1",
        }
        own = ["--pool", pool, "--hostname", f"{name}@shop"] if command == "worker" else []
        with (self.folder / f"{name}.log").open("a") as log:
            self.workers[name] = subprocess.Popen(
                [sys.executable, "-m", "celery", "--app", tasks.__name__, command, "--loglevel", "info", *own, *flags],
                cwd=self.folder,
                env=variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def wait(self, condition):
        return self.kafka.wait_for(condition, PATIENCE_S)

    def wait_until_ready(self, *names):
        self.wait(lambda: all(f"{name}@shop ready" in self.log(name) for name in names))

    def kill(self, name):
        worker = self.workers.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()

    def stop(self, name):
        """A warm shutdown. Returns the exit code."""
        self.workers[name].terminate()
        code = self.workers[name].wait(PATIENCE_S)
        del self.workers[name]
        return code

    def notes(self, event):
        lines = self._journal.read_text().split("\n")[:-1]
        return [note for note in map(json.loads, lines) if note["event"] == event]

    def counts(self, event):
        return Counter(note["name"] for note in self.notes(event))

    def dead_letters(self):
        """The first argument of each."""
        return [json.loads(record.value)[0][0] for record in self.kafka.records(f"dlq.{self.group}")]

    def summary(self):
        with client_of(self.kafka) as client:
            return JobListing(client, self.group, Selection()).summary()

    def jobs(self):
        """The state of each unfinished or dead task, by its id."""
        with client_of(self.kafka) as client:
            return {row.record.key.decode(): row.facts.state for row in JobListing(client, self.group, Selection()).page(10_000).rows}

    def begun(self):
        """Whether each task that a worker holds has begun, by its id."""
        with client_of(self.kafka) as client:
            rows = JobListing(client, self.group, Selection(), ("running",)).page(10_000).rows
            return {row.record.key.decode(): row.facts.has_begun for row in rows}

    def open_letters(self):
        """The exception of each, by the id of its task."""
        with client_of(self.kafka) as client:
            rows = JobListing(client, self.group, Selection(), ("dead",)).page(10_000).rows
            return {row.record.key.decode(): row.facts.exception for row in rows}

    def act(self, action, task_id=None):
        with client_of(self.kafka) as client:
            return JobListing(client, self.group, Selection(key=task_id and task_id.encode())).plan(action).apply(client)

    def wait_until_done(self):
        self.wait(lambda: self.kafka.lag(self.group) == 0)
