"""Runs handlers in a test until their topics have no due value left."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine, Sequence
from functools import partial
from math import ceil
from typing import Any

from chronik._clock import monotonic, wall_time
from chronik._jobs.client.requests import Targets, send_action
from chronik._jobs.client.unfinished import JobList, ListedJob, Selection
from chronik._jobs.queries import JobAction
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._topics.errors import translated
from chronik._topics.failures import Decision, Outcome
from chronik._topics.handlers import Handler, handlers_of
from chronik._topics.hooks import inside_lifespans
from chronik._topics.outbox import attempts
from chronik._topics.record import due_time
from chronik._topics.running import working
from chronik._topics.schedules.declaring import rules
from chronik._topics.schedules.workers import ScheduleWorker
from chronik._topics.setup_clients import SetupClients
from chronik._topics.worker import Worker, WorkerState, on_own_thread

POLL_S = 0.02
ATTEMPTS_IN_RUN = 50
"""Of a value whose handler tries for ever."""
__tracebackhide__ = True  # as in `cluster`


class _Delays:
    """Ends the waits of one handler's values. Those that are sent during the run stay, or a handler that schedules itself would never end."""

    def __init__(self, handler: Handler, due_within_s: float) -> None:
        self._handler = handler
        self._due_within_s = due_within_s
        self._ends: dict[TopicPartition, int] = {}

    def note_ends(self, client: Client) -> None:
        if self._due_within_s:
            topic = self._handler.topic
            self._ends = list_offsets(client, {(topic, one.partition_index): LATEST for one in client.topic(topic).partitions})

    def skip(self, client: Client) -> None:
        """Acts once. The group must have begun to read."""
        if not self._ends:
            return
        topic = self._handler.topic
        until_ms = ceil(1000 * (wall_time() + self._due_within_s))
        topic_id = client.topic(topic).topic_id
        targets = {number: Targets(topic, topic_id, number, []) for _, number in self._ends}
        for job in _jobs(client, self._handler):
            _, number, offset = job.place
            if 0 < job.span.due_ms <= until_ms and offset < self._ends.get((topic, number), 0):
                targets[number].offsets.append(range(offset, offset + 1))
        send_action(client, self._handler.group.name, JobAction.RUN_NOW, targets.values())
        self._ends = {}

    def holds(self, job: ListedJob) -> bool:
        """Whether the value is for a later run. One that skips no delay waits for a backoff that an earlier worker has left."""
        now_ms = ceil(1000 * wall_time())
        sent_for = due_time(job.record.headers)
        is_delayed = sent_for is not None and sent_for.timestamp() > wall_time()
        return job.span.due_ms > now_ms and (is_delayed or self._due_within_s > 0)


class _TestWorker(Worker):
    """Notes each failure, and skips the backoff and the rate.

    `postponed`: the jobs that have raised Retry, or would fail for ever. It keeps them until it stops, so the next run gets them again.
    """

    rollout_s = 0.0

    def __init__(self, handler: Handler, failures: list[Decision], due_within_s: float) -> None:
        without_rate = handler.group.limits._replace(rate=None, burst=None)
        super().__init__(handler, plan=handler.group._replace(limits=without_rate))
        self.delays = _Delays(handler, due_within_s)
        self.postponed: dict[Job, Decision] = {}
        self._failures = failures

    async def prepare(self, clients: SetupClients) -> None:
        await super().prepare(clients)
        await on_own_thread(self._note_ends)

    def _note_ends(self) -> None:
        with translated(), self.link.client() as client:
            self.delays.note_ends(client)

    async def stop(self) -> None:
        for job, decision in self.postponed.items():
            assert self.consumer is not None
            super().settle(self.consumer, job, decision._replace(wait_s=0))
        await super().stop()

    def settle(self, consumer: ShareConsumer, job: Job, decision: Decision) -> None:
        self._failures.append(decision)
        is_last_in_run = self.handler.group.attempts is None and job.delivery % ATTEMPTS_IN_RUN == 0
        is_for_later = decision.outcome == Outcome.POSTPONED or (decision.outcome == Outcome.FAILED and is_last_in_run)
        if is_for_later and self.state is WorkerState.TAKING:
            self.postponed[job] = decision
            consumer.set_aside(job, counts=False)
        else:
            super().settle(consumer, job, decision._replace(wait_s=0))


