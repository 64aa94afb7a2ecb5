"""What a service needs of handlers: clean contexts, hooks, timeouts, deployments, probes and reports."""

import asyncio
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from typing import Literal

import httpx
import msgspec
import pydantic
import pytest
from prometheus_client.parser import text_string_to_metric_families

import chronik
from chronik._topics import calling, calls, command, handlers, hooks, suspects, timeouts, worker
from tests.integration.jobs.topics.support import CHRONIK, reasons, started, wait_for_text
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports

numbers = chronik.Topic("numbers", int)
tenant = ContextVar("tenant", default=None)
BOTH_KINDS = pytest.mark.parametrize("is_async", [False, True])


def handler_of(function, is_async, **options):
    async def coroutine(number):
        await asyncio.sleep(0)
        function(number)

    return numbers.handler(group="g", **options)(coroutine if is_async else function)


@BOTH_KINDS
def test_each_value_begins_with_the_context_of_the_lifespans(kafka, is_async):
    events = []

    @chronik.lifespan
    async def outer():
        events.append("open")
        yield
        events.append("close")

    @chronik.lifespan
    def inner():
        token = tenant.set("nobody")
        yield
        tenant.reset(token)
        events.append("reset")

    def work(number):
        events.append(tenant.get())
        tenant.set(number)

    numbers.send_many(range(100))
    kafka.run(handler_of(work, is_async))
    assert events == ["open", *["nobody"] * 100, "reset", "close"]


@BOTH_KINDS
def test_hooks_surround_each_call_and_may_replace_its_exception(kafka, is_async):
    threads = []

    @chronik.around_call
    async def with_tenant(record):
        tenant.set(f"{record.key} in {record.group}")
        yield

    @chronik.around_call
    def translated(record):
        threads.append(threading.get_ident())
        try:
            yield
        except KeyError as error:
            raise chronik.Reject("unknown") from error

    def work(number):
        threads.append(threading.get_ident())
        raise KeyError(tenant.get())

    numbers.send(1, key="ada")
    (error,) = kafka.run(handler_of(work, is_async), check=False)
    assert isinstance(error, chronik.Reject)
    assert threads[0] == threads[1]
    assert "KeyError: 'ada in g'" in reasons(kafka, "g", 1)[0]


@pytest.mark.parametrize("seed", range(3))
async def test_hooks_act_like_nested_with_blocks(seed):
    chance = random.Random(seed)
    events = []

    def random_hook(number):
        plan = chance.choice(["pass", "pass", "swallow", "replace", "fail before", "fail after"])

        def plain(record):
            if plan == "fail before":
                raise OSError(number)
            try:
                yield
            except OSError as error:
                events.append((number, error.args))
                if plan != "swallow":
                    raise OSError(number) if plan == "replace" else error from None
            events.append(number)
            if plan == "fail after":
                raise OSError(number)

        async def coroutine(record):
            with contextmanager(plain)(record):
                yield

        return chance.choice([plain, coroutine, contextmanager(plain), asynccontextmanager(coroutine)])

    @numbers.handler(group="g")
    async def work(fails):
        events.append("work")
        if fails:
            raise OSError("work")

    async def nested(fails):
        async with AsyncExitStack() as stack:
            for hook in hooks.call_hooks:
                await stack.enter_async_context(hook.enter(None)) if hook.is_async else stack.enter_context(hook.enter(None))
            await work(fails)

    async def observed(call):
        events.clear()
        return repr(await asyncio.gather(call, return_exceptions=True)), list(events)

    for _ in range(50):
        hooks.call_hooks.clear()
        for number in range(chance.randrange(4)):
            chronik.around_call(random_hook(number))
        caller = calling.Caller(handlers.declared[0], hooks.call_hooks, bool)
        for fails in (False, True):
            assert await observed(caller.call(calls.Call(None), fails, None)) == await observed(nested(fails))


