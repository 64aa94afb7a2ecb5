"""Discards the dead letters of tasks that have ended after the leader had taken their worker for lost (docs/adr/0158).

A leader cannot tell a dead worker from one that is cut off or frozen. Only the worker can show that, when it is back.
"""

from __future__ import annotations

import shlex
import threading
import time

from chronik._celery import log
from chronik._celery.settings import Settings
from chronik._jobs.client.letters import LetterList, discard
from chronik._jobs.client.requests import ask
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.queries import JobQuery, JobState
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.client.sharing.consumer import CLOSE_S, ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._kafka.sharing import WORKER_LOST

AGAIN_S = 1.0


class FalseLetters:
    """Looks for the letters of ended tasks on a thread, which runs only while there are some to look for."""

    def __init__(self, consumer: ShareConsumer, settings: Settings) -> None:
        self._consumer = consumer
        self._settings = settings
        self._lock = threading.RLock()
        self._jobs: list[Job] = []
        self._thread: threading.Thread | None = None

    def add(self, job: Job) -> None:
        with self._lock:
            self._jobs.append(job)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="chronik-letters", daemon=True)
                self._thread.start()

    def close(self) -> None:
        """Wait up to `CLOSE_S` for the search."""
        thread = self._thread
        if thread is not None:
            thread.join(CLOSE_S)
        for job in list(self._jobs):
            self.warn(job, "the worker stops, and has not finished its search")

    def warn(self, job: Job, cause: object) -> None:
        place = f"{job.source.topic}:{job.source.number}:{job.record.offset}"
        command = shlex.join(("chronik", "jobs", self._settings.names.group, "discard", place))
        log.warning("The task at %s has ended, but may get a dead letter with %s: %s. To remove that: %s", place, WORKER_LOST, cause, command)

    def _run(self) -> None:
        while jobs := self._take_turn():
            try:
                with self._settings.cluster.client() as client:
                    for job in jobs:
                        self._look_for(client, job)
            except (ClientError, OSError) as error:
                log.debug("The search for the letters of ended tasks has failed: %s. Trying again", error)
            if self._jobs:
                time.sleep(AGAIN_S)

    def _take_turn(self) -> list[Job]:
        with self._lock:
            if not self._jobs:
                self._thread = None
            return list(self._jobs)

    def _look_for(self, client: Client, job: Job) -> None:
        try:
            if self._is_dying(client, job):
                return
            self._discard_letter(client, job)
        except ClientError as error:
            if is_retriable(error):
                raise
            self.warn(job, error)
        with self._lock:
            self._jobs.remove(job)

    def _is_dying(self, client: Client, job: Job) -> bool:
        offset = job.record.offset
        query = JobQuery(job.source.topic, job.source.number, offset, offset + 1, frozenset({JobState.DYING}))
        return bool(ask(client, self._settings.names.group, query).spans)

    def _discard_letter(self, client: Client, job: Job) -> None:
        """A task that has failed reports that late, so it is counted or kept like any other."""
        group = self._settings.names.group
        source = job.source
        selection = Selection(topic=source.topic, partition=source.number, offset=job.record.offset, key=job.record.key, exception=WORKER_LOST)
        letters = LetterList(client, group, selection)
        targets = letters.targets()
        if letters.hidden_topics:
            self.warn(job, f"this worker lacks the right READ on the topic {letters.topic}")
        elif targets and discard(client, group, targets):
            log.info("The task at %s:%d:%d has ended, so its dead letter is discarded", source.topic, source.number, job.record.offset)
            if job.reason:
                self._consumer.fail(job, job.reason)
