"""Keeps the locks of the running tasks without `acks_late`, from where Celery would acknowledge them to their end (docs/adr/0158)."""

from __future__ import annotations

from collections.abc import Callable

from chronik._celery.false_letters import FalseLetters
from chronik._celery.settings import Settings
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._kafka.sharing import Verdict


class StartedTasks:
    """Owns the started tasks of one consumer. Any thread may add and end a task."""

    def __init__(self, consumer: ShareConsumer, settings: Settings) -> None:
        self._consumer = consumer
        self._running: dict[Job, Callable[[], None]] = {}
        """Each task with the function that ends it if the channel closes first."""
        self._false_letters = FalseLetters(consumer, settings)

    def add(self, job: Job, end_at_close: Callable[[], None]) -> None:
        self._running[job] = end_at_close
        self._consumer.start(job)

    def end(self, job: Job, is_dead: bool) -> None:
        """Finish a task, or make it a dead letter. `job.reason` has its failure, if any."""
        if self._running.pop(job, None) is not None:
            self._consumer.settle(job, Verdict.REJECT if is_dead else Verdict.ACCEPT)

    def notice_refusal(self, job: Job) -> None:
        """Take note that the leader has refused the accept of a task. It may have given the task up."""
        if job.is_start_sent and not job.is_cancelled:
            self._false_letters.add(job)

    def end_all(self) -> None:
        for end in list(self._running.values()):
            end()

    def close(self) -> None:
        """Finish the work for the tasks that have ended. The consumer must be closed."""
        while (job := self._consumer.take_lost()) is not None:
            if job.is_started:
                self.notice_refusal(job)
        self._false_letters.close()
        for job in self._consumer.with_pending_verdicts():
            if job.is_start_sent and job.verdict == Verdict.ACCEPT:
                self._false_letters.warn(job, "the worker stops, and cannot reach the broker")
