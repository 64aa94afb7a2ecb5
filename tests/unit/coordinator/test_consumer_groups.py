"""Consumer groups (KIP-848) on three replicas in memory. Topic "t" has two partitions."""

from dataclasses import replace
from functools import partial

import msgspec
import pytest

from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode
from tests.unit.coordinator.consumers import FIRST, SECOND, Consumers
from tests.unit.coordinator.support import assignment


@pytest.fixture
def groups():
    return Consumers()


def test_a_partition_moves_after_its_owner_has_given_it_up_also_across_a_failover(groups):
    groups.hand_over()
    groups.restart(1)
    groups.fail_over(1)
    assert (groups.ask("a", 2), groups.ask("b", 3), groups.group.state_name()) == ((2, None), (3, None), "Reconciling")
    assert groups.send("b", 3).value.interval_ms == 100
    assert groups.ask("a", 2, owned={FIRST}) == (3, None)
    assert (groups.ask("b", 3), groups.group.state_name()) == ((3, {SECOND}), "Stable")
    end = groups.end_offset
    assert (groups.send("b", 3).value.interval_ms, groups.end_offset) == (5000, end)


def test_the_previous_epoch_is_accepted_only_with_assigned_partitions(groups):
    groups.hand_over()
    groups.send("a", 2, owned={FIRST})
    assert groups.ask("a", 2, owned={FIRST}) == groups.ask("a") == (3, {FIRST})
    assert groups.ask("a", 2, owned={FIRST, SECOND}) == groups.ask("a", 1) == groups.ask("a", 4) == ErrorCode.FENCED_MEMBER_EPOCH


@pytest.mark.parametrize("producer", [(-1, -1), (7, 0)])
def test_commits_with_an_older_epoch_kip_1251(groups, producer):
    commit = partial(groups.commit_offset, 5, producer=producer)
    groups.hand_over()
    assert commit(generation=2, member="a", partition=1) == 0
    groups.send("a", 2, owned={FIRST})
    groups.send("b", 3)
    groups.fail_over(1)
    assert commit(generation=2, member="a") == 0
    for epoch, member, partition in ((2, "a", 1), (2, "b", 1), (4, "a", 0)):
        assert commit(generation=epoch, member=member, partition=partition) == ErrorCode.STALE_MEMBER_EPOCH
    assert commit() == (ErrorCode.UNKNOWN_MEMBER_ID if producer[0] < 0 else 0)


def test_rebalance_timeout_and_the_session_timeout_of_the_group(groups):
    groups.image = replace(groups.image, group_configs={"g": {"consumer.session.timeout.ms": "50000"}})
    groups.hand_over()
    groups.advance(19_000)
    assert groups.ask("a", 2) == (2, None)
    groups.advance(1_100)
    assert (groups.ask("a", 2), groups.ask("b", 3)) == (ErrorCode.UNKNOWN_MEMBER_ID, (4, {FIRST, SECOND}))
    groups.advance(49_000)
    assert groups.group.is_stable()
    groups.advance(1_100)
    assert not groups.machine.members_bytes()


def test_a_static_member_restarts_without_a_rebalance(groups):
    joined = groups.ask("a", instance_id="i")
    assert groups.ask("b", instance_id="i") == ErrorCode.UNRELEASED_INSTANCE_ID
    assert groups.ask("a", -2, instance_id="i") == (-2, None)
    assert groups.ask("b", instance_id="i") == joined
    assert groups.ask("a", 2, instance_id="i") == ErrorCode.FENCED_INSTANCE_ID
    assert groups.leave("", "i") == 0 and groups.group.is_empty()


def test_assignments_are_batched_but_unsubscribing_is_not(groups):
    del groups.settings["group.consumer.assignment.interval.ms"]
    groups.send("a")
    assert (groups.ask("b"), groups.group.state_name()) == ((2, set()), "Assigning")
    assert groups.ask("a", 2, topics=frozenset(), owned=set()) == (2, set())
    groups.advance(1_000)
    assert groups.ask("b", 2) == (4, {FIRST, SECOND})


def test_a_pattern_follows_the_visible_topics_in_steps(groups):
    ask = partial(groups.ask, "a", topics=frozenset(), pattern="[tu]", visible=lambda name: name != "u")
    assert ask() == (2, {FIRST, SECOND})
    groups.set_topics(**{f"x{number}": 1 for number in range(2_000)}, u=1)
    assert ask() == (3, set()) and groups.group.subscriptions.matches == {"[tu]": {"t"}}
    groups.advance(100)
    assert groups.group.subscriptions.matches == {"[tu]": set()}
    groups.set_topics(t=1, u=1)
    assert ask()[1] == {FIRST}


def test_heartbeats_share_appends_and_wait_for_earlier_ones(groups):
    groups.send("a")
    groups.auto = False
    answers = [groups.send(name) for name in "bbcde"]
    assert not any(answer.done for answer in answers)
    for _ in range(2):
        groups.commit()
        groups.clock.turn()
    assert [answer.value.epoch for answer in answers] == [3, 3, 4, 5, 6]