def test_a_value_that_fails_for_ever_ends_the_run_and_keeps_its_place(kafka, monkeypatch):
    monkeypatch.setattr("chronik.testing.handlers.ATTEMPTS_IN_RUN", 2)
    done = []

    @numbers.handler(group="g", attempts=None, ordered=True)
    def work(number, record):
        if number == 0 and record.attempt < 5:
            raise OSError("down")
        done.append(number)

    numbers.send_many([0, 1], key="ada")
    with pytest.raises(OSError, match="down"):
        kafka.run(work)
    assert len(kafka.run(work, check=False)) == 2
    assert done == []
    kafka.run(work)
    assert done == [0, 1]


def test_mistakes_in_hooks_are_named():
    with pytest.raises(TypeError, match="has no yield"):
        chronik.lifespan(lambda: None)
    with pytest.raises(TypeError, match="must take the record"):
        chronik.around_call(lambda: (yield))


def test_retry_and_reject_act_inside_a_task_group(kafka):
    async def fail(number):
        raise chronik.Reject("no") if number else chronik.Retry(after=60)

    @numbers.handler(group="g", concurrency=1)
    async def work(number):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail(number))

    numbers.send_many([0, 1])
    assert [type(error) for error in kafka.run(work, check=False)] == [chronik.Retry, chronik.Reject]


@pytest.mark.parametrize(("attempt", "shortest_s", "longest_s"), [(1, 2, 2.5), (3, 8, 10), (6, 48, 60), (4096, 48, 60)])
def test_waits_double_vary_and_stay_below_their_limit(attempt, shortest_s, longest_s):
    numbers.handler(group="g", backoff=2, max_backoff=60)(lambda number: None)
    waits = {handlers.declared[-1].wait_s(attempt) for _ in range(20)}
    assert shortest_s <= min(waits) < max(waits) <= longest_s


@pytest.mark.parametrize("place", ["handler", "hook"])
def test_a_timeout_ends_a_coroutine_and_counts(kafka, place):
    @chronik.around_call
    async def hook(record):
        if place == "hook":
            await asyncio.Event().wait()
        yield

    @numbers.handler(group="g", timeout=0.1, attempts=2)
    async def work(number):
        await asyncio.Event().wait()

    numbers.send(0)
    assert [type(error) for error in kafka.run(work, check=False)] == [TimeoutError] * 2
    assert reasons(kafka, "g", 1)[0].startswith("TimeoutError: the call has passed its timeout of 0.1 s")


async def test_handlers_stop_although_timed_out_work_fills_the_default_executor(kafka):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    is_over = threading.Event()

    @numbers.handler(group="g", timeout=0.1, attempts=1)
    async def work(number):
        await asyncio.to_thread(is_over.wait)

    numbers.send(1)
    try:
        async with asyncio.timeout(WAIT_S):
            (failure,) = await kafka.async_run(work, check=False, timeout=WAIT_S)
    finally:
        is_over.set()
    assert isinstance(failure, TimeoutError)


def test_a_blocked_loop_does_not_time_out_the_calls_that_wait_for_it(kafka):
    both = asyncio.Barrier(2)

    @numbers.handler(group="g", timeout=2, attempts=1)
    async def work(number):
        await both.wait()
        time.sleep(2.1 * number)
        for _ in range(3):
            await asyncio.sleep(0.01)

    numbers.send_many([0, 1])
    assert kafka.run(work) == []


def test_a_call_that_keeps_blocking_the_loop_times_out(kafka):
    @numbers.handler(group="g", timeout=0.1, attempts=1)
    async def work(number):
        while True:
            time.sleep(0.15)
            await asyncio.sleep(0)

    numbers.send(0)
    assert [type(error) for error in kafka.run(work, check=False)] == [TimeoutError]


async def test_a_lifespan_outlasts_a_thread_however_often_running_is_cancelled(kafka):
    events = []
    free = threading.Event()

    @chronik.lifespan
    async def pool():
        try:
            yield
        finally:
            events.append("closed")

    @numbers.handler(group="g")
    def work(number):
        events.append("began")
        free.wait(WAIT_S)
        events.append("ended")

    async def serve():
        async with chronik.running(work) as running:
            await running.wait()

    numbers.send(0)
    serving = asyncio.create_task(serve())
    await kafka.async_wait_for(lambda: events)
    for _ in range(4):
        serving.cancel()
        await asyncio.wait([serving], timeout=0.1)
    free.set()
    await asyncio.wait([serving])
    assert serving.cancelled()
    assert events == ["began", "ended", "closed"]


