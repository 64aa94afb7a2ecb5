"""A test makes delayed values due, and sees what was sent."""

import random
from datetime import UTC, datetime, timedelta

import pytest

import chronik

numbers = chronik.Topic("numbers", int)
DAY = timedelta(days=1)


def test_what_a_handler_sends_is_listed_and_waits_for_the_next_run(kafka):
    tomorrow = datetime.now(UTC).replace(microsecond=0) + DAY

    @numbers.handler(group="g")
    def remind(number):
        numbers.send(number + 1, key="ada", at=tomorrow)

    assert kafka.sent(numbers) == []
    numbers.send(0)
    kafka.run(remind, due_within=DAY)
    kafka.run(remind, due_within=DAY)
    assert [(one.value, one.key, one.due_at) for one in kafka.sent(numbers)] == [(0, None, None), (1, "ada", tomorrow), (2, "ada", tomorrow)]
    with pytest.raises(TypeError, match="due_within is True"):
        kafka.run(remind, due_within=True)
    with pytest.raises(TypeError, match="for a name, use records"):
        kafka.sent("numbers")


async def test_a_backoff_ends_and_frees_its_key(kafka):
    calls = []

    @numbers.handler(group="g", ordered=True, backoff=600)
    def work(number, record):
        calls.append((number, record.attempt))
        if len(calls) == 1:
            raise OSError

    numbers.send_many([0, 1], key="ada")
    async with chronik.running(work):
        await kafka.async_wait_for(lambda: calls)
    await kafka.async_run(work, due_within=1)
    assert calls == [(0, 1)]
    await kafka.async_run(work, due_within=DAY)
    assert calls == [(0, 1), (0, 2), (1, 1)]


@pytest.mark.parametrize("is_ordered", [False, True])
def test_each_run_handles_exactly_the_values_within_its_time(kafka, is_ordered):
    chance = random.Random(is_ordered)
    kafka.create_topic("numbers", 3)
    handled = []
    work = numbers.handler(group="g", ordered=is_ordered)(lambda days: handled.append(days))
    waiting = []
    for _ in range(6):
        for days in chance.choices(range(5), k=6):
            numbers.send(days, key=chance.randrange(4), delay=days * DAY or None)
            waiting.append(days)
        within = chance.randrange(4)
        handled.clear()
        kafka.run(work, due_within=within * DAY)
        assert sorted(handled) == sorted(days for days in waiting if days <= within)
        waiting = [days for days in waiting if days > within]
