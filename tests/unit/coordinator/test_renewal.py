"""Readers of the internal topics find the newest record of every key after old segments are deleted."""

from __future__ import annotations

import pytest

from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.runtime.renewal import KEYS_AT_ONCE, STEP_RECORDS
from broker.coordinator.transactions.records import decode_key
from broker.io.ages import Ages
from broker.partition.config import TopicConfig
from broker.replicas.retention import Retention
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import read_batches
from tests.support.examples import examples
from tests.unit.coordinator.support import Answer, Groups, marker
from tests.unit.coordinator.transaction_world import Client, World


def renew(groups, offset):
    answer = Answer()
    groups.machine.shard.renew(offset, answer)
    groups.advance(1)
    return answer


def newest(groups, start):
    return {one.key: (one.value, one.headers) for one in read_batches(b"".join(groups.batches)) if one.offset >= start}


@pytest.mark.slow
@pytest.mark.parametrize("restart", [False, True])
def test_live_records_are_copied_unchanged_and_once(restart):
    groups = Groups()
    member = groups.stable_group(group="members")[0]
    for number in range(KEYS_AT_ONCE + 1):
        groups.commit_offset(number, f"idle-{number}", expires=1 << 60 if number % 2 else -1)
    for number in range(STEP_RECORDS + 100):
        groups.commit_offset(number, partition=number)
    start = groups.end_offset
    groups.commit_offset(9)
    expected = newest(groups, 0)
    if restart:
        groups.restart(1)
        groups.fail_over(1)
    assert renew(groups, start).value and renew(groups, start).value
    assert newest(groups, start) == expected and groups.end_offset == start + len(expected)
    assert groups.beat(member.generation_id, member.member_id, "members") is ErrorCode.NONE
    assert len({shard.capture() for shard in groups.shards}) == 1


def test_a_copy_does_not_replace_a_commit_in_flight():
    groups = Groups()
    groups.commit_offset(1)
    groups.commit_later(2)
    assert renew(groups, 1).value
    assert (groups.fetch().offset, groups.end_offset) == (2, 2)


@pytest.mark.parametrize("commit", [True, False])
def test_a_copy_does_not_replace_the_offset_of_an_open_transaction(commit):
    groups = Groups()
    groups.commit_offset(1)
    groups.commit_offset(2, producer=(5, 0))
    assert renew(groups, 2).value
    groups.inject(marker(5, 0, commit))
    assert renew(groups, 2).value
    assert groups.fetch().offset == (2 if commit else 1) and len(newest(groups, 3)) == 1


def test_a_refused_copy_fails_the_pass():
    groups = Groups()
    groups.commit_offset(1)
    groups.refuse = ErrorCode.NOT_ENOUGH_REPLICAS
    assert renew(groups, 1).value is False


@pytest.mark.parametrize("seed", range(examples(4)))
def test_idle_transactional_ids_stay_readable_and_copying_comes_to_rest(seed):
    world = World(seed, bumps=bool(seed & 1), loss=0)
    one = world.replicated[TRANSACTIONS_TOPIC, 0]
    for replica in one.replicas.values():
        replica.configure(TopicConfig(segment_bytes=1_000))
    idle = {f"idle-{number}" for number in range(30)}
    for name in sorted(idle):
        world.services[one.leader].init_producer(name, 60_000, None, lambda answer: None)
    retention = Retention(1, lambda: Ages(world.clock.now_ms()))

    def check():
        partition = one.replicas[one.leader]
        retention.run(world.clock.now_ms(), {partition.group_id: partition})

    client = Client(world)
    client.between = check
    client.init()
    for number in range(30):
        client.transfer(f"t{number}", commit=number % 3 > 0)
        if number % 10 == 5:
            world.fail_over((TRANSACTIONS_TOPIC, 0))
    partition, ends, found = one.replicas[one.leader], [], []
    for _ in range(10):
        check()
        world.clock.advance(1_000)
        ends.append(partition.high_watermark)
    world.check()
    client.check()
    partition.read(partition.log_start_offset, 1 << 24, -1, False, True, found.append)
    assert partition.log_start_offset > len(idle) and ends[3] == ends[-1]
    assert {decode_key(record.key) for record in read_batches(b"".join(found[0].chunks))} == idle | {"tx"}
