"""Each way in which a task of Taskiq can end settles it, and only its own failures use up its attempts."""

import asyncio
import sys
from collections import Counter
from contextlib import asynccontextmanager

import pytest

import chronik
from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.settings import KEEPS_FAILED
from chronik._kafka.client.sharing.holdings import Holdings
from tests.integration.jobs.topics.support import client_of, reasons, started
from tests.support.conditions import WAIT_S

taskiq = pytest.importorskip("taskiq")
tasks = chronik.Topic("taskiq", bytes)


@pytest.fixture
def broker():
    from chronik.taskiq import ChronikBroker

    return ChronikBroker()


@asynccontextmanager
async def receiving(broker):
    """Taskiq's own worker."""
    from taskiq.receiver import Receiver

    finish = asyncio.Event()
    listening = asyncio.create_task(Receiver(broker, max_async_tasks=10).listen(finish))
    try:
        yield
    finally:
        finish.set()
        await listening
        await broker.shutdown()


async def attempts_of_the_rest(kafka):
    found = {}
    await kafka.async_run(tasks.handler(group="taskiq")(lambda _, record: found.update({record.offset: record.attempt})))
    return [found[offset] for offset in sorted(found)]


async def test_each_ending_settles_its_task(kafka, broker, released):
    calls = Counter()
    errors = {"failure": OSError(), "retry": KeyError("sku"), "exit": SystemExit(), "cancelled": asyncio.CancelledError()}
    broker.add_middlewares(taskiq.SimpleRetryMiddleware())
    own_context = taskiq.TaskiqDepends(taskiq.Context)

    @broker.task("end")
    async def end(name, context=own_context):
        calls[name] += 1
        if name in errors:
            raise errors[name]
        if name == "timeout":
            await asyncio.Event().wait()
        if name == "reject":
            context.reject()
        if name == "requeue" and calls[name] == 1:
            await context.requeue()

    await broker.kick(broker.formatter.dumps(taskiq.TaskiqMessage(task_id="1", task_name="new", labels={}, args=[], kwargs={})))
    await tasks.asend(b"no task")
    names = ["success", "timeout", "reject", "requeue", *errors]
    labels = {"retry": {"retry_on_error": True}, "timeout": {"timeout": 0.1}}
    for name in names:
        await end.kicker().with_labels(**labels.get(name, {})).kiq(name)
    async with receiving(broker):
        await kafka.async_wait_for(lambda: calls == Counter([*names, "requeue", "retry", "retry"]) and kafka.lag("taskiq") == 1)
        assert released[0].startswith("LookupError: this worker has no task 'new'")
        broker.task("new")(lambda: calls.update(["new"]))
        await kafka.async_wait_for(lambda: calls["new"] and kafka.lag("taskiq") == 0)
    assert "Taskiq cannot read the message" in reasons(kafka, "taskiq", 1)[0]
    marks = [(one.headers["chronik.failure"], one.headers["chronik.failures"]) for one in tasks.read() if "chronik.failure" in one.headers]
    assert marks == [("KeyError in end: 'sku'", "1"), ("KeyError in end: 'sku'", "2")]


@pytest.mark.parametrize("step", ["pre_execute", "on_error", "post_execute"])
async def test_a_task_whose_middleware_fails_comes_again(kafka, broker, released, step):
    def fail_once(self, message, *_):
        if not released:
            raise OSError("no database")
        return message

    broker.add_middlewares(type("Failing", (taskiq.TaskiqMiddleware,), {step: fail_once})())
    await broker.task("divide")(lambda: 1 / 0).kiq()
    async with receiving(broker):
        await kafka.async_wait_for(lambda: released and kafka.lag("taskiq") == 0)
    assert released[0].startswith("OSError: no database\n\nTraceback")


async def test_a_task_that_is_dropped_has_failed_but_not_one_that_a_shutdown_leaves_unfinished(kafka, broker):
    await broker.task("nothing")(lambda: None).kiq()
    messages = broker.listen()
    await anext(messages)
    held = await asyncio.wait_for(anext(messages), WAIT_S)
    await messages.aclose()
    await broker.shutdown()
    held.ack()
    assert await attempts_of_the_rest(kafka) == [2]


