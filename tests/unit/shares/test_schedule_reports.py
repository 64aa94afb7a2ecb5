"""What the nodes report of a schedule, from the state in its topic. The schedule's group is `g`."""

import msgspec
import pytest

from broker.node.health.share_metrics import schedule_metrics
from chronik._jobs.schedules import HEADER, State
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from cli.ctl.lag import waiting_lines
from tests.unit.shares.bench import Bench

BILLING, SHOP = "a:1:cleanup#aaaaaa.111111:random", "b:2:cleanup#bbbbbb.222222:random"


@pytest.fixture(params=[1, 3])
def bench(request, monkeypatch):
    monkeypatch.setattr("broker.shares.reports.status.SCHEDULE_PREFIX", "g")
    bench = Bench(nodes=request.param)
    bench.create("g")
    bench.leader("g")
    bench.wait(2000)  # until the coordinator knows the leader
    bench.beat(BILLING, topics=["g"])
    return bench


def store(bench, header=None, **fields):
    bench.process = bench.leader("g")
    partition = bench.partition("g")
    state = State(**{"offset": partition.high_watermark, "rule": "every 1 d", "next_s": 86_400} | fields)
    batch = build_batch([Record(0, bench.wall_ms, None, b"null", [(HEADER, header or msgspec.json.encode(state))])])
    assert not bench.result(lambda done: partition.append(memoryview(batch), -1, done)).error


def times(bench):
    """Return the last success and the deadline, if they are exported."""
    bench.watched()
    states = bench.leader("__consumer_offsets").member.consumer_lag.schedules
    return [sample.value for family in schedule_metrics(states) for sample in family.samples]


def problems(bench):
    return [one.code for one in bench.watched().problems]


def test_the_times_follow_the_valid_state_also_without_members_and_after_a_restart(bench):
    assert times(bench) == []
    store(bench, b'{"offset":0,"rule":"every 1 d","next_s":86400,"ticked_s":0,"run":null,"is_ahead":false}')  # of 0.6.0
    assert times(bench) == [0, 90_000]
    store(bench, succeeded_s=500, owed_s=600, grace_s=60)
    for _ in range(20):
        store(bench, offset=1, succeeded_s=1)
    store(bench, b"\xff")
    bench.beat(BILLING, -1)
    assert times(bench) == [500, 660]
    bench.process = bench.leader("__consumer_offsets")
    bench.restart()
    bench.wait(2000)
    assert times(bench) == [500, 660]


def test_a_clash_is_a_problem_while_both_services_are_members(bench):
    bench.beat(SHOP, topics=["g"])
    store(bench, rivals=("#aaaaaa.", "#bbbbbb."))
    watched = bench.watched()
    assert watched.status == "failing"
    assert "in the processes a:1 and b:2" in waiting_lines(msgspec.to_builtins(watched))[0]
    bench.beat(SHOP, -1)
    assert (bench.watched().status, problems(bench)) == ("ok", [])


def test_a_tick_out_of_reach_is_a_problem_until_a_process_takes_that_back(bench):
    store(bench, is_out_of_reach=True)
    assert problems(bench) == ["schedule_clock"]
    store(bench)
    assert problems(bench) == []
