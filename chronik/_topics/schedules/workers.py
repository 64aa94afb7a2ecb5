"""The workers of schedules. A run is an ordinary job, but not each record of the topic is a run."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import datetime

from chronik._jobs.client.attempts import attempts_mark
from chronik._jobs.client.labels import member_name
from chronik._jobs.dead_letters import RESENT_FOR
from chronik._jobs.schedules import state_of
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._topics.errors import Reject, Retry
from chronik._topics.handlers import Handler
from chronik._topics.places import Places
from chronik._topics.rollouts import rule_mark
from chronik._topics.schedules.declaring import rules
from chronik._topics.schedules.schedule import SOON_S, Schedule
from chronik._topics.schedules.services import service_mark
from chronik._topics.schedules.store import PREFIX, Look, create_topic, first_looks, skip_runs_of_deleted_group
from chronik._topics.schedules.ticker import tickers
from chronik._topics.setup_clients import SetupClients
from chronik._topics.threads import Threads
from chronik._topics.worker import REQUEST_S, Worker, WorkerState, on_own_thread


def worker_for(handler: Handler) -> Worker:
    return TickingWorker(handler) if handler in rules else Worker(handler)


class ScheduleWorker(Worker):
    """Handles the runs of a schedule, but adds none. The test fixture uses it so."""

    create_topic = staticmethod(create_topic)

    def description(self) -> str:
        handler = self.handler
        schedule = f"{handler.topic.removeprefix(PREFIX)} at {self.link.name}"
        return f"{handler.name} runs the schedule {schedule}: {rules[handler].text}, attempts {handler.group.attempts or 'unlimited'}"

    def decode(self, job: Job) -> datetime:
        due: datetime = super().decode(job)
        return due.astimezone(rules[self.handler].zone)

    async def wants(self, job: Job) -> bool:
        is_resent = RESENT_FOR in dict(job.record.headers)
        return await (super().wants(job) if is_resent else self.is_run(job))

    async def is_run(self, job: Job) -> bool:
        state = state_of(job.record)
        if state is None:
            raise Reject("no schedule has written this record; start a run with `chronik schedules run`")
        return state.is_run and state.offset == job.record.offset


class TickingWorker(ScheduleWorker):
    """Also adds the runs when they are due."""

    def __init__(self, handler: Handler) -> None:
        super().__init__(handler)
        rule = rules[handler]
        self.member = member_name(handler.name[:70] + attempts_mark(handler.group.attempts) + rule_mark(rule.text) + service_mark(handler.function))
        self._schedule = Schedule(handler.topic, rule, self.member, handler.timeout_s, handler.backoff_s_max)
        self.parts.append(self._schedule)
        self._first_look: Look | None = None

    @property
    def is_working(self) -> bool:
        return super().is_working and self._schedule.look is not None

    async def set_up(self, clients: SetupClients) -> None:
        """The schedule gets its look only after a set-up that has succeeded, because it then takes the group to be in order."""
        looked = clients.together(self.link, self._look_together, self)
        await super().set_up(clients)
        await looked
        if self._first_look is not None:
            self._schedule.begin_with(self._first_look)

    @staticmethod
    def _look_together(client: Client, workers: Sequence[TickingWorker]) -> None:
        looks = first_looks(client, [worker.handler.topic for worker in workers])
        for worker in workers:
            worker._first_look = looks.get(worker.handler.topic)

    def start(self, places: Places, threads: Threads) -> None:
        super().start(places, threads)
        tickers.get().start(self._schedule, self.link.cluster, self.link.client(REQUEST_S))

    def _ensure_group(self, client: Client) -> None:
        super()._ensure_group(client)
        skip_runs_of_deleted_group(client, self.handler.topic)

    def stop_taking(self) -> None:
        tickers.get().stop(self._schedule)
        super().stop_taking()

    async def stop(self) -> None:
        await super().stop()
        if self._schedule.has_unstored_success:
            await on_own_thread(self._store_last_success)

    def _store_last_success(self) -> None:
        with self.link.client(REQUEST_S) as client:
            self._schedule.store_last_success(client)

    def accept(self, consumer: ShareConsumer, job: Job) -> None:
        super().accept(consumer, job)
        self._schedule.note_success()
        tickers.get().wake()

    async def is_run(self, job: Job) -> bool:
        """A group that was reset gets the old runs again. All but the newest are known to be finished."""
        if not await super().is_run(job):
            return False
        while self._schedule.look is None:
            if self.state >= WorkerState.DRAINING:
                raise Retry(after=0)
            await asyncio.sleep(SOON_S)
        look = self._schedule.look
        newest = look.state.run if look.state is not None and look.topic_id == job.source.topic_id else None
        return newest is None or job.record.offset >= newest.offset
