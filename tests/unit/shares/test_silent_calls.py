"""A call that holds the GIL cannot renew its lock. Within its timeout, that costs its job no attempt, and its late accept counts."""

import pytest

from broker.network.connection import Connection
from broker.shares.state.attempts import UNTIMED_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import NO_TIMEOUT, Ending, Verdict
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_attempts import Handler
from tests.unit.shares.test_order import OFF, ON, send

LOCK_MS = 15_000
LATE_MS = 1_000


def handler_of(bench, name, timeout_ms=0):
    handler = Handler(bench, name)
    handler.timeout_ms = timeout_ms
    return handler


def interrupted(order=OFF, timeout_ms=0):
    """Return the bench, a member whose lock on job 0 has expired, and a second one that has begun that job since."""
    bench = Bench({**order, "share.record.lock.duration.ms": LOCK_MS, "share.redelivery.backoff.ms": 60_000})
    bench.beat("a")
    send(bench, "k")
    first = handler_of(bench, "a", timeout_ms)
    assert first.take() == {0: (1, Ending.NONE)}
    bench.wait(LOCK_MS + LATE_MS)
    second = handler_of(bench, "b", timeout_ms)
    assert second.take() == {0: (1, Ending.INTERRUPTED)}
    assert not second.say(0, Verdict.BEGIN)
    return bench, first, second


def totals(bench):
    stored = bench.partition().shares.groups["g"].totals
    return stored.done, stored.dead


@pytest.mark.parametrize(("timeout_ms", "call_ms"), [(0, 0), (50_000, 50_000), (NO_TIMEOUT, UNTIMED_MS)])
def test_a_lock_that_counts_outlasts_the_timeout_of_its_call(timeout_ms, call_ms):
    bench, _, _ = interrupted(timeout_ms=timeout_ms)
    bench.wait(call_ms + LOCK_MS - LATE_MS)
    assert not bench.partition().shares.groups["g"].totals.failed
    bench.wait(2 * LATE_MS)
    assert bench.partition().shares.groups["g"].totals.failed == 1


def test_the_end_of_its_connection_ends_such_a_lock_at_once():
    bench, _, second = interrupted(timeout_ms=NO_TIMEOUT)
    second.die()
    assert bench.partition().shares.groups["g"].totals.failed == 1


@pytest.mark.parametrize("order", [ON, OFF])
@pytest.mark.parametrize("end", [Verdict.ACCEPT, Verdict.RELEASE, Verdict.REJECT, "death", "silence"])
def test_after_a_late_accept_the_job_is_done_however_the_second_call_ends(order, end):
    bench, first, second = interrupted(order)
    assert first.say(0, Verdict.ACCEPT) == ErrorCode.INVALID_RECORD_STATE
    send(bench, "k")
    if order is ON:
        assert first.take() == {}, "the next job of the key must not overlap the second call"
    assert not second.say(0, Verdict.RENEW)
    if end == "death":
        second.die()
    elif end == "silence":
        bench.wait(LOCK_MS + LATE_MS)
    else:
        assert not second.say(0, end)
    assert first.take() == {1: (1, Ending.NONE)}
    assert totals(bench) == (1, 0)


@pytest.mark.parametrize("order", [ON, OFF])
def test_a_late_accept_ends_the_backoff_after_a_lost_lock(order):
    bench, first, second = interrupted(order)
    second.die()
    send(bench, "k")
    assert not first.say(0, Verdict.ACCEPT)
    assert first.take() == {1: (1, Ending.NONE)}
    assert totals(bench) == (1, 0)


@pytest.mark.parametrize("order", [ON, OFF])
@pytest.mark.parametrize("is_postponed", [False, True])
def test_a_late_accept_ends_the_backoff_after_the_second_call_has_failed(order, is_postponed):
    bench, first, second = interrupted(order)
    second.release(0, delay_ms=60_000, is_postponed=is_postponed)
    send(bench, "k")
    assert not first.say(0, Verdict.ACCEPT)
    assert first.take() == {1: (1, Ending.NONE)}
    assert totals(bench) == (1, 0)


@pytest.mark.parametrize("order", [ON, OFF])
@pytest.mark.parametrize("is_postponed", [False, True])
def test_a_late_accept_counts_while_a_third_call_runs(order, is_postponed):
    bench, first, second = interrupted(order)
    second.release(0, is_postponed=is_postponed)
    assert list(second.take()) == [0]
    assert first.say(0, Verdict.ACCEPT) == ErrorCode.INVALID_RECORD_STATE
    assert not second.say(0, Verdict.REJECT)
    assert totals(bench) == (1, 0)


def test_the_connection_of_a_handler_ends_when_its_machine_is_lost_for_the_duration_of_a_lock(monkeypatch):
    limits_ms = set()
    monkeypatch.setattr(Connection, "close_if_unreachable", lambda _, after_ms: limits_ms.add(after_ms))
    interrupted()
    assert limits_ms == {LOCK_MS}
