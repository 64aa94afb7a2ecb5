"""Runs one handler: takes jobs from a share consumer, calls the function, and turns the result into a verdict.

It lives on an event loop. The consumer's own thread renews the locks, so they last while the loop is blocked.
The states of its calls are in `calls.py`.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Sequence
from concurrent import futures
from contextlib import nullcontext, suppress
from contextvars import copy_context
from enum import IntEnum, auto
from functools import partial
from math import inf
from typing import Any, Protocol, TypeVar

from chronik._clock import monotonic, wall_time
from chronik._formats.tasks import TASK_HEADER
from chronik._jobs.client.attempts import attempts_mark
from chronik._jobs.client.labels import member_name, reason_of
from chronik._jobs.client.provisioning import Provisioner, ensure_topic
from chronik._jobs.client.task_reasons import task_name
from chronik._jobs.dead_letters import is_for_another_group
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._kafka.sharing import NO_TIMEOUT, Ending, Verdict
from chronik._topics import tracing
from chronik._topics.calling import BUSY, PULSE, Caller
from chronik._topics.calls import TIMED_OUT_STATES, Call, CallEvent, Calls
from chronik._topics.errors import InvalidValueError, Reject, Retry, TopicError, explained
from chronik._topics.failures import Decision, Outcome, decide, own_sentry_scope, place_of, report
from chronik._topics.handlers import Handler, TaskRunner
from chronik._topics.hooks import Hook, call_hooks
from chronik._topics.light_tasks import LightTask
from chronik._topics.limits import LimitsWatch
from chronik._topics.link import link_to
from chronik._topics.places import Places
from chronik._topics.provisioning import GroupPlan, Needs, create_topic, ensure_group, prepare_together
from chronik._topics.record import received
from chronik._topics.rollouts import limits_mark
from chronik._topics.setup_clients import SetupClients
from chronik._topics.suspects import CRASHES, SUSPECTS_TURN, alone
from chronik._topics.threads import Threads
from chronik._topics.timeouts import CLEAN_UP_S, Timeouts
from chronik._topics.values import UnknownKindError

log = logging.getLogger("chronik")
Result = TypeVar("Result")

REQUEST_S = 3.0
"""Of the requests that find leaders. A silent broker should not delay them for long."""
AHEAD_S = 0.1
"""It fetches as many jobs ahead as it has finished in this time. So slow handlers keep no job from other processes."""
AHEAD_MAX = 1000
ORDERED_JOBS_MAX = 200
"""With an order, it fetches ahead only up to so many jobs in all. The more keys are in use, the more records the leader must hold back one by one."""
FREE_DELIVERIES = 2
"""Where the leader counts deliveries, a job runs in these whatever its attempts. The first also counts if it was only fetched ahead."""
ROLLOUT_S = 900.0
"""A value of an unknown kind waits for newer code up to this age, and only then uses up attempts."""
ROLLOUT_PAUSE_S = 5.0
SUSPECT_PAUSE_S = 1.0


async def on_own_thread(function: Callable[[], Result]) -> Result:
    """In place of `asyncio.to_thread`, whose threads may all hang in the work of calls that have timed out."""
    thread = futures.ThreadPoolExecutor(1, "chronik-worker")
    try:
        return await asyncio.wrap_future(thread.submit(function))
    finally:
        thread.shutdown(wait=False)


def _name_task(consumer: ShareConsumer, job: Job, has_failed: bool) -> None:
    name = dict(job.record.headers).get(TASK_HEADER)
    if name:
        consumer.name_task(job, task_name(name.decode(errors="replace")), has_failed)


def _is_free_delivery(job: Job) -> bool:
    """A job that was postponed while it repeated its last attempt is beyond its limit, too, although it has not failed."""
    has_not_failed = job.ending in (Ending.POSTPONED, Ending.INTERRUPTED)
    return has_not_failed or (job.ending == Ending.UNKNOWN and job.delivery <= FREE_DELIVERIES)


class Part(Protocol):
    """A part of a worker has a thread that talks to the cluster. It tries again after `errors`, and has ended after `crash`."""

    errors: Backoff
    crash: Exception | None


class WorkerState(IntEnum):
    """The states of a worker. It only moves down this list."""

    TAKING = auto()
    """It begins jobs, once it is started."""
    DRAINING = auto()
    """It begins no job, and lets its calls finish."""
    CANCELLING = auto()
    """It has cancelled its calls, and gives their jobs back without waiting for their threads."""


class Worker:
    """A worker is the member of a share group that works for one handler.

    Schedules, Taskiq and the test fixture have subclasses. They may replace any name without an underscore, above all the steps of a job:
    `wants`, `begin`, `decode`, `accept` and `settle`.
    """

    rollout_s = ROLLOUT_S
    repeats_failed_jobs = True
    """The attempts of its handler are those of a job, so lists of jobs can show their limit."""
    create_topic = staticmethod(create_topic)

    def __init__(self, handler: Handler, hooks: Sequence[Hook] = call_hooks, plan: GroupPlan | None = None) -> None:
        self.handler = handler
        self._runs_tasks = isinstance(handler.function, TaskRunner)
        self.plan = plan or handler.group
        """It sets its group up with this."""
        attempts = handler.group.attempts if self.repeats_failed_jobs else None
        self.member = member_name(handler.name[:85] + attempts_mark(attempts) + limits_mark(self.plan.limits.values()))
        """This name in the group shows the other members its limits."""
        self.link = link_to(handler.destination)
        self.state = WorkerState.TAKING
        self.consumer: ShareConsumer | None = None
        self.errors = Backoff()
        """From the start on, those of the consumer."""
        self.crash: Exception | None = None
        """Why the consumer's thread has ended."""
        self.parts: list[Part] = [self]
        """It is healthy if all of these are."""
        self.finished = 0
        """The attempts that have ended."""
        self.outcomes = dict.fromkeys(Outcome, 0)
        self.call_seconds = 0.0
        self._calls = Calls()
        self._context = copy_context()
        self._delivery_limit = 0
        """That of the group; 0 until the cluster has answered."""
        self._threads_end_in_s = 0.0
        """While it is cancelling, the jobs that it gives back are due after this time."""
        self._loop = asyncio.get_running_loop()
        self._caller = Caller(handler, hooks, self._is_ending)
        self.finished_ids = self._caller.finished_ids
        self.timeouts = Timeouts(handler, self._caller, self._calls)
        self._owner: asyncio.Task[Any] | None = None
        self._registry_backoff = Backoff()
        self._registry_turn = asyncio.Lock()
        self._is_called = False
        self._finished_before = 0
        self._ahead = 0
        """It may hold so many jobs beyond its places."""
        self._process_places = Places()
        self._timer: asyncio.TimerHandle | None = None
        self._hand_out_timer: asyncio.TimerHandle | None = None
        self._last_call_ended: asyncio.Future[None] | None = None
        """A stop waits for it."""

    @property
    def busy(self) -> int:
        return len(self._calls.tasks)

    @property
    def stuck_count(self) -> int:
        return len(self._calls.stuck())

    @property
    def is_working(self) -> bool:
        return self._delivery_limit > 0 and self.state is WorkerState.TAKING

    @property
    def has_live_threads(self) -> bool:
        """Whether a plain function still runs, and is not stuck."""
        return any(not self.timeouts.is_stuck(call, monotonic()) for call in self._calls.on_threads())

    @property
    def _places(self) -> int:
        """Stuck calls leave their places to others, but each place only once."""
        return self.handler.concurrency + min(self.stuck_count, self.handler.concurrency)

    def _is_ending(self) -> bool:
        """Whether a cancellation is meant for the worker. The end of `asyncio.run` cancels the calls together with the task that would stop it."""
        return self.state >= WorkerState.DRAINING or (self._owner is not None and self._owner.cancelling() > 0)

    def show_signs_in(self, memory: memoryview) -> None:
        """Show its calls in memory that another process can read while this one is frozen."""
        self._caller.signs = memory

    def oldest_call_s(self, now_s: float) -> float:
        return max([0.0, *(now_s - call.began_s for call in list(self._calls.tasks))])

    def description(self) -> str:
        handler = self.handler
        order = ", in the order of each key" if handler.group.is_ordered else ""
        declared = "".join(f", {name} {value}" for name, value in handler.group.limits._asdict().items() if value)
        limits = f"concurrency {handler.concurrency}, attempts {handler.group.attempts or 'unlimited'}{order}{declared}"
        return f"{handler.name} handles topic {handler.topic} in group {handler.group.name} at {self.link.name}: {limits}"

    async def prepare(self, clients: SetupClients) -> None:
        """Raises TopicError if the cluster refuses the handler. One that is away is waited for after `start`."""
        self.handler.values.check_type()
        await clients.together(self.link, prepare_together, Needs(self.handler.topic, self.plan.name, self.create_topic))
        try:
            await self.set_up(clients)
        except (ClientError, OSError) as error:
            if not is_retriable(error):
                raise TopicError(f"{self.handler.name} cannot start: {explained(error)}") from None
            log.warning("%s waits for the cluster: %s", self.handler.name, explained(error))

    async def set_up(self, clients: SetupClients) -> None:
        """Make its topic and its group usable. Raises ClientError or OSError."""
        await clients.run(self.link, self._prepare)

    def start(self, places: Places, threads: Threads) -> None:
        """It shares both arguments with the other workers of the process. Each call begins with a copy of the present context."""
        handler = self.handler
        places.takers.append(self)
        self._process_places = places
        self._caller.threads = threads
        self._context = copy_context()
        self._owner = asyncio.current_task()
        limits_watch = LimitsWatch(handler.group.name, handler.topic, self.plan.limits, self.member)
        provisioner = Provisioner(handler.group.name, self.create_topic, self._ensure_group, None, log, limits_watch)
        consumer = ShareConsumer(self.link.client(REQUEST_S), handler.group.name, provisioner, self._call_for_jobs, log, self.member)
        self.consumer = consumer
        self.errors = consumer.errors
        self._fit_prefetch(consumer)
        consumer.count_calls(handler.last_attempt, NO_TIMEOUT if handler.timeout_s is None else round(1000 * handler.timeout_s))
        consumer.let_accepts_wait()
        consumer.subscribe([handler.topic])

    def stop_taking(self) -> None:
        """Begin to drain, and give back the jobs that have not begun."""
        self.state = max(self.state, WorkerState.DRAINING)
        if self.consumer is not None:
            self.consumer.subscribe(())

    def cancel(self, threads_end_in_s: float = 0.0) -> None:
        """Give back the jobs that have begun. Their threads cannot be interrupted, so they are due again only after this time."""
        self.state = WorkerState.CANCELLING
        self._threads_end_in_s = threads_end_in_s
        for task in self._calls.tasks.values():
            task.cancel()

    async def stop(self) -> None:
        """Drain, wait for the calls unless they are stuck, and leave the group. If it is cancelled, so are the calls."""
        try:
            self.stop_taking()
            while self._calls.tasks.keys() - self._calls.stuck():
                await self._wait_for_calls(AHEAD_S)
        finally:
            if self.consumer is not None:
                await self._leave_group(self.consumer)

    async def _wait_for_calls(self, timeout_s: float) -> None:
        self._last_call_ended = self._loop.create_future()
        await asyncio.wait([self._last_call_ended], timeout=timeout_s)

    async def _leave_group(self, consumer: ShareConsumer) -> None:
        """A call that still runs keeps its lock, so a thread then waits for it and closes the consumer."""
        tasks = self._calls.tasks
        threads = [call.thread for call in self._calls.on_threads() if call.thread is not None]
        for task in tasks.values():
            task.cancel()
        if tasks:
            await self._wait_for_calls(CLEAN_UP_S)

        def close() -> None:
            while not all(work.is_done for work in threads) or (tasks and self._loop.is_running()):
                time.sleep(AHEAD_S)
            consumer.close()

        if threads or tasks:
            threading.Thread(target=close, name="chronik-closing", daemon=True).start()
        else:
            await on_own_thread(close)

    def _ensure_group(self, client: Client) -> None:
        self._delivery_limit = ensure_group(self.plan, self.handler.topic, client)

    def _prepare(self, client: Client) -> None:
        ensure_topic(client, self.handler.topic, self.create_topic)
        self._ensure_group(client)

    # Taking jobs

    def _call_for_jobs(self) -> None:
        """Called on any thread."""
        if not self._is_called:
            self._is_called = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._take_jobs)

    def _take_jobs(self) -> None:
        self._is_called = False
        failure = None if self.consumer is None else self.consumer.failure
        if failure is not None and self.state is WorkerState.TAKING:
            log.error("%s has stopped", self.handler.name, exc_info=failure)
            self.crash = failure
            self.state = WorkerState.DRAINING
        self._process_places.ask(self, monotonic())
        self._hand_out_places()

    def _hand_out_places(self) -> None:
        if self._hand_out_timer is not None:
            self._hand_out_timer.cancel()
        now_s = monotonic()
        again_s = self._process_places.hand_out(now_s)
        self._hand_out_timer = None if again_s == inf else self._loop.call_later(again_s - now_s, self._hand_out_places)

    @property
    def room(self) -> int:
        """The handler's own limit allows so many more calls."""
        can_take = self.state is WorkerState.TAKING and self.consumer is not None and self.consumer.failure is None
        return self._places - self.busy if can_take and not self.timeouts.is_django_stuck(monotonic()) else 0

    def begin_jobs(self, count: int) -> int:
        """Begin up to so many jobs, and return how many it had. `Places` calls it."""
        consumer = self.consumer
        assert consumer is not None
        begun = 0
        while begun < count:
            job = consumer.take()
            if job is None:
                break
            if self._timer is None:
                self._timer = self._loop.call_later(AHEAD_S, self._tick, consumer, monotonic(), context=self._context)
            self._start_task(consumer, Call(job))
            begun += 1
        self._fit_prefetch(consumer)
        return begun

    def _start_task(self, consumer: ShareConsumer, call: Call) -> None:
        signs = self._caller.signs
        signs[BUSY] = signs[PULSE] = 1
        work = self._work(consumer, call)
        if self._caller.has_coroutines:
            task = self._loop.create_task(work, context=self._context.copy())
            if not task.done():  # a loop can start tasks eagerly
                self._calls.tasks[call] = task
        else:
            LightTask(work, self._context.copy(), self._calls.tasks, call).step()

    def _tick(self, consumer: ShareConsumer, set_s: float) -> None:
        """Runs while there are calls. It fits the prefetch, and enforces the timeout without a timer for each call. `set_s`: of its own timer."""
        now_s = monotonic()
        for call in [call for call, task in self._calls.tasks.items() if task.done()]:  # cancelled before its first step
            self._give_back(consumer, call)
            self._free_place(call)
        recent = self.finished - self._finished_before
        self._finished_before = self.finished
        self._timer = self._loop.call_later(AHEAD_S, self._tick, consumer, now_s) if recent or self._calls.tasks else None
        self.timeouts.excuse(now_s - set_s - AHEAD_S, now_s)
        self.timeouts.enforce(consumer, now_s)
        self._ahead = min(recent, self._ahead_max)
        self._fit_prefetch(consumer)

    def _fit_prefetch(self, consumer: ShareConsumer) -> None:
        if self.state is WorkerState.TAKING:
            places = min(self._places, self._process_places.share_of(self))
            consumer.limit(places - self.stuck_count + self._ahead)

    @property
    def _ahead_max(self) -> int:
        """Jobs that were fetched ahead could begin together, faster than the rate, or when a newer value has come."""
        group = self.handler.group
        if group.limits.rate or group.limits.latest:
            return 0
        return max(ORDERED_JOBS_MAX - self.handler.concurrency, 0) if group.is_ordered else AHEAD_MAX

    @property
    def is_blocked(self) -> bool:
        """Its stuck calls have taken all its places for good, or with others all those of the process."""
        return self.stuck_count >= self._places or (self.stuck_count > 0 and self._process_places.are_all_stuck)

    # One job

    async def _work(self, consumer: ShareConsumer, call: Call) -> None:
        """Give the job its verdict. Keep the chain of coroutines below it short: all wait with a thread, and the garbage collector scans them."""
        job = call.job
        with own_sentry_scope():
            try:
                if not await self.wants(job):
                    consumer.settle(job, Verdict.GAP)
                elif job.delivery > self.handler.last_attempt and not _is_free_delivery(job):
                    raise Reject(CRASHES.last_words(place_of(self.handler, job)))
                elif job.needs_begin:
                    await self._call_repeated(consumer, call)
                else:
                    await self._call(consumer, call)
            except BaseException as error:
                if self._is_interruption(call, error):
                    if self._is_ending():
                        self.state = max(self.state, WorkerState.DRAINING)  # or it could take the job again, and wait for it
                    self._give_back(consumer, call)
                    raise
                self._fail(consumer, call, error)
            finally:
                self._forget(call)

    def _is_interruption(self, call: Call, error: BaseException) -> bool:
        """Whether a stop has ended the call, and not its own failure."""
        if isinstance(error, KeyboardInterrupt) or call.thread_runs:
            return True
        if not self._is_ending() or call.state in TIMED_OUT_STATES:
            return False
        return isinstance(error, GeneratorExit) or self._calls.tasks[call].cancelling() > 0

    def _forget(self, call: Call) -> None:
        self.finished += 1
        self.call_seconds += max(monotonic() - call.began_s, 0.0)
        self._free_place(call)

    def _free_place(self, call: Call) -> None:
        self._calls.tasks.pop(call, None)
        self._calls.advance(call, CallEvent.TASK_ENDED)
        if not self._calls.tasks:
            self._caller.signs[BUSY] = 0
        if self._last_call_ended is not None and not self._calls.tasks:
            self._last_call_ended.set_result(None)
            self._last_call_ended = None
        if not self._is_called:
            self._is_called = True
            self._loop.call_soon(self._take_jobs)

    async def _call_repeated(self, consumer: ShareConsumer, call: Call) -> None:
        """Call the function for a job whose earlier delivery may have crashed its process."""
        job = call.job
        if consumer.is_suspect(job) and not SUSPECTS_TURN.take(call, monotonic()):
            self.outcomes[Outcome.POSTPONED] += 1
            consumer.settle(job, Verdict.RELEASE, delay_ms=round(1000 * SUSPECT_PAUSE_S), counts=False)
            return
        if job.ending == Ending.CRASHED and not job.repeats_attempt:  # a parent reports the crash itself
            error = ChildProcessError("its process ended or fell silent during the call")
            report(logging.ERROR, self.handler, job, "has lost an attempt", error=error)
        try:
            async with alone(self._process_places) if job.repeats_attempt else nullcontext():
                CRASHES.on_begin(place_of(self.handler, job))
                await self.begin(consumer, job)
                await self._call(consumer, call)
        finally:
            SUSPECTS_TURN.leave(call)

    async def wants(self, job: Job) -> bool:
        """Whether the job is for the handler. If not, it is skipped, and does not count as done."""
        return not (job.record.headers and is_for_another_group(job.record, self.plan.name))

    async def begin(self, consumer: ShareConsumer, job: Job) -> None:
        """Let the leader know that a job begins, so that a crash counts as its attempt. Only a repeated delivery needs that."""
        await self._caller.on_thread(consumer.begin, job)

    async def _call(self, consumer: ShareConsumer, call: Call) -> None:
        handler = self.handler
        job = call.job
        try:
            needs_registry = handler.values.needs_registry(job.record, self.link.schemas)
            value = await self._decode_with_retries(job) if needs_registry else self.decode(job)
        except InvalidValueError as error:
            self.settle(consumer, job, self._decide_invalid(job, error))
            return
        record = None
        if self._caller.needs_record:
            is_last = job.delivery >= handler.last_attempt
            record = received(value, handler.topic, job.source.number, job.record, job.delivery, handler.group.name, is_last)
        call.began_s = monotonic()
        with tracing.processing(handler.topic, handler.group.name, job.source.number, job.record):
            await self._caller.call(call, value, record)
        if self._runs_tasks:
            _name_task(consumer, job, has_failed=False)
        self.accept(consumer, job)

    def accept(self, consumer: ShareConsumer, job: Job) -> None:
        """Give the verdict on a job whose call has returned."""
        self.outcomes[Outcome.DONE] += 1
        consumer.settle(job, Verdict.ACCEPT)

    def decode(self, job: Job) -> Any:
        """Return the value for the function. Raises InvalidValueError, or ClientError if the registry is away."""
        return self.handler.values.decode(job.record, job.source.number, self.link.schemas)

    async def _decode_with_retries(self, job: Job) -> Any:
        """A registry that is away is no fault of the record, and uses up none of its attempts. The jobs take turns in asking it."""
        while True:
            async with self._registry_turn:
                if self.state >= WorkerState.DRAINING:
                    raise Retry(after=0)
                try:
                    value = await self._caller.on_thread(self.decode, job)
                except ClientError as error:
                    await self._wait_for_registry(error)
                else:
                    self._registry_backoff.reset()
                    return value

    async def _wait_for_registry(self, error: ClientError) -> None:
        self.errors.fail(error, monotonic())
        pause_s = self._registry_backoff.fail(error, monotonic())
        if self._registry_backoff.take_warning():
            log.warning("%s waits for a schema: %s", self.handler.name, explained(error))
        await asyncio.sleep(pause_s)

    def _decide_invalid(self, job: Job, error: InvalidValueError) -> Decision:
        """A kind of value that this code does not know may be for its next version. As a dead letter, it would lose its place in the order."""
        if not isinstance(error.__cause__, UnknownKindError):
            report(logging.ERROR, self.handler, job, "has made a dead letter", error=error)
            return Decision(Outcome.DEAD, error, reason=str(error))
        age_s = abs(wall_time() - job.record.timestamp / 1000)
        if age_s >= self.rollout_s:
            return decide(self.handler, job, error)
        report(logging.WARNING, self.handler, job, "leaves the value to a newer version: %s", error)
        return Decision(Outcome.POSTPONED, error, max(ROLLOUT_PAUSE_S, age_s / 10), reason_of(error))

    def _fail(self, consumer: ShareConsumer, call: Call, error: BaseException) -> None:
        if call.state in TIMED_OUT_STATES and isinstance(error, asyncio.CancelledError):  # in a hook
            error = self.handler.timeout_error().with_traceback(error.__traceback__)
        self._caller.maybe_reconnect_django()
        context = copy_context() if call.context is None else call.context
        try:
            decision = context.run(decide, self.handler, call.job, error)
        except BaseException:  # the application's logging may fail, too
            self.settle(consumer, call.job, Decision(Outcome.FAILED, error, self.handler.wait_s(call.job.delivery), reason_of(error)))
            raise
        if self._runs_tasks and decision.outcome != Outcome.POSTPONED:
            _name_task(consumer, call.job, has_failed=True)
        self.settle(consumer, call.job, decision)

    def _give_back(self, consumer: ShareConsumer, call: Call) -> None:
        delay_ms = round(1000 * self._threads_end_in_s)
        has_failed = call.state in TIMED_OUT_STATES
        reason = reason_of(self.handler.timeout_error()) if has_failed else None
        release = partial(consumer.settle, call.job, Verdict.RELEASE, reason=reason, delay_ms=delay_ms, counts=has_failed)
        if call.thread is not None and self.state is not WorkerState.CANCELLING:
            self._calls.advance(call, CallEvent.THREAD_LEFT_BEHIND)
            self._caller.threads.after(call.thread, release)
        else:
            release()

    def settle(self, consumer: ShareConsumer, job: Job, decision: Decision) -> None:
        """Give the verdict on a job that has failed or is postponed."""
        self.outcomes[decision.outcome] += 1
        if decision.outcome == Outcome.DEAD:
            consumer.settle(job, Verdict.REJECT, reason=decision.reason)
            return
        counts = decision.outcome == Outcome.FAILED
        leader_would_give_up = counts and job.ending == Ending.UNKNOWN and job.delivery >= self._delivery_limit
        delay_ms = round(1000 * decision.wait_s)
        consumer.settle(job, Verdict.RELEASE, reason=decision.reason, delay_ms=delay_ms, counts=counts and not leader_would_give_up)
        if leader_would_give_up:
            report(logging.WARNING, self.handler, job, "goes on without counting attempts, until the cluster's upgrade to 0.6.0 is finalized")
