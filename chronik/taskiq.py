"""A broker for Taskiq, on a `chronik.Topic` (docs/guides/python.md#taskiq). It needs the extra chronik[taskiq]."""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import traceback
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

from chronik import _extras

_extras.require("taskiq", "chronik.taskiq")

import taskiq
from taskiq import AckableMessage, AsyncBroker, BrokerMessage, TaskiqMessage, TaskiqMiddleware, TaskiqResult
from taskiq.exceptions import NoResultError

from chronik._jobs.client.labels import retry_headers
from chronik._jobs.client.task_reasons import from_own_code, task_reason
from chronik._jobs.queries import FAILURES_HEADER
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._topics.errors import Reject, Retry
from chronik._topics.handlers import declared
from chronik._topics.record import Record
from chronik._topics.running import Running, working
from chronik._topics.topic import Topic
from chronik._topics.worker import Worker

__all__ = ["ChronikBroker"]

log = logging.getLogger("chronik")
_delivery: ContextVar[tuple[ShareConsumer, Job]] = ContextVar("delivery")
_announce: ContextVar[Callable[[], Awaitable[None]] | None] = ContextVar("announce", default=None)
_running: ContextVar[_Task | None] = ContextVar("running", default=None)


class ChronikBroker(AsyncBroker):
    """Taskiq's tasks in a topic. A task that a worker has not finished goes to another. The label `delay` holds a task back for so many seconds.

    Args:
        url: as for `chronik.Topic`.
        queue: the name of the topic, and of the workers' group.
        concurrency: how many tasks one worker process holds at once. Keep it near Taskiq's `--max-async-tasks`.
    """

    def __init__(self, url: str | None = None, *, queue: str = "taskiq", concurrency: int = 100) -> None:
        super().__init__()
        self._topic = Topic(queue, bytes, url=url)
        self._concurrency = concurrency
        self._arrived: asyncio.Queue[_Task] | None = None  # None while Taskiq does not listen
        self._starts = _Starts()
        self._starts.set_broker(self)
        self._workers: list[Worker] = []
        self._stack = AsyncExitStack()

    async def kick(self, message: BrokerMessage) -> None:
        """Store a task. It returns when a majority of the replicas has it on disk."""
        delay = message.labels.get("delay")
        task = _running.get()
        repeated = task if task is not None and task.id == message.task_id else None
        headers = None
        if repeated is not None and repeated.error is not None:
            headers = retry_headers(task_reason(repeated.name, repeated.error), repeated.failures + 1)
        await self._topic.asend(message.message, delay=None if delay is None else float(delay), headers=headers)
        if repeated is not None:
            repeated.is_replaced = True

    async def listen(self) -> AsyncGenerator[AckableMessage]:
        """Yield the tasks for this worker. Their locks last until `shutdown`, because Taskiq finishes tasks after it has stopped listening."""
        await self._release()
        if self._starts not in self.middlewares:
            self.middlewares[:] = [self._starts, _Errors(), *self.middlewares, _Errors()]
        arrived = self._arrived = asyncio.Queue()
        self._topic.handler(group=self._topic.name, concurrency=self._concurrency)(self._hold)
        worker = _Worker(declared.pop(), hooks=())  # `chronik run` must not find it
        self._workers = [worker]
        await self._stack.enter_async_context(working(self._workers))
        watch = asyncio.create_task(Running(self._workers).wait())
        arrival = asyncio.create_task(arrived.get())
        try:
            while True:
                await asyncio.wait((arrival, watch), return_when=asyncio.FIRST_COMPLETED)
                if watch.done():
                    watch.result()
                task = arrival.result()
                arrival = asyncio.create_task(arrived.get())
                self._starts.expect(task)
                yield task.message()
        finally:
            watch.cancel()
            worker.stop_taking()
            if self._arrived is arrived:
                self._arrived = None
            _give_back(arrival, arrived)

    async def shutdown(self) -> None:
        """Give back the tasks that are not finished."""
        await self._release()
        await super().shutdown()

    async def _release(self) -> None:
        await asyncio.sleep(0)  # a task that was just acknowledged ends first
        for worker in self._workers:
            worker.cancel()
        self._workers = []
        await self._stack.aclose()

    async def _hold(self, data: bytes, record: Record[bytes]) -> None:
        """Returns when Taskiq acknowledges the task. It would also do that for one that it cannot read or does not know, and so lose it."""
        if self._arrived is None:
            raise Retry(after=0)
        try:
            message = self.formatter.loads(data)
            message.parse_labels()
        except Exception as error:
            raise Reject("Taskiq cannot read the message") from error
        if self.find_task(message.task_name) is None:
            raise LookupError(f"this worker has no task {message.task_name!r}; import its module")
        failures = record.headers.get(FAILURES_HEADER, "")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        consumer, job = _delivery.get()
        task = _Task(message.task_id, message.task_name, data, int(failures) if failures.isdecimal() else 0, consumer, job, _announce.get(), done)
        self._arrived.put_nowait(task)
        try:
            await done
        finally:
            self._starts.forget(task)


