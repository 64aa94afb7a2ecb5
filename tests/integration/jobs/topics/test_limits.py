"""Handlers with `rate`, `per_key` and `latest`, and sends with `debounce`."""

import asyncio
import time
from collections import Counter
from contextlib import AsyncExitStack
from datetime import UTC, datetime

import pytest

import chronik
from chronik._jobs.limits import DECLARED, KEY_LATEST, RATE
from chronik._topics import handlers
from tests.integration.jobs.topics.support import PATIENCE_S, settings

calls = chronik.Topic("calls", int)
edits = chronik.Topic("edits", int)


def ignore(value):
    pass


async def start_and_stop(topic, **limits):
    handlers.declared.clear()
    topic.handler(group="crm", **limits)(ignore)
    async with chronik.running():
        pass


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"rate": 100}, "such as 10/s"),
        ({"rate": "100/minute"}, "such as 10/s"),
        ({"rate": "0.5/s"}, "whole numbers"),
        ({"rate": "100/m/burst5"}, "such as 10/s"),
        ({"burst": 5}, "there is no rate"),
        ({"rate": "100/m", "burst": 0}, "at least 1"),
        ({"rate": "100/m", "burst": "5"}, "whole number"),
        ({"rate": "100/m", "burst": 51}, "half of the rate's jobs, which is 50"),
        ({"per_key": 0}, "from 1 to"),
        ({"per_key": True}, "from 1 to"),
        ({"per_key": 2, "ordered": True}, "ordered=True runs one value"),
        ({"per_key": 2, "latest": True}, "latest=True runs one value"),
    ],
)
def test_limits_that_make_no_sense_are_refused_when_they_are_declared(arguments, message):
    with pytest.raises(ValueError, match=message):
        calls.handler(group="crm", **arguments)


@pytest.mark.parametrize(("arguments", "message"), [({}, "needs a key"), ({"key": 1, "delay": 1}, "either delay or at or debounce")])
def test_a_debounce_that_makes_no_sense_is_refused(arguments, message):
    with pytest.raises(ValueError, match=message):
        edits.send(1, debounce=30, **arguments)


@pytest.mark.asyncio
async def test_two_workers_keep_the_rate_and_the_places_and_a_quiet_key_has_its_turn(kafka):
    begun, running, most = [], Counter(), Counter()

    @calls.handler(group="crm", rate="20/s", per_key=2, concurrency=20)
    async def call(value, record):
        begun.append(record.key)
        running[record.key] += 1
        most[record.key] = max(most[record.key], running[record.key])
        await asyncio.sleep(0.3 if record.key == "busy" else 0)
        running[record.key] -= 1

    await calls.asend_many(range(2000), key="busy")
    await calls.asend_many(range(30), key="quiet")
    start_s = time.monotonic()
    async with AsyncExitStack() as stack:
        for _ in range(2):
            await stack.enter_async_context(chronik.running())
        await kafka.async_wait_for(lambda: begun.count("quiet") == 30, PATIENCE_S)
    assert len(begun) <= 20 * (time.monotonic() - start_s) + 3
    assert most["busy"] <= 2 and begun.count("busy") < 200


@pytest.mark.asyncio
async def test_a_burst_begins_at_once_and_the_rest_waits(kafka):
    begun = []
    calls.handler(group="crm", rate="100/d", burst=20)(begun.append)
    await calls.asend_many(range(30))
    async with chronik.running():
        await kafka.async_wait_for(lambda: kafka.lag("crm") == 10, PATIENCE_S)
    assert len(begun) == 20
    assert (await asyncio.to_thread(settings, kafka, "group", "crm"))[RATE + DECLARED] == "calls:100/d/burst20"


@pytest.mark.parametrize("limits", [{"rate": "1/h"}, {"rate": "4/d", "burst": 2}])
def test_a_test_does_not_wait_for_the_rate(kafka, limits):
    seen = []
    calls.handler(group="crm", **limits)(seen.append)
    calls.send_many(range(5))
    kafka.run()
    assert sorted(seen) == [0, 1, 2, 3, 4]