async def test_a_stuck_thread_is_unhealthy_and_keeps_its_value_but_not_its_place(kafka, monkeypatch, caplog):
    monkeypatch.setattr(timeouts, "CLEAN_UP_S", 0.1)
    began = []
    free = threading.Event()

    @numbers.handler(group="g", timeout=0.1, concurrency=1, backoff=0)
    def work(number):
        began.append(number)
        if number == 0:
            free.wait(WAIT_S)

    numbers.send_many(range(3))
    async with chronik.running(work) as running:
        await kafka.async_wait_for(lambda: kafka.lag("g") == 1 if len(began) == 3 else False)
        assert "at offset 0 of numbers-0 has run for" in running.problem
        assert "free.wait(WAIT_S)" in caplog.text
        free.set()
        await kafka.async_wait_for(lambda: kafka.lag("g") == 0)
        assert running.problem is None
    assert began == [0, 1, 2]


async def test_a_value_that_was_only_fetched_or_postponed_keeps_its_attempts(kafka):
    attempts = []

    @numbers.handler(group="g", attempts=1, concurrency=1)
    async def work(number, record):
        attempts.append(record.attempt)
        if len(attempts) <= 3:
            raise chronik.Retry(after=0)
        if len(attempts) == 100:
            await asyncio.sleep(3)  # those behind it go back meanwhile

    numbers.send_many(range(200))
    async with chronik.running(work):
        await kafka.async_wait_for(lambda: attempts and kafka.lag("g") == 0)
    assert attempts == [1] * 203


def test_the_deadline_of_a_hook_does_not_repeat_a_thread(kafka):
    calls = []
    began = threading.Event()
    expired = threading.Event()

    @chronik.around_call
    async def deadline(record):
        async def expire():
            await asyncio.to_thread(began.wait, WAIT_S)
            limit.reschedule(0)
            await asyncio.sleep(0.1)
            expired.set()

        async with asyncio.timeout(None) as limit:
            expiring = asyncio.create_task(expire())
            yield
        await expiring

    @numbers.handler(group="g")
    def work(number):
        calls.append(number)
        began.set()
        expired.wait(WAIT_S)

    numbers.send(0)
    assert kafka.run(work) == []
    assert calls == [0]


@pytest.mark.parametrize("swallowed", [(), (BaseException,)])
def test_the_end_of_the_event_loop_neither_finishes_a_value_nor_costs_an_attempt(kafka, swallowed):
    began = []

    @chronik.around_call
    def hook(record):
        with suppress(*swallowed):
            yield

    @numbers.handler(group="g", attempts=1)
    async def work(number):
        began.append(number)
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.get_running_loop().call_soon(time.sleep, 0.1)  # the values come back before the worker has stopped

    async def serve():
        async with chronik.running(work) as running:
            await running.wait()

    async def main():
        serving = asyncio.create_task(serve())
        await kafka.async_wait_for(lambda: len(began) == 8 or serving.done())

    numbers.send_many(range(8))
    asyncio.run(main())
    attempts = []
    kafka.run(numbers.handler(group="g", attempts=1)(lambda number, record: attempts.append(record.attempt)))
    assert attempts == [1] * 8


def test_a_suspect_holds_other_handlers_up_only_for_a_while():
    turn = suspects.Turn()
    assert turn.take("export", 0)
    assert not turn.take("mail", 1)
    assert turn.take("mail", suspects.TURN_S)
    turn.leave("export")
    assert not turn.take("bill", suspects.TURN_S)
    turn.leave("mail")
    assert turn.take("bill", suspects.TURN_S)


def struct(name):
    return msgspec.defstruct(name, [], tag=True)


def model(name):
    return pydantic.create_model(name, kind=(Literal[name], name))