@dataclass(eq=False)
class _Task:
    """A task that this worker holds. `failures`: those of its earlier records. `announce`: makes a crash count as its attempt.

    `error`: what its function has raised. `is_replaced`: it has been sent again, as a new record.
    """

    id: str
    name: str
    data: bytes
    failures: int
    consumer: ShareConsumer
    job: Job
    announce: Callable[[], Awaitable[None]] | None
    done: asyncio.Future[None]
    error: BaseException | None = None
    is_replaced: bool = False
    unreported: TaskiqResult[Any] | None = None
    """The result with its `error`, until the broker has heard of it."""

    def message(self) -> AckableMessage:
        """A task that acknowledges itself may do so after its end, for as long as it keeps its context."""
        acknowledge = partial(self.end, None)
        weakref.finalize(acknowledge, self._fail_dropped).atexit = False
        return AckableMessage(data=self.data, ack=acknowledge)

    def end(self, error: BaseException | None) -> None:
        if self.done.done():
            return
        if error is None or self.is_replaced:
            self._report_failure()
            self.done.set_result(None)
        else:
            self.unreported = None  # it gets another attempt
            self.done.set_exception(error if isinstance(error, Exception) else RuntimeError(f"the task has raised {error!r}"))

    def notice_end(self, work: asyncio.Task[Any]) -> None:
        """Taskiq acknowledges nothing after a middleware has failed."""
        if self.done.done():
            self._report_failure()  # it was acknowledged before it failed
            return
        error = asyncio.CancelledError() if work.cancelled() else work.exception() or self.error
        if error is not None:
            self.end(error)

    def _report_failure(self) -> None:
        """A middleware that retries the task in another way replaces its error by `NoResultError`."""
        result = self.unreported
        self.unreported = None
        if result is None or self.error is None or self.is_replaced or isinstance(result.error, NoResultError):
            return
        trace = from_own_code("".join(traceback.format_exception(self.error)), (taskiq, concurrent.futures))
        self.consumer.fail(self.job, task_reason(self.name, self.error, trace))

    def _fail_dropped(self) -> None:
        if not self.done.done():
            with suppress(RuntimeError):  # the loop is closed
                self.done.get_loop().call_soon_threadsafe(self.end, RuntimeError("Taskiq has dropped the task without an acknowledgement"))


def _give_back(arrival: asyncio.Task[_Task], arrived: asyncio.Queue[_Task]) -> None:
    """Other workers should not have to wait for these until the running tasks have ended."""
    if arrival.done() and not arrival.cancelled():
        arrived.put_nowait(arrival.result())
    arrival.cancel()
    while not arrived.empty():
        arrived.get_nowait().end(Retry(after=0))


class _Worker(Worker):
    """Leaves it to `_Starts` to announce a call, because a task may first wait for a place in Taskiq."""

    repeats_failed_jobs = False

    async def wants(self, job: Job) -> bool:
        assert self.consumer is not None
        _delivery.set((self.consumer, job))
        return await super().wants(job)

    async def begin(self, consumer: ShareConsumer, job: Job) -> None:
        _announce.set(partial(super().begin, consumer, job))


class _Starts(TaskiqMiddleware):
    """The first middleware. It finds the task that Taskiq begins, and watches for its end. Those with the same id begin in their order."""

    def __init__(self) -> None:
        super().__init__()
        self._expected: dict[str, list[_Task]] = {}

    def expect(self, task: _Task) -> None:
        if not task.done.done():
            self._expected.setdefault(task.id, []).append(task)

    def forget(self, task: _Task) -> None:
        others = [one for one in self._expected.pop(task.id, ()) if one is not task]
        if others:
            self._expected[task.id] = others

    async def pre_execute(self, message: TaskiqMessage) -> TaskiqMessage:
        work = asyncio.current_task()
        if work is None or message.task_id not in self._expected:
            return message
        task = self._expected[message.task_id][0]
        self.forget(task)
        _running.set(task)
        work.add_done_callback(task.notice_end)
        if task.announce is not None:
            await task.announce()
        if task.job.is_lost:
            await self._drop(task, message)
            raise asyncio.CancelledError  # Taskiq has no other way to skip a task
        return message

    async def _drop(self, task: _Task, message: TaskiqMessage) -> None:
        """Only a cancelled task gets a result here. Any other lost task is with another worker."""
        task.end(None)
        log.info("%s[%s] does not begin, because it is cancelled or its lock was lost", task.name, task.id)
        if task.job.is_cancelled:
            error = RuntimeError("an operator has cancelled the task")
            result: TaskiqResult[Any] = TaskiqResult(is_err=True, return_value=None, execution_time=0, labels=message.labels, error=error)
            await self.broker.result_backend.set_result(task.id, result)


class _Errors(TaskiqMiddleware):
    """Notes the exception of a task before another middleware sends a retry. It stands at both ends, so the order of the calls does not matter."""

    def on_error(self, message: TaskiqMessage, result: TaskiqResult[Any], exception: BaseException) -> None:
        task = _running.get()
        if task is not None:
            task.error = exception
            task.unreported = result