def test_latest_runs_the_newest_value_and_leaves_the_other_topics_of_its_group_alone(kafka):
    indexed, called = [], []

    @edits.handler(group="crm", latest=True)
    def index(value):
        indexed.append(value)
        if value == 99:
            edits.send_many([100, 101], key="page")

    calls.handler(group="crm")(called.append)
    edits.send_many(range(100), key="page")
    calls.send_many(range(100), key="page")
    kafka.run()
    assert (indexed, len(called)) == ([99, 101], 100)


@pytest.mark.asyncio
async def test_latest_fetches_nothing_ahead_that_a_newer_value_could_replace(kafka):
    """Quick calls make other handlers fetch ahead. Then all keys get a new value while one call holds the only place."""
    keys, calls_before = 100, 40
    indexed = []
    may_end = asyncio.Event()

    @edits.handler(group="search", latest=True, concurrency=1)
    async def index(value):
        indexed.append(value)
        await (may_end.wait() if len(indexed) == calls_before else asyncio.sleep(0.01))

    await edits.asend_many(range(keys), key=str)
    async with chronik.running():
        try:
            await kafka.async_wait_for(lambda: len(indexed) == calls_before, PATIENCE_S)
            await edits.asend_many(range(keys, 2 * keys), key=lambda value: str(value - keys))
        finally:
            may_end.set()
        await kafka.async_wait_for(lambda: kafka.lag("search") == 0, PATIENCE_S)
    assert sorted(indexed[calls_before:]) == list(range(keys, 2 * keys))


def test_debounced_values_wait_for_the_end_of_their_window_and_run_once(kafka, monkeypatch):
    indexed = []
    edits.handler(group="search", latest=True)(indexed.append)
    # It is 10 to 70 minutes away. So it does not come during the test, and no timestamp is an hour ahead, which a node refuses.
    hour = datetime.fromtimestamp(((time.time() + 600) // 3600 + 1) * 3600, UTC)
    for value in range(3):
        with monkeypatch.context() as patch:
            for module in ("topic", "outgoing"):
                patch.setattr(f"chronik._topics.{module}.wall_time", lambda value=value: hour.timestamp() - 3600 + 1000 * value)
            edits.send(value, key="page", debounce=3600)
    assert {record.headers["chronik.deliver.at"] for record in edits.read()} == {hour.isoformat()}
    kafka.run()
    assert indexed == []
    kafka.run(due_within=7200)
    assert indexed == [2]


@pytest.mark.asyncio
async def test_the_last_version_that_starts_declares_the_limits_and_an_operator_overrules_it(kafka, caplog):
    async def declared(name):
        return (await asyncio.to_thread(settings, kafka, "group", "crm"))[name + DECLARED]

    await start_and_stop(calls, rate="10/s", latest=True)
    await start_and_stop(edits, rate="5/s")
    assert (await declared(RATE), await declared(KEY_LATEST)) == ("calls:10/s,edits:5/s", "calls:true")
    await asyncio.to_thread(kafka.configure_group, "crm", {RATE: "calls:1/s"})
    await start_and_stop(calls, rate="20/s")
    assert (await declared(RATE), await declared(KEY_LATEST)) == ("edits:5/s,calls:20/s", "")
    assert (await asyncio.to_thread(settings, kafka, "group", "crm"))[RATE] == "calls:1/s"
    assert "share.rate.limit=calls:1/s from an operator" in caplog.text
    await start_and_stop(calls)
    assert await declared(RATE) == "edits:5/s"


@pytest.mark.asyncio
@pytest.mark.parametrize("canary_limits", [{}, {"rate": "50/s"}])
async def test_the_limits_of_a_canary_end_with_it(kafka, caplog, monkeypatch, canary_limits):
    def declared():
        return settings(kafka, "group", "crm")[RATE + DECLARED]

    def canary(value):
        pass

    monkeypatch.setattr("chronik._kafka.client.sharing.membership.REFRESH_S", 0.2)
    calls.handler(group="crm", rate="2/s")(ignore)
    calls.handler(group="crm", **canary_limits)(canary)
    async with chronik.running(ignore):
        await calls.asend(1)
        await kafka.async_wait_for(lambda: kafka.lag("crm") == 0, PATIENCE_S)
        async with chronik.running(canary):
            await kafka.async_wait_for(lambda: "other limits for topic calls" in caplog.text, PATIENCE_S)
        await kafka.async_wait_for(lambda: declared() == "calls:2/s", PATIENCE_S)
