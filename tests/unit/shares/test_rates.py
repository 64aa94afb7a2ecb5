"""A rate holds for all members and partitions of a group together."""

from bisect import bisect_left
from collections import Counter
from random import Random

import pytest

from broker.coordinator.groups.share.rate_limiter import RateLimiter
from broker.metadata.builder import RESOURCE_GROUP
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_6, RELEASE_0_7
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.named_configs import NAMED_RESOURCES
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE, Entry, Rate, entry_for, read_entries, read_rate
from chronik._kafka.errors import KafkaError
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.jobs.wire import Wire, acquired, fetch_request
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_key_limits import reasons
from tests.unit.shares.test_order import ACCEPT, get, send
from tests.unit.shares.test_waiting import leader_of

LONG = {"max_wait_ms": 5000}


def most_in_a_period(times, period_ms):
    return max(bisect_left(times, time + period_ms) - place for place, time in enumerate(times))


class Eager:
    """A member that takes all it gets from one partition. It adds the time and partition of each job to `begun`."""

    def __init__(self, bench, index, begun):
        self.bench, self.index, self.begun, self.epoch = bench, index, begun, 0
        leads = (one for one in bench.cluster.nodes.values() if one.member.replicas.get("jobs", index).leadership()[1])
        self.wire = Wire(next(leads))
        self.fetch([])

    def fetch(self, offsets):
        acks = [(offset, offset, ACCEPT) for offset in offsets]
        self.wire.send(fetch_request(f"m{self.index}", self.epoch, self.bench.topic_id, [self.index], acks), self.answered)
        self.epoch += 1

    def answered(self, response):
        offsets = [offset for topic in response.responses for part in topic.partitions for offset, _ in acquired(part)]
        self.begun += [(self.bench.cluster.scheduler.now_us // 1000, self.index)] * len(offsets)
        self.bench.cluster.scheduler.at(1000, lambda: self.fetch(offsets))


@pytest.mark.parametrize("busy", [(0, 1, 2), (1,)])
@pytest.mark.parametrize(("text", "seconds"), [("5/s", 12), ("300/s", 4), ("3/2s", 25)])
def test_partitions_on_three_nodes_share_the_rate_and_use_it_up(text, seconds, busy):
    bench = Bench({RATE: text}, partitions=3, nodes=3)
    bench.beat("a")
    for index in busy:
        process = next(one for one in bench.cluster.nodes.values() if one.member.replicas.get("jobs", index).leadership()[1])
        bench.process = process
        bench.produce(2000, index=index)
    begun = []
    for index in range(3):
        Eager(bench, index, begun)
    bench.until(lambda: begun)
    bench.wait(1000 * seconds)
    rate = read_rate(text)
    assert most_in_a_period([time for time, _ in begun], rate.period_ms) <= rate.jobs
    assert len(begun) >= 0.95 * rate.jobs * 1000 * seconds / rate.period_ms
    assert min(Counter(index for _, index in begun).values()) > 0.7 * len(begun) / len(busy)


def test_a_slow_rate_is_ok_and_an_operator_can_change_it():
    bench = Bench({RATE: "jobs:1/h"}, broker={"group.share.record.lock.duration.ms": "1000"})
    send(bench, "abcde")
    member = bench.join()
    assert get(member) == [0]
    assert get(member, (0, ACCEPT), **LONG) == []
    for _ in range(2):
        assert get(member, **LONG) == []
        assert reasons(bench) == ("ok", [("rate_limit", 4)])
    bench.configure({RATE: "jobs:1/s"})
    assert get(member, **LONG) == [1]
    bench.configure({RATE: "none"})
    assert get(member, (1, ACCEPT)) == [2, 3, 4]


def test_neither_idle_time_nor_a_restart_gives_a_burst():
    bench = Bench({RATE: "1/10s"})
    member = bench.join()
    bench.wait(40_000)
    send(bench, "abc")
    assert get(member) == [0]
    assert get(member, (0, ACCEPT)) == []
    bench.restart()
    member = bench.join()
    assert get(member, **LONG) == []
    assert get(member, max_wait_ms=8000) == [1]


def test_a_burst_begins_at_once_and_comes_back_in_a_quiet_time_but_not_with_a_restart():
    bench = Bench({RATE: "20/m/burst5"})
    send(bench, "a" * 20)
    member = bench.join()
    assert get(member) == [0, 1, 2, 3, 4]
    assert get(member, *[(offset, ACCEPT) for offset in range(5)]) == []
    assert get(member, **LONG) == [5]
    assert get(member, (5, ACCEPT)) == []
    bench.wait(25_000)
    assert get(member) == [6, 7, 8, 9, 10]
    assert get(member, *[(offset, ACCEPT) for offset in range(6, 11)]) == []
    bench.restart()
    member = bench.join()
    assert get(member, **LONG) == [11]


@pytest.mark.slow
def test_partitions_share_a_burst_and_keep_the_rate_when_their_nodes_restart():
    bench = Bench({RATE: "20/4s/burst10"}, partitions=3, nodes=3)
    for index in range(3):
        leader_of(bench, index)
        bench.produce(200, index=index)
    begun = []
    for _ in range(3):
        bench.beat("a")
        before = len(begun)
        for index in range(3):
            leader_of(bench, index)
            Eager(bench, index, begun)
        bench.wait(9000)
        assert len(begun) - before >= 30
        for process in bench.cluster.nodes.values():
            process.crash("none")
            process.start()
        bench.until(lambda: all(one.serving for one in bench.cluster.nodes.values()))
    times = [time for time, _ in begun]
    assert most_in_a_period(times, 4000) == 20
    assert most_in_a_period(times, 300) in (10, 11)


@pytest.mark.parametrize("keys", [{}, {KEY_CONCURRENCY: "5"}])
@pytest.mark.parametrize(("text", "jobs"), [("1000/d", 1), ("2/s", 10)])
def test_a_starved_node_uses_its_tokens(text, jobs, keys):
    bench = Bench({RATE: text} | keys)
    member = bench.join()
    assert get(member) == []
    send(bench, "ab" * 5)
    bench.process.clock.turn_us = 250_000
    assert sum(len(get(member, max_wait_ms=500)) for _ in range(10)) == jobs


@pytest.mark.parametrize(
    ("level", "text", "message"),
    [(RELEASE_0_6, "jobs:1000/d/burst50", "upgrade finalize"), (RELEASE_0_7, "9/s/burst6", "which is 5"), (RELEASE_0_7, "9/s/burst0", "burst50")],
)
@pytest.mark.parametrize("setting", [RATE, RATE + DECLARED])
def test_a_burst_needs_the_finalized_upgrade_and_half_of_the_rate_at_most(setting, level, text, message):
    draft = Draft(MetadataImage(feature_level=level), ControllerPolicy())
    NAMED_RESOURCES[RESOURCE_GROUP].check(draft, "g", {setting: "burst:1000/d"}, {})
    with pytest.raises(KafkaError, match=message):
        NAMED_RESOURCES[RESOURCE_GROUP].check(draft, "g", {setting: text}, {})


@pytest.mark.parametrize(("limit", "following"), [({KEY_CONCURRENCY: "5"}, 50), ({KEY_LATEST: "true"}, 51)])
def test_the_next_job_is_chosen_when_the_rate_allows_it(limit, following):
    bench = Bench({RATE: "1/3s"} | limit)
    send(bench, "a" * 49 + "b")
    member = bench.join()
    (first,) = get(member)
    assert get(member, (first, ACCEPT)) == []
    send(bench, "cb")
    got = [offset for _ in range(2) for offset in get(member, **LONG)]
    assert following in got or get(member, **LONG) == [following]
    assert (49 in got) == (KEY_LATEST not in limit)


def test_a_topic_with_a_rate_is_not_passed_over_by_a_busy_one():
    bench = Bench({RATE: "jobs:100/s"})
    other_id = bench.create("mail")
    bench.beat("a", topics=["jobs", "mail"])
    send(bench, "a" * 10)
    batch = build_batch([Record(0, bench.wall_ms, None, b"")] * 10)
    bench.leader("mail")
    assert not bench.result(lambda done: bench.partition("mail").append(memoryview(batch), -1, done)).error
    wire, served = Wire(bench.process), Counter()
    for epoch in range(8):
        request = fetch_request("a", epoch, bench.topic_id, [0], max_records=1)
        request.topics += fetch_request("a", epoch, other_id, [0]).topics
        served.update(topic.topic_id for topic in bench.call(request, wire).responses if topic.partitions[0].acquired_records)
        bench.wait(1000)  # the job takes longer than credit lasts
    assert served[bench.topic_id] >= 3 and served[other_id] >= 3


def test_jobs_that_wait_for_a_lost_coordinator_are_not_ok(monkeypatch):
    bench = Bench({RATE: "100/s"})
    member = bench.join()
    assert get(member) == []  # the queue needs its coordinator to begin
    monkeypatch.setattr("broker.shares.base.cluster.Cluster.coordinator_of", lambda *_: -1)
    send(bench, "ab")
    assert get(member) == []
    assert reasons(bench) == ("warning", [("no_coordinator", 2)])


def random_rate(random):
    jobs = random.choice((1, 7, 100, 5000))
    half = (jobs + 1) // 2
    return Rate(jobs, random.choice((1000, 60_000, 86_400_000)), random.choice((1, half, random.randint(1, half))))


@pytest.mark.parametrize("seed", range(examples(100)))
def test_no_period_has_more_than_its_rate_however_partitions_ask_and_coordinators_change(seed):
    random = Random(seed)
    rate = random_rate(random)
    rate_limiter = RateLimiter(None)
    now_ms, times = 0, []
    for _ in range(1000):
        if random.random() < 0.01:
            rate_limiter = RateLimiter(now_ms)
        now_ms += random.choice((0, 1, 20, rate.period_ms // 50, rate.period_ms if random.random() < 0.05 else 3))
        wanted = random.choice((1, 10, 1000))
        grant = rate_limiter.ask(bytes([random.randrange(4)]), wanted, rate, now_ms)
        assert 0 <= grant.jobs <= wanted and (grant.pause_ms > 0) == (grant.jobs < wanted)
        times += [now_ms] * grant.jobs
    assert most_in_a_period(times, rate.period_ms) <= rate.jobs
    assert most_in_a_period(times, 1) <= rate.burst + 100 * rate.jobs / rate.period_ms


@pytest.mark.parametrize("seed", range(examples(100)))
def test_a_partition_gets_all_tokens_that_a_plain_model_allows(seed):
    """The model keeps each grant. Since any of them, at most the burst and the evenly spread rest of the rate may have begun."""
    random = Random(seed)
    rate = random_rate(random)
    period_ms = 1.02 * rate.period_ms
    rest_per_ms = (rate.jobs - rate.burst + 1) / period_ms
    rate_limiter = RateLimiter(None)
    now_ms, grants, loaded_ms = 0, [], -2 * period_ms
    for _ in range(300):
        if random.random() < 0.02:
            rate_limiter, grants, loaded_ms = RateLimiter(now_ms), [], now_ms + 100
        now_ms += rate.period_ms // random.choice((2, 10, 100, 100, 100))
        grants = [(time, jobs) for time, jobs in grants if time + rate.period_ms // 200 + period_ms > now_ms]
        limits = [rate.burst, rate.jobs - sum(jobs for _, jobs in grants)]
        limits += [rate.burst + (now_ms - time) * rest_per_ms - sum(jobs for _, jobs in grants[place:]) for place, (time, _) in enumerate(grants)]
        if now_ms < loaded_ms + period_ms:
            limits.append((now_ms - loaded_ms) * rest_per_ms - sum(jobs for _, jobs in grants))
        wanted = random.choice((1, 10, 10_000))
        jobs = rate_limiter.ask(b"", wanted, rate, now_ms).jobs
        assert jobs >= min(wanted, int(min(limits) - 1e-6))
        grants += [(now_ms, jobs)] if jobs else []


@pytest.mark.parametrize("burst", [1, 50, 500])
def test_a_backlog_gets_nearly_the_whole_rate_with_any_burst(burst):
    rate_limiter, rate = RateLimiter(0), Rate(1000, 60_000, burst)
    jobs = [rate_limiter.ask(b"", 1000, rate, now_ms).jobs for now_ms in range(0, 11 * 60_000, 50)]
    assert sum(jobs[len(jobs) // 11 :]) >= 0.97 * 10_000


def test_a_lowered_burst_leaves_no_debt():
    rate_limiter = RateLimiter(None)
    assert rate_limiter.ask(b"", 100, Rate(100, 60_000, 50), 0).jobs == 50
    assert [rate_limiter.ask(b"", 100, Rate(100, 60_000), now_ms).jobs for now_ms in (10, 700)] == [0, 1]


def test_a_partition_that_always_asks_second_gets_its_turn():
    rate_limiter, rate = RateLimiter(None), Rate(1, 1000)
    served = Counter()
    for now_ms in range(0, 50_000, 5000):
        for delay_ms, partition in enumerate((b"near", b"far")):
            served[partition] += rate_limiter.ask(partition, 1, rate, now_ms + delay_ms).jobs
    assert served == {b"near": 5, b"far": 5}


@pytest.mark.parametrize("seed", range(examples(50)))
def test_entries_and_rates_are_read_as_they_were_written(seed):
    random = Random(seed)
    jobs, units = random.randint(1, 10**9 - 1), random.randint(1, 9999)
    unit, unit_ms = random.choice([("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)])
    assert (read_rate(f"{jobs}/{unit}"), read_rate(f"{jobs}/{units}{unit}")) == (Rate(jobs, unit_ms), Rate(jobs, units * unit_ms))
    assert read_rate(f"{jobs}/{unit}/burst{units}") == Rate(jobs, unit_ms, units)
    entries = [Entry(random.choice(["", "a", "a.b", "5"]), f"{number + 1}/s") for number in range(random.randrange(5))]
    text = random.choice([",", ", "]).join(map(str, entries))
    assert read_entries(text) == entries
    fitting = [one for one in entries if one.topic == "a"] or [one for one in entries if not one.topic] or [None]
    assert entry_for("a", text) == fitting[-1]
    assert read_rate("".join(random.choices("0/s:x.- ", k=random.randrange(6)))) is None
