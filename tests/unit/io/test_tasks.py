"""Errors of background tasks, and jobs that run one at a time."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from broker.io.tasks import OneAtATime, Tasks
from chronik._base.errors import InvariantError


@pytest.mark.parametrize(("error", "essential", "ends"), [(KeyError(), False, False), (KeyError(), True, True), (InvariantError("x"), False, True)])
async def test_only_errors_of_the_log_and_of_essential_tasks_end_the_node(error: Exception, essential: bool, ends: bool) -> None:
    async def fail() -> None:
        raise error

    loop = asyncio.get_running_loop()
    outcome = loop.create_future()
    loop.set_exception_handler(lambda _, context: outcome.set_result((False, context["exception"])))
    Tasks(lambda found: outcome.set_result((True, found))).spawn(fail(), essential)
    assert await outcome == (ends, error)


class Jobs:
    """Jobs that run until `finish`."""

    def __init__(self):
        self.tasks = []
        self.begun = []
        self.may_end = asyncio.Event()
        self.runner = OneAtATime(lambda work: self.tasks.append(asyncio.ensure_future(work)))

    def start(self, name, key=None):
        return self.runner.maybe_start(partial(self._job, name), key)

    async def _job(self, name):
        self.begun.append(name)
        await self.may_end.wait()

    async def finish(self):
        self.may_end.set()
        await asyncio.gather(*self.tasks)


async def test_a_job_starts_again_only_after_its_end():
    jobs = Jobs()
    assert jobs.start("first")
    assert not jobs.start("before the task has begun")
    await asyncio.sleep(0)
    assert not jobs.start("while it waits")
    assert jobs.runner.is_running()
    await jobs.finish()
    assert not jobs.runner.is_running()
    assert jobs.start("second")
    await jobs.finish()
    assert jobs.begun == ["first", "second"]


async def test_each_key_has_its_own_job():
    jobs = Jobs()
    assert [jobs.start("a", key=1), jobs.start("b", key=2), jobs.start("c", key=1)] == [True, True, False]
    assert [jobs.runner.is_running(key) for key in (1, 2, 3)] == [True, True, False]
    assert jobs.runner.running_count == 2
    await jobs.finish()
    assert jobs.begun == ["a", "b"]
    assert jobs.runner.running_count == 0


async def test_a_job_that_fails_has_ended_and_its_error_is_reported():
    async def fail():
        raise KeyError("broken")

    reported = asyncio.get_running_loop().create_future()
    runner = OneAtATime(partial(Tasks(reported.set_result).spawn, essential=True))
    runner.maybe_start(fail)
    assert isinstance(await reported, KeyError)
    assert not runner.is_running()


async def test_a_cancelled_job_has_ended():
    jobs = Jobs()
    jobs.start("first")
    await asyncio.sleep(0)
    jobs.tasks[0].cancel()
    await asyncio.wait(jobs.tasks)
    assert not jobs.runner.is_running()


async def test_a_job_can_start_again_right_after_its_last_line():
    """Otherwise an item would stay in a queue that the job has just found empty."""
    jobs = Jobs()

    async def job():
        asyncio.get_running_loop().call_soon(jobs.start, "next")

    jobs.runner.maybe_start(job)
    await jobs.finish()
    await jobs.finish()
    assert jobs.begun == ["next"]
