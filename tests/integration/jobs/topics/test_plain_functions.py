"""Plain functions on shared threads: with Django, under gevent, and under the limit of a process."""

import asyncio
import functools
import json
import subprocess
import sys
import threading
from collections import Counter
from typing import Annotated, Any, Protocol

import pytest

import chronik
from chronik._kafka.client.sharing import holdings
from chronik._topics import arguments, handlers, places, timeouts
from chronik._topics.running import Running, working
from chronik._topics.worker import Worker
from tests.integration.jobs.topics.support import CHRONIK, environment, started, wait_for_text
from tests.support.conditions import WAIT_S, until

numbers = chronik.Topic("numbers", int)
Alias = chronik.Record[int]


class HasKey(Protocol):
    key: str


class MedicalRecord:
    pass


def workers():
    return [Worker(one) for one in handlers.declared]


@pytest.mark.parametrize(
    ("second", "is_warned_of"),
    [
        *[(one, False) for one in ("record", "rec", "_", "order_record", "x: chronik.Record", "x: Alias", "x: 'Alias | None'", "x: Any")],
        *[(one, False) for one in ("x: object", "x: HasKey", "x: 'OnlyForMypy'", "x: Annotated[Alias, 1]", "retries: int = 3", "*rest")],
        *[(one, True) for one in ("order_id", "record_id", "x: int", "x: 'str | None'", "x: list[Alias]", "record: MedicalRecord = None")],
    ],
)
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_a_second_parameter_that_expects_no_record_is_warned_of(caplog, second, is_warned_of, is_wrapped):
    names = {**globals(), "Annotated": Annotated, "Any": Any}
    exec(f"def work(user_id, {second}): pass", names)
    work = names["work"]
    numbers.handler(group="g")(functools.wraps(work)(lambda *values: work(*values)) if is_wrapped else work)
    assert ("will get a chronik.Record for its second parameter" in caplog.text) == is_warned_of


def test_a_coroutine_that_a_plain_function_returns_has_a_task_and_times_out(kafka):
    async def work(number):
        async with asyncio.timeout(None):
            await asyncio.Event().wait()

    numbers.send(0)
    failures = kafka.run(numbers.handler(group="g", timeout=0.1, attempts=1)(lambda number: work(number)), check=False)
    assert [type(error) for error in failures] == [TimeoutError]


async def test_the_handlers_of_a_process_share_its_places_and_threads(kafka):
    running = set()
    peaks = []
    used = set()
    has_been_full = threading.Event()

    def work(number, record):
        running.add((record.group, number))
        peaks.append(len(running))
        if len(running) == 3:
            has_been_full.set()
        has_been_full.wait(WAIT_S)
        running.remove((record.group, number))

    def plain(number, record):
        used.add(threading.current_thread())
        work(number, record)

    async def coroutine(number, record):
        await asyncio.to_thread(work, number, record)

    for group, function in zip("abcde", [plain, plain, plain, plain, coroutine], strict=True):
        numbers.handler(group=group)(function)
    numbers.send_many(range(100))
    async with working(workers(), 3):
        await until(lambda: len(peaks) >= 500)
    assert max(peaks) == 3
    assert len(used) <= 3


async def test_a_full_process_leaves_jobs_to_others_and_gives_the_next_place_to_a_handler_without_one(kafka, monkeypatch):
    monkeypatch.setattr(holdings, "SURPLUS_S", 0.5)
    monkeypatch.setattr(places, "PATIENCE_SHARE", WAIT_S)
    monkeypatch.setattr(places, "PATIENCE_S_MAX", WAIT_S)
    mails = chronik.Topic("mails", int)
    begun = []
    elsewhere = []
    may_end = asyncio.Semaphore(0)

    @numbers.handler(group="exports")
    async def export(number):
        begun.append("export")
        await may_end.acquire()

    mails.handler(group="mail")(lambda number: begun.append("mail"))
    own = workers()
    numbers.send_many(range(20))
    async with working(own, 2):
        try:
            await until(lambda: len(begun) == 2)
            await mails.asend_many(range(20))
            await until(lambda: own[1].consumer._holdings.is_owner_away)
            async with chronik.running(mails.handler(group="mail")(elsewhere.append)):
                await until(lambda: len(set(elsewhere)) == 20)
            await mails.asend(20)
            may_end.release()
            await until(lambda: len(begun) >= 3)
        finally:
            for _ in range(20):
                may_end.release()
    assert begun[:3] == ["export", "export", "mail"]


