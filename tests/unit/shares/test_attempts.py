"""Members that count calls: what uses up an attempt, the turns of retries and new records, and jobs that only run."""

from random import Random

import pytest

from broker.node.parts.consumer_lag import Waiting
from chronik._kafka.sharing import Ending, Verdict
from cli.ctl.lag import waiting_lines
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_order import OFF, ON, get, send
from tests.unit.shares.test_prefetching import LIMIT, Worker, queue

AFTER_AN_ELECTION = {"max_wait_ms": 2500}


class Handler(Worker):
    timeout_ms = 0

    def request(self, *acks, **fields):
        return super().request(*acks, counts_calls=True, call_timeout_ms=self.timeout_ms, **fields)

    def take(self, **fields):
        """(attempt, ending) by offset."""
        self.fetch(**fields)
        spans = [one for part in self.parts for one in part.acquired_records]
        return {offset: (one.delivery_count, one.ending) for one in spans for offset in range(one.first_offset, one.last_offset + 1)}

    def release(self, *offsets, delay_ms=0, is_postponed=False):
        note = {"delay_ms": delay_ms, "is_postponed": is_postponed}
        assert not self.acknowledge(*((offset, offset, Verdict.RELEASE, note) for offset in offsets))


@pytest.mark.parametrize("seed", range(examples(5)))
def test_only_calls_that_fail_or_crash_count(seed):
    random = Random(seed)
    bench = queue(6)
    expected = dict.fromkeys(range(6), (1, Ending.NONE))
    for _ in range(25):
        handler = Handler(bench, "a")
        assert handler.take(**AFTER_AN_ELECTION) | handler.take() == expected
        for offset, (attempt, ending) in expected.items():
            has_begun = ending >= Ending.INTERRUPTED and random.random() < 0.5
            if has_begun:
                assert not handler.say(offset, Verdict.BEGIN)
            match random.choice(("fail", "postpone", "hold")):
                case "fail":
                    handler.release(offset)
                    expected[offset] = attempt + 1, Ending.NONE
                case "postpone":
                    handler.release(offset, is_postponed=True)
                    expected[offset] = attempt, Ending.POSTPONED if has_begun else max(ending, Ending.POSTPONED)
                case "hold":
                    expected[offset] = (attempt + 1, Ending.CRASHED) if has_begun else (attempt, max(ending, Ending.INTERRUPTED))
        handler.die()
        if random.random() < 0.15:
            bench.restart()
    assert max(expected.values())[0] > LIMIT, "the group's limit is not for such members"


def test_before_the_upgrade_is_finalized_deliveries_count_and_no_ending_is_stored(monkeypatch):
    monkeypatch.setattr("broker.shares.base.context.is_finalized", lambda *_: False)
    bench = queue(2)
    handler = Handler(bench, "a")
    assert handler.take() == dict.fromkeys((0, 1), (1, Ending.UNKNOWN))
    handler.release(0, is_postponed=True)
    handler.die()
    assert [(run.deliveries, run.ending) for run in bench.partition().shares.groups["g"].runs] == [(1, 0), (1, 0)]


def test_a_postponed_record_keeps_its_key_under_a_new_leader():
    bench = Bench(ON)
    bench.beat("a")
    send(bench, "aab")
    handler = Handler(bench, "a")
    assert get(handler) == [0, 2]
    handler.release(0, delay_ms=20_000, is_postponed=True)
    bench.restart()
    handler = Handler(bench, "a")
    assert get(handler, **AFTER_AN_ELECTION) == [2]
    bench.wait(20_000)
    assert handler.take() == {0: (1, Ending.POSTPONED)}


@pytest.mark.parametrize("order", [ON, OFF])
def test_retries_that_hang_leave_half_of_the_places_to_new_records(order):
    failing = 700
    bench = Bench(order)
    bench.beat("a")
    send(bench, [str(key) for key in range(failing)])
    handler = Handler(bench, "a")
    while offsets := get(handler):
        for offset in offsets:
            handler.release(offset, delay_ms=20_000)
    bench.wait(21_000)
    send(bench, [f"new {key}" for key in range(20)])
    held = [offset for _ in range(10) for offset in get(handler, max_records=1)]
    new = [offset for offset in held if offset >= failing]
    assert len(new) == len(held) - len(new) == 5
    for _ in range(15):
        new += get(handler, (new.pop(0), Verdict.ACCEPT), max_records=1)
    assert new == list(range(failing + 15, failing + 20))
    assert len(get(handler, max_records=100)) == 100, "without new records, retries get all places"


@pytest.mark.parametrize(("timeout_ms", "status"), [(0, "warning"), (5_000, "warning"), (600_000, "ok")])
def test_a_queue_whose_locks_are_only_renewed_names_its_oldest_job(monkeypatch, timeout_ms, status):
    monkeypatch.setattr(Handler, "timeout_ms", timeout_ms)
    bench = queue(5)
    handler = Handler(bench, "a")
    assert get(handler, max_records=3) == [0, 1, 2]
    assert not handler.say(0, Verdict.ACCEPT)
    assert bench.watched().status == "ok"
    for _ in range(8):
        bench.wait(10_000)
        bench.beat("a")
        assert not handler.acknowledge((1, 2, Verdict.RENEW), is_renew_ack=True)
    assert bench.watched().status == status
    assert bench.watched().waiting == (() if status == "ok" else (Waiting("jobs", "long_running", 2, 0, 1),))
    handler.release(2)
    assert bench.watched().status == "ok"


def test_the_command_names_the_job():
    (line,) = waiting_lines({"waiting": [{"topic": "jobs", "reason": "long_running", "records": 2, "partition": 3, "offset": 17}]})
    assert line.startswith("2 jobs running in jobs, the oldest at offset 17 of partition 3 (long_running): members only renew")