def test_a_refused_append_takes_the_changes_behind_it_along(groups):
    groups.hand_over()
    groups.auto = False
    answers = [groups.send("a", 2, owned={FIRST}), groups.send("b", 3)]
    _, done = groups.pending.pop()
    done(AppendResult(ErrorCode.KAFKA_STORAGE_ERROR))
    groups.clock.turn()
    assert [answer.failed for answer in answers] == [ErrorCode.COORDINATOR_NOT_AVAILABLE] * 2 and not groups.pending
    assert groups.ask("b", 3, rebalance_timeout_ms=20_000) == (3, set())


def test_a_large_group_is_not_loaded_again_for_each_refused_write(groups):
    for number in range(60):
        groups.send(str(number))
    groups.refuse = ErrorCode.NOT_ENOUGH_REPLICAS
    assert (groups.ask("a"), groups.ask("b")) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    groups.refuse = None
    groups.advance(100)
    assert groups.ask("b") == (62, set())


def test_a_new_coordinator_loads_many_groups_in_steps(groups):
    for name in ("g", *map(str, range(50))):
        groups.send("a", group=name)
    groups.fail_over(1)
    assert groups.ask("b") == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    groups.advance(1)
    assert groups.ask("b") == (3, set())


def test_limits_of_members_and_memory(groups):
    groups.settings["group.consumer.max.size"] = 1
    groups.memory.limit_bytes = 10_000
    groups.set_topics(t=100)
    assert groups.ask("a", topics=frozenset(map(str, range(100)))) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert (groups.ask("a"), groups.ask("b")) == ((1, set()), ErrorCode.GROUP_MAX_SIZE_REACHED)
    groups.memory.limit_bytes = 100_000
    assert len(groups.ask("a", 1)[1]) == 100


def test_offsets_expire_from_the_departure_of_the_last_member_and_nothing_remains(groups):
    groups.send("a", pattern="t")
    groups.commit_offset(5, generation=2, member="a")
    for _ in range(4):
        groups.advance(40_000)
        groups.send("a", 2)
    assert {record.key for record in groups.machine.records_below("g", groups.end_offset)} > groups.group.keys
    groups.send("a", -1)
    groups.advance(90_000)
    assert groups.fetch().offset == 5
    groups.advance(20_000)
    assert (groups.group, groups.machine.state.size_bytes, msgspec.msgpack.decode(groups.machine.capture())) == (None, 0, [1, []])


def test_a_refused_classic_join_does_not_shorten_the_retention_of_offsets(groups):
    groups.send("a", pattern="t")
    groups.commit_offset(5, generation=2, member="a")
    for _ in range(4):
        groups.advance(40_000)
        groups.send("a", 2)
    groups.send("a", -1)
    groups.join(session_ms=1)
    groups.advance(90_000)
    assert groups.fetch().offset == 5
    groups.advance(20_000)
    assert groups.machine.state.size_bytes == 0


def classic_member(groups, strategy="range", user_data=b""):
    joined = groups.join(protocols=[strategy])
    groups.advance(3_000)
    groups.sync(joined.value, {joined.value.member_id: assignment("t", [0, 1], user_data)})
    return joined.value.member_id


def test_conversion_in_both_directions(groups):
    def rejoin():
        return groups.sync(groups.join(member=old).value).value.assignment

    old = classic_member(groups)
    assert groups.ask("new") == (2, set())
    assert groups.commit_offset(5, generation=1, member=old) == 0
    assert (groups.beat(1, old), rejoin(), groups.beat(2, old)) == (ErrorCode.REBALANCE_IN_PROGRESS, assignment("t", [0]), 0)
    assert groups.join(protocols=["other"]).value.error == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert groups.ask("new", 2) == (2, {SECOND})
    groups.send("new", -1)
    assert (groups.beat(2, old), rejoin()) == (ErrorCode.REBALANCE_IN_PROGRESS, assignment("t", [0, 1]))
    assert groups.beat(3, old) == ErrorCode.REBALANCE_IN_PROGRESS
    assert (groups.join(member=old).value.leader, groups.machine.state.entries["g"].managed, groups.fetch().offset) == (old, None, 5)


@pytest.mark.parametrize("reason", ["policy", "user data", "assignor", "disk"])
def test_a_refused_conversion_leaves_the_classic_group_working(groups, reason):
    old = classic_member(groups, "own", b"data" if reason == "user data" else b"")
    groups.settings["group.consumer.migration.policy"] = "downgrade" if reason == "policy" else "UPGRADE"
    groups.refuse = ErrorCode.KAFKA_STORAGE_ERROR if reason == "disk" else None
    assert groups.send("new", assignor="unknown" if reason == "assignor" else None).failed
    assert (groups.state(), groups.beat(1, old), len(groups.machine.managed._timers)) == ("Stable", 0, 0)


def test_a_refused_conversion_does_not_disturb_a_rebalance(groups):
    waiting = groups.join()
    assert groups.ask("new", assignor="unknown") == ErrorCode.UNSUPPORTED_ASSIGNOR
    groups.advance(3_000)
    assert waiting.value.error == 0
