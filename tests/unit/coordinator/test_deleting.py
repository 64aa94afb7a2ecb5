"""Large groups are deleted in steps, between which no other request changes them."""

from __future__ import annotations

from typing import Any

import pytest

from broker.coordinator.groups.deleting import STEP_BYTES, STEP_OFFSETS, Deleter
from chronik._kafka.errors import ErrorCode
from tests.unit.coordinator.support import CONFIG, TOPIC_ID, Answer, Groups, marker, subscription

MANY = 2 * STEP_OFFSETS + 1


def with_offsets(count: int, group: str = "g", **more: Any) -> Groups:
    groups = Groups()
    for partition in range(count):
        assert groups.commit_offset(1, group, partition=partition, **more) is ErrorCode.NONE
    groups.batches.clear()
    return groups


def begin_deletion(groups: Groups) -> Answer[None]:
    """The first tombstones are appended, but not committed."""
    answer: Answer[None] = Answer()
    groups.auto = False
    groups.machine.delete_group("g", answer, answer.fail)
    groups.clock.turn()
    groups.auto = True
    assert groups.pending and not answer.done
    return answer


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["request", "topic", "retention"])
@pytest.mark.parametrize(("name_bytes", "count"), [(1, MANY), (32_000, 20)])
def test_tombstones_are_written_in_small_batches(reason: str, name_bytes: int, count: int) -> None:
    name = "g" * name_bytes
    groups = with_offsets(count, name, expires=1)
    answer: Answer[None] = Answer()
    if reason == "request":
        groups.machine.delete_group(name, answer, answer.fail)
    elif reason == "topic":
        groups.machine.forget_topic("t", TOPIC_ID)
    else:
        groups.advance(CONFIG.retention_check_ms)
    groups.clock.turn()
    assert not groups.machine.state.entries and not groups.machine.shard.backlog.memory.used_bytes
    assert bool(answer.values) == (reason == "request")
    assert len(groups.batches) >= 3 and max(map(len, groups.batches)) < 2 * STEP_BYTES


@pytest.mark.slow
def test_a_commit_waits_for_the_end_of_the_deletion() -> None:
    groups = with_offsets(MANY)
    answer = begin_deletion(groups)
    groups.commit_later(7, partition=MANY - 1)
    groups.commit()
    groups.clock.turn()
    assert answer.values and groups.machine.fetchable("g") == {"t": [MANY - 1]}


@pytest.mark.slow
def test_a_transaction_that_ends_between_the_steps_does_not_keep_the_group() -> None:
    groups = with_offsets(MANY, producer=(42, 0))
    answer = begin_deletion(groups)
    groups.inject(marker(42, 0, True))
    groups.commit()
    groups.clock.turn()
    assert answer.values and not groups.machine.state.entries


@pytest.mark.slow
def test_the_next_coordinator_deletes_the_rest_when_the_client_retries() -> None:
    groups = with_offsets(MANY)
    answer = begin_deletion(groups)
    groups.fail_over(1)
    assert answer.failed is ErrorCode.NOT_COORDINATOR and not groups.shards[0].backlog.memory.used_bytes
    answer = begin_deletion(groups)
    groups.commit()
    groups.clock.turn()
    assert answer.values and not groups.machine.state.entries


def test_subscriptions_are_decoded_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    groups = Groups()
    groups.stable_group(5, metadata=subscription("t"))
    monkeypatch.setattr("broker.coordinator.groups.group.STEP_SUBSCRIPTION_BYTES", len(subscription("t")))
    steps = list(Deleter(groups.machine.state, groups.machine.rebalancer.find).delete_offsets("g", [("t", 0), ("u", 0)]))
    assert [step.again for step in steps] == [True] * 4 + [False]
    assert steps[-1].response == {("t", 0): ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, ("u", 0): ErrorCode.NONE}


@pytest.mark.slow
def test_a_check_that_deletes_nothing_waits_for_no_append() -> None:
    """The group's heartbeats wait meanwhile."""
    groups = with_offsets(MANY)
    groups.auto = False
    groups.commit_later(1, "other")
    groups.advance(CONFIG.retention_check_ms)
    assert groups.beat(1, "nobody") is ErrorCode.UNKNOWN_MEMBER_ID


def test_leadership_is_lost_before_the_first_step() -> None:
    groups = with_offsets(100)
    answer: Answer[None] = Answer()
    groups.machine.delete_group("g", answer, answer.fail)
    groups.fail_over(0)
    groups.clock.turn()
    assert answer.failed is ErrorCode.NOT_COORDINATOR and not groups.batches and not groups.machine.shard.backlog.memory.used_bytes