async def test_a_worker_that_stops_gives_its_waiting_tasks_back_at_once(kafka, broker, released):
    for _ in range(4):
        await broker.task("nothing")(lambda: None).kiq()
    messages = broker.listen()
    running = await anext(messages)
    await messages.aclose()
    await kafka.async_wait_for(lambda: released.keys() == {1, 2, 3})
    running.ack()
    await broker.shutdown()
    assert await attempts_of_the_rest(kafka) == [1] * 3


CRASHING = """
import asyncio, os
from taskiq.receiver import Receiver
from chronik.taskiq import ChronikBroker

broker = ChronikBroker()

@broker.task("crash")
async def crash():
    await asyncio.sleep(0.5)
    os._exit(9)

asyncio.run(Receiver(broker, max_async_tasks=1).listen(asyncio.Event()))
"""


@pytest.mark.slow
async def test_a_crash_costs_the_tasks_that_wait_for_a_place_no_attempt(kafka, broker, tmp_path):
    for _ in range(4):
        await broker.task("crash")(lambda: None).kiq()
    for _ in range(2):
        with started(tmp_path, kafka.celery_url(), sys.executable, "-c", CRASHING) as process:
            assert process.wait(WAIT_S) == 9
    assert sorted(await attempts_of_the_rest(kafka)) == [1, 1, 1, 2]


def listing(kafka, work, **selection):
    with client_of(kafka) as client:
        return work(JobListing(client, "taskiq", Selection(**selection)), client)


def summary(kafka):
    return listing(kafka, lambda jobs, _: jobs.summary())


@pytest.mark.parametrize("ack_type", ["when_saved", "when_received"])
async def test_failed_tasks_are_counted_or_kept(kafka, broker, ack_type):
    broker.add_middlewares(taskiq.SimpleRetryMiddleware())
    prices, paid = {}, []

    @broker.task("shop:pay", ack_type=ack_type, retry_on_error=True, max_retries=2)
    def pay(item):
        paid.append(prices[item])

    await pay.kiq("tea")
    async with receiving(broker):
        await kafka.async_wait_for(lambda: kafka.lag("taskiq") == 0 and summary(kafka).failed)
        (failure,) = summary(kafka).failures
        assert (failure.exception, failure.failed, failure.states) == ("KeyError in shop.pay", 1, {})
        assert failure.last_failed.reason.splitlines()[3].endswith("in pay")

        kafka.configure_group("taskiq", {KEEPS_FAILED: "true"})
        await pay.kiq("rum")
        await kafka.async_wait_for(lambda: summary(kafka).states["dead"])
        prices["rum"] = 7
        assert listing(kafka, lambda jobs, client: jobs.plan("resend").apply(client)).changed == 1
        await kafka.async_wait_for(lambda: paid == [7] and kafka.lag("taskiq") == 0)
    assert summary(kafka).failed == 1


async def test_a_cancelled_task_that_waits_for_a_place_never_begins(kafka, broker, monkeypatch):
    from taskiq.brokers.inmemory_broker import InmemoryResultBackend

    broker.with_result_backend(InmemoryResultBackend())
    begun, lost, go = [], [], asyncio.Event()
    lose = Holdings.lose
    monkeypatch.setattr(Holdings, "lose", lambda holdings, job, *rest: (lose(holdings, job, *rest), lost.append(job))[0])

    @broker.task("wait")
    async def wait(number):
        begun.append(number)
        await go.wait()

    sent = [await wait.kiq(number) for number in range(13)]
    async with receiving(broker):
        await kafka.async_wait_for(lambda: len(begun) == 10 and summary(kafka).states["running"] == 13)
        listing(kafka, lambda jobs, client: jobs.plan("cancel").apply(client), topic="taskiq", partition=0, offset=11)
        await kafka.async_wait_for(lambda: lost)
        go.set()
        await kafka.async_wait_for(lambda: kafka.lag("taskiq") == 0)
        assert "cancelled" in str((await sent[11].wait_result(timeout=WAIT_S)).error)
    assert sorted(begun) == [*range(11), 12]
    assert not summary(kafka).failures