@pytest.mark.parametrize("make", [struct, model])
async def test_an_old_worker_leaves_a_new_kind_of_event_in_its_place(kafka, make, monkeypatch, caplog):
    monkeypatch.setattr(worker, "ROLLOUT_PAUSE_S", 0.05)
    created, refunded, closed = map(make, ("Created", "Refunded", "Closed"))
    old = chronik.Topic("events", created | closed)
    new = chronik.Topic("events", created | refunded | closed)
    seen = []
    new.send_many([created(), refunded(), closed()], key="ada")
    async with chronik.running(old.handler(group="g", ordered=True, attempts=1)(lambda event: seen.append(type(event)))):
        await kafka.async_wait_for(lambda: caplog.text.count("to a newer version") >= 3)
    await kafka.async_run(new.handler(group="g", ordered=True, attempts=1)(lambda event: seen.append(type(event))))
    assert seen == [created, refunded, closed]


HANGING = """
import asyncio, threading
import chronik

@chronik.Topic("numbers", int).handler(group="g", attempts=1, {options})
{kind} work(number):
    print(f"began {{number}}")
    if number:
        {wait}.Event().wait()
"""
HANGING_START = """
@chronik.lifespan
{kind} pool():
    print("connecting")
    {wait}.Event().wait()
    yield
"""
PLAIN = {"kind": "def", "wait": "threading"}
COROUTINE = {"kind": "async def", "wait": "await asyncio"}
BLOCKING = {"kind": "async def", "wait": "threading"}


@pytest.mark.slow
@pytest.mark.parametrize("form", [PLAIN, COROUTINE, BLOCKING])
def test_the_drain_bounds_a_shutdown_and_costs_no_attempt(kafka, tmp_path, form):
    (tmp_path / "shop.py").write_text(HANGING.format(options="", **form))
    numbers.send(1)
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop", "--drain", "0.2s") as process:
        wait_for_text(kafka, tmp_path / "log", "began 1")
        process.terminate()
        assert process.wait(WAIT_S) == 0
    attempts = []
    kafka.run(numbers.handler(group="g", attempts=1)(lambda number, record: attempts.append(record.attempt)))
    assert attempts == [1]


@pytest.mark.slow
@pytest.mark.parametrize("form", [PLAIN, COROUTINE, BLOCKING])
def test_the_first_signal_ends_a_lifespan_that_hangs_at_its_start(shared_kafka, tmp_path, form):
    (tmp_path / "shop.py").write_text((HANGING + HANGING_START).format(options="", **form))
    with started(tmp_path, shared_kafka.celery_url(), *CHRONIK, "run", "shop") as process:
        wait_for_text(shared_kafka, tmp_path / "log", "connecting")
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert "Traceback" not in (tmp_path / "log").read_text()


@pytest.mark.slow
def test_a_process_whose_places_are_all_stuck_exits_and_its_calls_have_failed(kafka, tmp_path):
    impatient = "\nfrom chronik._topics.processes import rules\nrules.FROZEN_S = 3"
    (tmp_path / "shop.py").write_text(HANGING.format(options="timeout=0.1, concurrency=1", **PLAIN) + impatient)
    numbers.send_many([1, 2])
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop") as process:
        assert process.wait(WAIT_S) == 1
    assert "stuck calls use up the whole concurrency" in (tmp_path / "log").read_text()
    attempts = []
    kafka.run(numbers.handler(group="g")(lambda number, record: attempts.append(record.attempt)))
    assert attempts == [2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("form", [PLAIN, BLOCKING])
def test_the_probe_is_withheld_in_an_outage_and_for_a_stuck_call(kafka, tmp_path, form):
    (port,) = free_ports(1)

    def get(path):
        return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=WAIT_S)

    def probes():
        return get("/health").status_code, get("/health/live").status_code

    (tmp_path / "shop.py").write_text(HANGING.format(options="timeout=1", **form))
    numbers.send(0)
    kafka.kill(1)
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop", "--port", str(port)):
        wait_for_text(kafka, tmp_path / "log", "waits for the cluster")
        assert probes() == (503, 200)
        assert f"on 127.0.0.1, port {port}" in (tmp_path / "log").read_text()
        kafka.restart()
        wait_for_text(kafka, tmp_path / "log", "began 0")
        kafka.wait_for(lambda: probes() == (200, 200) and kafka.lag("g") == 0)
        numbers.send(1)
        kafka.wait_for(lambda: probes() == (503, 503))
        assert "shop.work at offset 1 of numbers-0" in get("/health").text
        samples = [one for family in text_string_to_metric_families(get("/metrics").text) for one in family.samples]
        assert get("/healthz").status_code == 404
    found = {one.labels.get("outcome", one.name.removeprefix("chronik_handler_")): one.value for one in samples}
    assert found.items() >= {"done": 1, "dead": 0, "running_calls": 1, "up": 0}.items()


