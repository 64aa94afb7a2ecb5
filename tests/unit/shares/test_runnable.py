"""The metric by which workers are scaled counts only jobs that they hold, or that a further one could begin."""

import pytest

from broker.node.health.share_metrics import runnable_metric
from chronik._jobs.limits import KEY_CONCURRENCY, RATE
from chronik._jobs.settings import PAUSED_TOPICS
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_order import ACCEPT, get, send


def runnable(bench):
    bench.watched()
    (sample,) = runnable_metric(bench.leader("__consumer_offsets").member.consumer_lag.runnable).samples
    assert sample.labels == {"group": "g", "topic": "jobs"}
    return sample.value


@pytest.mark.parametrize(("rate", "jobs"), [("none", 100), ("1000/d", 1), ("1000/d/burst50", 50), ("20/s", 21), ("500/s", 100)])
def test_before_the_first_worker_all_jobs_count_that_the_rate_allows(rate, jobs):
    bench = Bench({RATE: rate}, {"share.group.id": "g"})
    bench.produce(100)
    assert runnable(bench) == jobs


def test_of_the_jobs_that_wait_for_the_rate_only_one_keeps_a_worker():
    bench = Bench({RATE: "1000/d/burst3"})
    send(bench, "a" * 100)
    member = bench.join()
    assert get(member) == [0, 1, 2]
    assert runnable(bench) == 3
    assert get(member, *[(offset, ACCEPT) for offset in range(3)]) == []
    assert runnable(bench) == 1


def test_paused_jobs_do_not_count():
    bench = Bench()
    send(bench, "abcde")
    member = bench.join()
    assert get(member, max_records=2) == [0, 1]
    assert runnable(bench) == 5
    bench.configure({PAUSED_TOPICS: "jobs"})
    assert runnable(bench) == 2
    assert get(member, (0, ACCEPT), (1, ACCEPT)) == []
    assert runnable(bench) == 0


def test_a_key_counts_no_more_jobs_than_it_has_slots():
    bench = Bench({KEY_CONCURRENCY: "2"})
    send(bench, "abc" * 30)
    assert get(bench.join(), max_records=1) == [0]
    assert runnable(bench) == 6


def test_jobs_beyond_the_limit_of_locks_do_not_count():
    bench = Bench({"share.partition.max.record.locks": "100"})
    bench.produce(300)
    assert len(get(bench.join(), max_records=300)) == 100
    assert runnable(bench) == 100
