"""A slow rate goes on, and holds, while its coordinator changes more often than it makes a grant."""

from itertools import pairwise
from random import Random

import pytest

from broker.io.ages import UNKNOWN
from broker.io.cluster_time import ClusterTime
from broker.metadata.levels import RELEASE_0_7
from broker.node import joining
from chronik._jobs.limits import RATE
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_rates import Eager

INTERVAL_MS = 30_000
TERM_MS = 7_000


def started(nodes):
    bench = Bench({RATE: "1/30s"}, broker={"auto.leader.rebalance.enable": "false", "group.share.session.timeout.ms": "60000"}, nodes=nodes)
    bench.beat("a")
    bench.produce(50)
    bench.begun = []
    Eager(bench, 0, bench.begun)
    bench.until(lambda: bench.begun)
    return bench


@pytest.fixture
def bench():
    return started(nodes=3)


def coordinator_group(bench):
    process = bench.leader("__consumer_offsets")
    return process, process.member.replicas.get("__consumer_offsets", 0).group


def move(bench):
    process, group = coordinator_group(bench)
    target = group.leader % 3 + 1
    process.clock.run(lambda: group.transfer_leadership(target))
    bench.until(lambda: not group.serving)


def gaps_ms(bench):
    return [later - earlier for (earlier, _), (later, _) in pairwise(bench.begun)]


def test_jobs_begin_at_their_rate_while_the_coordinator_moves(bench):
    for _ in range(20):
        bench.wait(TERM_MS)
        move(bench)
    assert len(gaps_ms(bench)) >= 3
    assert all(INTERVAL_MS <= gap_ms < INTERVAL_MS + TERM_MS for gap_ms in gaps_ms(bench))


def test_a_coordinator_uses_the_stored_time_once_it_has_read_the_clocks(monkeypatch):
    passed_ms = ClusterTime.passed_ms
    are_clocks_read = True
    monkeypatch.setattr(ClusterTime, "passed_ms", lambda time: passed_ms(time) if are_clocks_read else UNKNOWN)
    bench = started(nodes=3)
    bench.wait(INTERVAL_MS // 2)
    are_clocks_read = False
    move(bench)
    bench.wait(TERM_MS)
    are_clocks_read = True
    bench.until(lambda: len(bench.begun) == 2)
    assert INTERVAL_MS <= gaps_ms(bench)[0] < INTERVAL_MS + TERM_MS


@pytest.mark.parametrize("nodes", [1, 3])
def test_jobs_begin_at_their_rate_while_all_nodes_restart(nodes):
    bench = started(nodes)
    processes = bench.cluster.nodes.values()
    for _ in range(12):
        bench.wait(TERM_MS)
        for process in processes:
            process.crash("all")
        for process in processes:
            process.start()
        bench.process = bench.leader("jobs")
        Eager(bench, 0, bench.begun)
    assert len(gaps_ms(bench)) >= 2
    assert min(gaps_ms(bench)) >= INTERVAL_MS


def test_nothing_is_stored_until_the_upgrade_is_finalized(monkeypatch):
    monkeypatch.setattr(joining, "FEATURE_LEVEL", RELEASE_0_7)
    bench = started(nodes=1)
    bench.wait(TERM_MS)
    assert bench.process.image.feature_level == RELEASE_0_7
    offsets = bench.process.member.replicas.get("__consumer_offsets", 0)
    before = offsets.high_watermark
    bench.until(lambda: len(bench.begun) == 2)
    assert offsets.high_watermark == before


@pytest.mark.parametrize("seed", range(examples(10)))
def test_no_job_begins_early_when_the_coordinator_goes_just_after_a_grant(bench, seed):
    random = Random(seed)
    for count in range(2, 5):
        bench.wait(random.randrange(INTERVAL_MS // 2))
        move(bench)
        bench.until(lambda count=count: len(bench.begun) >= count)
        bench.wait(random.choice((0, 5, 100, 2_000)))
        process, _ = coordinator_group(bench)
        if process is bench.process:
            move(bench)
        else:
            process.crash("all")
            process.start()
            bench.until(lambda process=process: process.serving)
    assert min(gaps_ms(bench)) >= INTERVAL_MS
