"""The state of share groups in the log: replay, compaction and retention."""

from collections import Counter
from random import Random

import pytest

from broker.partition.runs import Run
from broker.partition.shares import Change, Progress, ShareCommand, ShareLog
from broker.settings.groups import GroupSettings
from broker.shares.base.settings import ShareSettings
from broker.shares.state.acknowledgements import Acknowledgement
from broker.shares.state.ledger import Ledger
from chronik._kafka.errors import KafkaError
from chronik._kafka.sharing import Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench


@pytest.mark.parametrize("seed", range(examples(10)))
def test_runs_and_their_replay_agree_with_a_table_of_records(seed):
    random, settings = Random(seed), ShareSettings.of(GroupSettings(None, {}))
    ledger, log = Ledger(Progress(0), Counter()), ShareLog()
    ledger.admit(Run(0, 80))
    failures, holders = dict.fromkeys(range(80), 0), {}
    for number in range(1, 300):
        member = random.choice("ab")
        if (run := ledger.next_ready()) and random.random() < 0.4:
            assert run.first == min(failures.keys() - holders.keys())
            stop = min(run.stop, run.first + random.randint(1, 9))
            ledger.lock(member, stop, 0)
            holders |= dict.fromkeys(range(run.first, stop), member)
        first = random.choice([0, *holders])
        offsets, verdict = range(first, first + random.randint(1, 5)), random.choice([*Verdict, *[Verdict.RELEASE] * 5])
        arguments = member, [Acknowledgement(first, offsets.stop, verdict)], settings, 0, 0
        if any(holders.get(offset) != member for offset in offsets):
            with pytest.raises(KafkaError):
                ledger.acknowledge(*arguments)
        else:
            ledger.acknowledge(*arguments)
            for offset in () if verdict.keeps_lock else offsets:
                del holders[offset]
                failures[offset] += 1
                if verdict != Verdict.RELEASE or failures[offset] == 5:
                    del failures[offset]
        for dead in list(ledger.waiting.dead_runs()):
            ledger.finish_dead(dead.first, dead.stop)
        whole, paged = random.random() < 0.1, number > 30
        log.apply(ShareCommand(number, whole, [], {"g": ledger.take_change(whole, paged)}, paged))
        log.restore(log.capture())
        assert {offset: run.deliveries for run in log.groups["g"].runs for offset in range(run.first, run.stop)} == failures
        assert ledger.locked_records == len(holders)


def test_changes_after_a_removed_command_wait_for_the_whole_state():
    log = ShareLog()
    for number, whole, end_offset in [(1, True, 1), (3, False, 1), (4, False, 1), (5, True, 5), (6, False, 6)]:
        log.apply(ShareCommand(number, whole, [], {"g": Change(number, [])}))
        assert log.groups["g"].end_offset == end_offset


def test_compaction_removes_old_acknowledgements_and_waiting_records():
    bench = Bench({"share.redelivery.backoff.ms": 30_000}, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "9000"})
    bench.produce(key=b"stays")
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 1, Verdict.RELEASE))
    bench.produce(400)
    member.fetch()
    for offset in range(2, 402):
        assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
    assert len(bench.partition().shares.capture()) < 100
    bench.wait(31_000)
    job = bench.partition().group.log.read_job_at_offset(0, 1 << 20)
    job.run()
    assert max(entry.merged for entry in job.entries) > 300, "one range for the acknowledgements"
    bench.restart()
    member = bench.join()
    assert member.fetch() == {0: 2}
    assert not member.fetch((0, 0, Verdict.ACCEPT)) and bench.positions() == [(402, 0)]


def test_deleted_records_leave_the_queue(caplog):
    bench = Bench({"share.redelivery.backoff.ms": 900_000})
    bench.produce(10)
    member = bench.join()
    member.fetch(max_records=4, share_acquire_mode=1)
    member.acknowledge((0, 1, Verdict.RELEASE))
    assert not bench.result(lambda done: bench.partition().advance_log_start(8, done))
    assert bench.positions() == [(8, 4)], "locked records can still be finished"
    assert member.fetch() == {8: 1, 9: 1}
    assert not member.acknowledge((2, 3, Verdict.ACCEPT), (8, 9, Verdict.ACCEPT))
    stored = bench.partition().shares.groups["g"]
    assert (stored.start_offset, stored.totals.lost) == (10, 6)
    assert "has lost unfinished records of jobs-0" in caplog.text


@pytest.mark.parametrize("finished", [True, False])
def test_retention_warns_only_of_unfinished_records(finished, caplog):
    bench = Bench()
    bench.produce()
    member = bench.join()
    member.fetch()
    member.acknowledge((0, 0, Verdict.ACCEPT))
    if not finished:
        bench.produce()
    assert not bench.result(lambda done: bench.partition().advance_log_start(-1, done))
    assert not member.fetch() and ("has lost" in caplog.text) != finished


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_reads_and_seeks_pass_segments_of_acknowledgements(policy):
    topic = {"cleanup.policy": policy, "min.cleanable.dirty.ratio": "0", "segment.ms": "1000"}
    bench = Bench(topic=topic, broker={"log.retention.check.interval.ms": "500"})
    bench.produce(120, key=b"first")
    member = bench.join()
    member.fetch()
    between_ms = bench.wall_ms
    for offset in range(120):
        assert not member.acknowledge((offset, offset, Verdict.ACCEPT))
        bench.wait(100)
    assert policy == "compact" or any(one.first_offset == one.end_offset for one in bench.partition().segments()[:-1])
    bench.produce(value=b"behind them")
    bench.wait(5000)
    bench.restart()
    partition = bench.partition()
    assert bench.result(lambda done: partition.list_offset(between_ms, -1, False, lambda *found: done(found)))[2] == 120
    assert b"behind them" in b"".join(bench.result(lambda done: partition.read(120, 1, -1, False, True, done)).chunks)
    assert bench.join().fetch() == {120: 1}


def test_the_state_outlives_the_segments_of_its_commands():
    bench = Bench({"share.auto.offset.reset": "latest"}, {"retention.ms": "3000"}, {"log.retention.check.interval.ms": "500"})
    member = bench.join()
    member.fetch()
    bench.produce()
    member.fetch()
    member.acknowledge((0, 0, Verdict.ACCEPT))
    last_index = bench.partition().group.log.last_index
    bench.until(lambda: bench.partition().group.log.first_index > last_index)
    bench.restart()
    bench.produce()
    assert bench.join().fetch() == {1: 1}