REPORTING = """
import json, logging.config
import chronik, sentry_sdk, structlog

class Printing(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps({"sentry": event["exception"]["values"][-1]["value"], "tags": event["tags"]}), flush=True)

sentry_sdk.init("http://key@127.0.0.1/1", transport=Printing, auto_enabling_integrations=False)
formatter = {"()": structlog.stdlib.ProcessorFormatter, "processor": structlog.processors.JSONRenderer()}
formatter["foreign_pre_chain"] = [structlog.contextvars.merge_contextvars, structlog.stdlib.ExtraAdder()]
handler = {"class": "logging.StreamHandler", "formatter": "json"}
logging.config.dictConfig({"version": 1, "formatters": {"json": formatter}, "handlers": {"all": handler}, "root": {"handlers": ["all"]}})

@chronik.around_call
def context(record):
    sentry_sdk.set_tag(f"tenant{record.value}", "yes")
    with structlog.contextvars.bound_contextvars(tenant=record.value):
        yield

@chronik.Topic("numbers", int).handler(group="g", attempts=3, backoff=0)
KIND work(number):
    raise OSError(number)
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["def", "async def"])
def test_failures_reach_sentry_and_structlog_with_their_own_context(kafka, tmp_path, kind):
    (tmp_path / "shop.py").write_text(REPORTING.replace("KIND", kind))
    numbers.send_many(range(5))
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop"):
        reasons(kafka, "g", 5)
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines() if line.startswith("{")]
    logged = sorted((one["chronik"]["offset"], one["tenant"]) for one in lines if "chronik" in one)
    assert logged == [(number, number) for number in range(5) for _ in range(3)]
    events = sorted((one["sentry"], list(one["tags"])) for one in lines if "sentry" in one)
    assert events == [(str(number), [f"tenant{number}"]) for number in range(5) for _ in ("first", "last")]


async def test_each_release_after_a_failed_call_has_its_reason(kafka, released):
    @chronik.Topic("kinds", Literal["error", "syntax", "hang", "later"]).handler(group="g", timeout=0.1, backoff=600)
    async def work(kind):
        if kind == "hang":
            await asyncio.Event().wait()
        if kind == "syntax":
            compile("1 +", "template", "eval")
        raise KeyError("sku") if kind == "error" else chronik.Retry(after=600)

    chronik.Topic("kinds", Literal["error", "syntax", "hang", "later", "new"]).send_many(["error", "syntax", "hang", "later", "new"])
    async with chronik.running(work):
        await kafka.async_wait_for(lambda: len(released) == 5)
    kinds = [released[offset].partition(":")[0].rpartition(".")[2] for offset in range(5)]
    assert kinds == ["KeyError", "SyntaxError", "TimeoutError", "", "InvalidValueError"]
    assert released[0].startswith("KeyError: 'sku'\n\nTraceback")


def test_running_one_of_two_handlers_of_a_group_is_warned_of(caplog):
    numbers.handler(group="g")(lambda number: None)
    command._warn_of_shared_queues(handlers.declared)
    assert not caplog.text
    numbers.handler(group="g")(lambda number: None)
    command._warn_of_shared_queues(handlers.declared[:1])
    assert "both handle topic numbers in group g" in caplog.text
