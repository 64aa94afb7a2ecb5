"""Runs the requests of a blocking client in the background, so that their owner can keep to a timeout while a broker is silent."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from math import inf
from typing import Any, TypeVar

from chronik._clock import monotonic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.wakeup import Wakeup
from chronik._kafka.client.retries import Backoff, retry

Result = TypeVar("Result")
Work = Callable[[Client], Any]


def run_job(client: Client, work: Work, future: Future[Any]) -> None:
    try:
        future.set_result(client.attempt(partial(work, client)))
    except Exception as error:  # noqa: BLE001 - the owner gets it
        future.set_exception(error)


def run_on_thread(client: Client, work: Work, future: Future[Any]) -> None:
    future.set_running_or_notify_cancel()
    threading.Thread(target=run_job, args=(client, work, future), name="kafka-request", daemon=True).start()


def close_after(future: Future[Any], client: Client) -> None:
    future.add_done_callback(lambda _: client.close())


class BackgroundJobs:
    """At most one job at a time, which `submit` gives a client and a thread. All methods are for the owner's thread.

    A job touches none of the owner's state: `collect` gives its result to a callback, on the owner's thread. `wake` is called when a job ends.
    """

    def __init__(self, submit: Callable[[Work, Future[Any]], None], wake: Callable[[], None]) -> None:
        self._submit = submit
        self._wake = wake
        self._job: tuple[Future[Any], Callable[[Any], None], Callable[[Exception], None]] | None = None
        self._throttled_until_s = 0.0
        self.backoff = Backoff()
        """Delays the job after one that has raised, or whose callback has counted its result as a failure."""

    @property
    def is_free(self) -> bool:
        return monotonic() >= self.free_at_s

    @property
    def free_at_s(self) -> float:
        """When the next job may start. Infinite while one runs."""
        return max(self._throttled_until_s, self.backoff.retry_at_s) if self._job is None else inf

    def throttle(self, seconds: float) -> None:
        self._throttled_until_s = monotonic() + seconds

    def start(self, work: Callable[[Client], Result], done: Callable[[Result], None], failed: Callable[[Exception], None]) -> None:
        assert self._job is None
        future: Future[Result] = Future()
        future.add_done_callback(lambda _: self._wake())
        self._submit(work, future)
        self._job = future, done, failed

    def withdraw(self) -> bool:
        """Forget the job and its result, unless it is running. Returns whether there is none left."""
        if self._job is not None and (self._job[0].done() or self._job[0].cancel()):
            self._job = None
        return self._job is None

    def collect(self) -> None:
        """Call the callback of the job, if that has ended."""
        if self._job is None or not self._job[0].done():
            return
        future, done, failed = self._job
        self._job = None
        error = future.exception()
        if isinstance(error, Exception):
            self.backoff.fail(error, monotonic())
            failed(error)
            return
        retry_at_s = self.backoff.retry_at_s
        done(future.result())
        has_succeeded = self.backoff.retry_at_s == retry_at_s
        if has_succeeded:
            self.backoff.reset()


class BackgroundClient(BackgroundJobs):
    """Jobs with a client of their own. Each has a thread only while it runs."""

    def __init__(self, client: Client, wake: threading.Event | Wakeup) -> None:
        super().__init__(partial(run_on_thread, client), wake.set)
        self._client = client
        self.access = client.access

    def finish(self) -> None:
        """Wait for the job, and collect it."""
        if self._job is not None:
            wait([self._job[0]])
            self.collect()

    def run(self, work: Callable[[Client], Result], seconds: float) -> Result:
        """Do `work` on this thread, after the job. Repeats it after retriable errors for `seconds`."""
        self.finish()
        return retry(lambda: self._client.attempt(partial(work, self._client)), seconds)

    def close(self) -> None:
        """Does not wait for the job."""
        if self._job is None:
            self._client.close()
        else:
            close_after(self._job[0], self._client)
            self._job = None