class _TestScheduleWorker(_TestWorker, ScheduleWorker):
    """Handles the runs that `Cluster.tick` has added. The clock adds none."""


def run_on_own_loop(run: Coroutine[Any, Any, list[BaseException]]) -> list[BaseException]:
    """Its timers also fire while the test freezes time."""
    with asyncio.Runner() as runner:
        runner.get_loop().time = monotonic  # type: ignore[method-assign]
        return runner.run(run)


async def run_handlers(functions: Sequence[object], check: bool, timeout_s: float, due_within_s: float) -> list[BaseException]:
    """See `Cluster.run`."""
    if not functions and "chronik._django.backend" in sys.modules:
        from chronik._django import queues

        queues.declare(queues.configured_queues())
    failures: list[Decision] = []
    workers = [(_TestScheduleWorker if one in rules else _TestWorker)(one, failures, due_within_s) for one in handlers_of(functions)]
    with attempts.in_test():
        async with inside_lifespans(), working(workers):
            left = await _wait_until_idle(workers, timeout_s)
            if left:
                for worker in workers:
                    worker.cancel()
    if left:
        raise AssertionError(f"after {timeout_s:g} s, {left}") from (failures[-1].error if failures else None)
    dead = [one.error for one in failures if one.outcome == Outcome.DEAD]
    if check and dead:
        dead[0].add_note(f"Dead letters in this run: {len(dead)}. With check=False, kafka.run returns the exceptions instead.")
        raise dead[0]
    failing = [one.error for worker in workers for one in worker.postponed.values() if one.outcome == Outcome.FAILED]
    if check and failing:
        failing[0].add_note("The value keeps failing, and stays for the next run. With check=False, kafka.run returns the exceptions instead.")
        raise failing[0]
    return [one.error for one in failures]


async def _wait_until_idle(workers: Sequence[_TestWorker], timeout_s: float) -> str:
    """Returns what is left after the timeout, or "". One handler can send to another, so none may have worked during the last look."""
    end_s = monotonic() + timeout_s
    while True:
        finished = sum(worker.finished for worker in workers)
        reasons = [await on_own_thread(partial(_unfinished, worker)) for worker in workers]
        has_worked = any(worker.busy for worker in workers) or sum(worker.finished for worker in workers) != finished
        left = "; ".join(filter(None, reasons)) or ("the handlers still work" if has_worked else "")
        if not left or monotonic() >= end_s:
            return left
        await asyncio.sleep(POLL_S)


def _unfinished(worker: _TestWorker) -> str:
    """Says what the worker's group has yet to do, apart from the values that are for later."""
    with translated(), worker.link.client() as client:
        try:
            return _look(worker, client)
        except ClientError as error:
            if not is_retriable(error):
                raise
            return str(error)


def _look(worker: _TestWorker, client: Client) -> str:
    handler = worker.handler
    positions = share_groups.positions(client, handler.group.name)
    lags = [position.lag for (topic, _), position in positions.items() if topic == handler.topic and position.lag is not None]
    if len(lags) < len(client.topic(handler.topic).partitions):
        trouble = worker.errors.lasting(monotonic())
        return f"{handler.name} has not begun to read {handler.topic}" + ("" if trouble is None else f": {trouble}")
    worker.delays.skip(client)
    left = sum(lags)
    if left and not worker.busy:
        left -= _count_for_later(worker, _jobs(client, handler))
    return f"{handler.name} has values of {handler.topic} left: {left}" if left else ""


def _jobs(client: Client, handler: Handler) -> list[ListedJob]:
    return JobList(client, handler.group.name, Selection(topic=handler.topic)).page(sys.maxsize).jobs


def _count_for_later(worker: _TestWorker, jobs: Sequence[ListedJob]) -> int:
    """Those that are delayed or postponed, or wait behind such a one with their key."""
    places = {(job.source.number, job.record.offset) for job in list(worker.postponed)}
    places |= {job.place[1:] for job in jobs if worker.delays.holds(job)}
    return sum(job.place[1:] in places or (job.place.partition, job.blocked_by) in places for job in jobs)
