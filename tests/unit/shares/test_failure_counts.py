"""The counts by exception and the streaks of tasks are replicated with their queue, and stay small."""

from collections import Counter
from random import Random

import pytest

from broker.metadata.levels import RELEASE_0_7
from broker.node import joining
from broker.partition.share_failures import Failures
from broker.partition.shares import Progress, ShareCommand, ShareLog, decode_share_command, encode_share_command
from broker.shares.state.failure_tally import KINDS_MAX, STREAK_KEPT_MS, STREAKS_MAX, FailureTally
from broker.shares.state.ledger import Ledger
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.protocol._generated.delete_groups import DeleteGroupsRequest
from chronik._kafka.sharing import Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench, Member
from tests.unit.shares.test_failed_tasks import failed

DAY_MS = 86_400_000


def run_task(bench, member, task, exception=""):
    bench.produce()
    (offset,) = member.fetch(max_wait_ms=3000)
    reason = f"{exception} in {task}: no" if exception else ""
    assert not member.acknowledge((offset, offset, Verdict.ACCEPT, {"reason": reason, "task": task}))


def counts(bench):
    return {name: one.jobs for name, one in failed(bench).items()}


def stored(bench):
    return bench.partition().shares.groups["g"].failures


def replicate(ledger, log, whole=False, may_store=True):
    payload = encode_share_command(ShareCommand(log.number + 1, whole, [], {"g": ledger.take_change(whole, True, may_store)}, True))
    log.apply(decode_share_command(payload))
    return len(payload)


@pytest.mark.parametrize("seed", range(examples(20)))
def test_each_leader_has_the_counts_and_streaks_of_a_plain_model(seed):
    random = Random(seed)
    ledger, log = Ledger(Progress(0), Counter()), ShareLog()
    ended, streaks = Counter(), Counter()
    finalized_at = random.randrange(50)
    for step in range(200):
        task, exception = random.choice(("pay", "mail", "ship")), random.choice(("KeyError", "OSError"))
        if random.random() < 0.7:
            ledger.failures.add_ended(f"{exception} in {task}: no", range(step, step + 1), DAY_MS + step)
            ledger.failures.extend_streak(task, exception, 1, True, DAY_MS + step)
            ended[f"{exception} in {task}"] += 1
            streaks[task] += 1
        else:
            ledger.failures.note_success(task, DAY_MS + step)
            del streaks[task]
        if random.random() < 0.4:
            continue
        replicate(ledger, log, whole=random.random() < 0.1, may_store=step >= finalized_at)
        if random.random() < 0.3:
            log.restore(log.capture())
        if step < finalized_at:
            assert log.groups["g"].failures == Failures()
            continue
        successor = Ledger(log.groups["g"], Counter())
        assert {one.exception: one.jobs for one in successor.failures.ended(DAY_MS + step)} == ended
        assert {task: streak.jobs for task, streak in successor.failures.streaks.items()} == streaks
        ledger = random.choice((ledger, successor))


def test_a_year_with_ten_thousand_names_leaves_a_small_state_and_hides_no_lasting_failure():
    ledger, log = Ledger(Progress(0), Counter()), ShareLog()
    sizes = []
    for number in range(10_000):
        wall_ms = number * 365 * DAY_MS // 10_000 if number > 1000 else number
        for task in (f"task{number}", "pay"):
            ledger.failures.add_ended(f"KeyError in {task}: {'x' * 500}", range(number, number + 1), wall_ms)
            ledger.failures.extend_streak(task, "KeyError", 1, True, wall_ms)
        sizes.append(replicate(ledger, log))
        failures = log.groups["g"].failures
        assert len(failures.counts) <= KINDS_MAX + 1 and len(failures.streaks) <= STREAKS_MAX
    assert sorted(sizes)[-2] < 1000 and len(log.capture()) < 40_000
    assert failures.streaks["pay"].jobs > 8000
    ledger.failures.forget_old(wall_ms + STREAK_KEPT_MS)
    replicate(ledger, log)
    assert log.groups["g"].failures == Failures()


def test_the_metric_of_a_new_leader_begins_at_zero():
    first = FailureTally(Failures())
    first.add_attempts("KeyError", 7, 1000)
    replica = Failures()
    replica.apply(first.take_change(whole=False, may_store=True))
    second = FailureTally(replica)
    second.add_attempts("KeyError", 2, 2000)
    assert (first.attempts(2000), second.attempts(2000)) == ({"KeyError": 7}, {"KeyError": 2})


def test_counts_survive_a_change_of_leader_and_need_no_command_of_their_own():
    bench = Bench(nodes=3)
    member = bench.join()
    run_task(bench, member, "mail")
    commands = []
    for exception in ("", "KeyError", "KeyError"):
        before = bench.partition().shares.number
        run_task(bench, member, "pay", exception)
        commands.append(bench.partition().shares.number - before)
    assert commands == [1, 1, 1]
    bench.process.crash("none")
    bench.process = bench.leader("jobs")
    bench.leader("__consumer_offsets")
    bench.wait(3000)
    run_task(bench, Member(bench, "b"), "pay", "KeyError")
    assert counts(bench) == {"KeyError in pay": 3} and stored(bench).streaks["pay"].jobs == 3


def test_only_the_leader_has_the_counts_until_the_upgrade_is_finalized(monkeypatch):
    monkeypatch.setattr(joining, "FEATURE_LEVEL", RELEASE_0_7)
    bench = Bench()
    run_task(bench, bench.join(), "pay", "KeyError")
    assert counts(bench) == {"KeyError in pay": 1} and stored(bench) == Failures()


@pytest.mark.parametrize("operation", ["reset", "delete"])
def test_counts_begin_again_with_the_other_counters(operation):
    bench = Bench()
    member = bench.join()
    run_task(bench, member, "pay", "KeyError")
    member.acknowledge((0, 0, Verdict.ACCEPT), closing=True)
    bench.beat("a", epoch=-1)
    if operation == "delete":
        assert not bench.ask_coordinator(DeleteGroupsRequest(groups_names=["g"])).results[0].error_code
        bench.configure({"share.auto.offset.reset": "latest"})
    else:
        partition = alter.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=1)
        topic = alter.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[partition])
        assert not bench.ask_coordinator(alter.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic])).error_code
    member = bench.join("b")
    assert not member.fetch()
    run_task(bench, member, "mail", "OSError")
    bench.restart()
    assert counts(bench) == {"OSError in mail": 1} and list(stored(bench).streaks) == ["mail"]