async def test_stuck_calls_keep_the_places_of_the_process_and_end_it_when_they_have_all(kafka, monkeypatch):
    monkeypatch.setattr(timeouts, "CLEAN_UP_S", 0.1)
    begun = []
    free = threading.Event()
    for group in "ab":
        numbers.handler(group=group, timeout=0.1)(lambda number: begun.append(number) or free.wait(WAIT_S))
    numbers.send_many(range(5))
    own = workers()
    async with working(own, 2):
        try:
            with pytest.raises(chronik.TopicError, match="stuck calls use up the whole concurrency"):
                await asyncio.wait_for(Running(own).wait(), WAIT_S)
            assert len(begun) == 2
        finally:
            free.set()


@pytest.mark.parametrize("text", ["0", "-1", "many"])
def test_a_wrong_limit_is_refused(capsys, text):
    with pytest.raises(SystemExit):
        arguments.parse(["run", "shop", f"--concurrency={text}"])
    assert "write 1 or more" in capsys.readouterr().err


async def test_a_limit_above_those_of_the_handlers_is_warned_of(kafka, caplog):
    numbers.handler(group="g")(lambda number: None)
    async with working(workers(), 11):
        assert "--concurrency 11 has no effect, because the handlers allow only 10 calls" in caplog.text


PATCHES = "from gevent import monkey; monkey.patch_all()"
MEETING = """
import os, threading, chronik
together = threading.Barrier(4)
for group in "ab":
    @chronik.Topic("numbers", int).handler(group=group)
    def work(number):
        if not met:
            together.wait()
            met.append(True)
        os.write(1, f"did on {threading.get_ident()}\\n".encode())
met = []
"""


@pytest.mark.slow
@pytest.mark.parametrize("patches", ["", PATCHES], ids=["threads", "gevent"])
def test_the_command_has_as_many_threads_as_its_concurrency(kafka, tmp_path, patches):
    if patches:
        pytest.importorskip("gevent")
    (tmp_path / "shop.py").write_text(MEETING)
    numbers.send_many(range(200))
    program = f"{patches}\nimport runpy; runpy.run_module('{CHRONIK[-1]}', run_name='__main__')"
    with started(tmp_path, kafka.celery_url(), sys.executable, "-c", program, "run", "shop", "--concurrency", "4") as process:
        wait_for_text(kafka, tmp_path / "log", "did on", 400)
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert len({line for line in (tmp_path / "log").read_text().splitlines() if line.startswith("did on")}) == 4


DJANGO = """
import asyncio, gc, json, threading
import chronik, django
from django.conf import settings
from django.core.cache import cache
from django.core.cache.backends.locmem import LocMemCache
from django.db import connection
from django.db.backends.signals import connection_created
from django.urls import get_script_prefix
from django.utils import timezone, translation
from chronik._topics import threads

gc.disable()
threads.IDLE_S = 3600
events, opened, calls, used = [], [], [], set()

class Cache(LocMemCache):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        events.append("created")

    def close(self):
        events.append("closed")

settings.configure(
    DEBUG=True,
    FORCE_SCRIPT_NAME="/shop",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "CONN_MAX_AGE": 600}},
    CACHES={"default": {"BACKEND": "__main__.Cache"}, "unused": {"BACKEND": "not.installed"}},
)
django.setup()
connection_created.connect(lambda connection, **_: opened.append(connection), weak=False)

def query():
    used.add(threading.current_thread())
    connection.cursor().execute("select 1")

@chronik.lifespan
def warm_up():
    query()
    yield

@chronik.Topic("numbers", int).handler(group="g", concurrency=1)
def work(number):
    query()
    cache.set("number", number)
    calls.append([len(connection.queries), translation.get_language(), timezone.get_current_timezone_name(), get_script_prefix()])
    translation.activate("de")
    timezone.activate("Asia/Tokyo")

async def main():
    async with chronik.running(work):
        while len(calls) < 5:
            await asyncio.sleep(0.01)

asyncio.run(main())
for thread in used:
    thread.join()
print(json.dumps({"calls": calls, "caches": events, "are_open": [one.connection is not None for one in opened]}))
"""


def test_django_reuses_and_closes_what_it_keeps_for_a_thread(kafka, tmp_path):
    pytest.importorskip("django")
    numbers.send_many(range(5))
    done = subprocess.run([sys.executable, "-c", DJANGO], cwd=tmp_path, env=environment(kafka.celery_url()), capture_output=True, timeout=WAIT_S)
    assert done.returncode == 0, done.stderr.decode()
    found = json.loads(done.stdout)
    assert found["calls"] == [[1, "en-us", "America/Chicago", "/shop/"]] * 5
    assert Counter(found["caches"]) == {"created": 1, "closed": 5}
    assert found["are_open"] == [False, False]
