"""Groups with many members, long subscriptions or many open transactions stay within the limits of memory and time."""

from __future__ import annotations

import pytest

from broker.coordinator.groups import machine, offsets
from broker.io.steps import SEND, TURN
from chronik._kafka.errors import ErrorCode
from tests.unit.coordinator.support import Answer, Groups, marker
from tests.unit.security.support import steps

LIMIT_BYTES = 60_000
SNAPSHOT_BYTES_MAX = LIMIT_BYTES * 32 // 24


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> Groups:
    monkeypatch.setattr(machine, "STATE_BYTES_MAX", LIMIT_BYTES)
    return Groups()


@pytest.mark.parametrize(("topic", "metadata"), [("t", "m" * 1_000), ("t" * 249, "")], ids=["metadata", "topic"])
def test_transactions_cannot_fill_the_state_with_copies_of_a_known_offset(small: Groups, topic: str, metadata: str) -> None:
    small.commit_offset(1, topic=topic, metadata=metadata)
    errors = [small.commit_offset(2, topic=topic, metadata=metadata, producer=(producer, 0)) for producer in range(400)]
    assert (errors[0], errors[-1]) == (ErrorCode.NONE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    assert len(small.machine.capture()) < SNAPSHOT_BYTES_MAX
    small.inject(marker(0, 0, True))
    assert small.commit_offset(3, topic=topic, metadata=metadata, producer=(0, 0)) is ErrorCode.NONE


def test_the_offsets_of_one_transaction_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offsets, "TRANSACTION_OFFSETS_MAX", 2)
    groups = Groups()
    assert [groups.commit_offset(1, name, producer=(7, 0)) for name in "abcd"] == [ErrorCode.NONE] * 3 + [ErrorCode.MESSAGE_TOO_LARGE]
    assert groups.commit_offset(1, "d", producer=(8, 0)) is ErrorCode.NONE


@pytest.mark.parametrize("instance", [None, "static"])
def test_known_groups_cannot_fill_the_state_with_subscriptions(small: Groups, instance: str | None) -> None:
    members = {name: small.stable_group(1, name, instance=instance, session_ms=600_000)[0].member_id for name in "abcdef"}
    errors = []
    for name, member in members.items():
        joined = small.join(name, "" if instance else member, instance=instance, metadata=bytes(25_000)).value
        errors.append(joined.error or small.sync(joined, group=name).value.error)
    assert errors == [ErrorCode.NONE] * 2 + [ErrorCode.COORDINATOR_NOT_AVAILABLE] * 4


def test_a_join_does_not_look_at_the_strategies_of_all_members() -> None:
    groups = Groups()
    strategies = [str(number) for number in range(100)]
    member = groups.stable_group(100, protocols=strategies)[-1].member_id
    assert steps(lambda: groups.join(member=member, protocols=strategies)) < 5_000


def test_the_members_of_a_large_group_get_their_responses_in_several_turns() -> None:
    groups = Groups()
    leader, *others = groups.stable_group(TURN // SEND + 10)
    joins = [groups.join(member=one.member_id, metadata=b"new") for one in others]
    groups.machine.leave("g", [(leader.member_id, None)], Answer(), Answer().fail)
    assert sum(join.done for join in joins) == TURN // SEND
    groups.clock.turn()
    assert {join.value.generation_id for join in joins} == {2}


def test_a_heartbeat_that_waits_behind_the_session_timer_keeps_its_member() -> None:
    groups = Groups()
    (member,) = groups.stable_group(1)
    groups.commit_offset(1, generation=1, member=member.member_id, topic="old")
    groups.auto = False
    groups.machine.delete_offsets("g", [("old", 0)], Answer(), Answer().fail)
    groups.advance(9_000)
    beat: Answer[ErrorCode] = Answer()
    groups.machine.heartbeat("g", 1, member.member_id, None, beat)
    groups.advance(2_000)
    groups.commit()
    groups.advance(100)
    assert (beat.value, groups.state()) == (ErrorCode.NONE, "Stable")


def test_the_name_of_a_topic_counts_once_for_its_committed_offsets(small: Groups) -> None:
    assert {small.commit_offset(1, topic="t" * 249, partition=number) for number in range(800)} == {ErrorCode.NONE}


def test_at_the_limit_of_the_node_each_partition_can_still_be_in_one_transaction() -> None:
    groups = Groups()
    for partition in (0, 1):
        groups.commit_offset(1, partition=partition)
    groups.machine.offsets._has_room = lambda new: False
    errors = [groups.commit_offset(2, partition=producer % 2, producer=(producer, 0)) for producer in (0, 1, 0, 2)]
    assert errors == [ErrorCode.NONE] * 3 + [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS]


@pytest.mark.parametrize("copies", [True, False])
def test_offsets_count_before_they_are_applied(small: Groups, copies: bool) -> None:
    small.commit_offset(1, topic="t" * 249)
    small.auto = False
    for number in range(900):
        small.commit_later(1, topic="t" * 249, partition=0 if copies else number, producer=(number, 0))
    for number in range(100):
        small.commit_later(1, partition=number, metadata="m" * 1_000)
    small.auto = True
    small.commit()
    small.advance(1_000)
    assert LIMIT_BYTES // 2 < len(small.machine.capture()) < SNAPSHOT_BYTES_MAX
    assert small.machine.shard.coming_bytes == 0


def test_offsets_that_are_lost_with_the_leadership_no_longer_count(small: Groups) -> None:
    shard, small.auto = small.machine.shard, False
    for number in range(3):
        small.commit_later(1, partition=number)
        small.clock.turn()
    assert shard.coming_bytes
    small.fail_over(1, survives=False)
    assert shard.coming_bytes == 0
