"""The classic group protocol: join, sync, heartbeat, leave, static members, and failover of the coordinator."""

from __future__ import annotations

import pytest

from broker.coordinator.groups.config import MEMBERS_MAX, GroupConfig
from broker.coordinator.groups.group import Group
from broker.coordinator.groups.members import JoinRequest, JoinResult, Protocol
from broker.serving.large_requests import TOGETHER_MAX
from chronik._kafka.errors import ErrorCode
from tests.unit.coordinator.support import Groups, subscription


@pytest.fixture
def groups() -> Groups:
    return Groups()


class TestJoin:
    def test_a_new_group_waits_for_the_initial_delay(self, groups: Groups) -> None:
        first = groups.join()
        groups.advance(2_999)
        assert not first.done
        groups.advance(1)
        result = first.value
        assert (result.error, result.generation_id, result.protocol, result.protocol_type) == (ErrorCode.NONE, 1, "range", "consumer")
        assert result.leader == result.member_id and [m[0] for m in result.members] == [result.member_id]

    def test_joins_extend_the_initial_delay_up_to_the_rebalance_timeout(self, groups: Groups) -> None:
        first = groups.join(rebalance_ms=7_000)
        for _ in range(2):
            groups.advance(2_999)
            groups.join(rebalance_ms=7_000)
            groups.advance(1)
            assert not first.done
        groups.advance(999)
        assert not first.done
        groups.advance(1)
        assert first.value.generation_id == 1 and len(first.value.members) == 3

    def test_first_join_returns_member_id_required(self, groups: Groups) -> None:
        sent_back = groups.join(known=True).value
        assert sent_back.error is ErrorCode.MEMBER_ID_REQUIRED and sent_back.member_id.startswith("c-")
        again = groups.join(member=sent_back.member_id, known=True)
        groups.advance(3_000)
        assert again.value.error is ErrorCode.NONE and again.value.member_id == sent_back.member_id

    def test_unused_member_id_expires(self, groups: Groups) -> None:
        unused = groups.join(known=True, session_ms=10_000).value.member_id
        other = groups.join()
        groups.advance(3_000)
        assert other.value.generation_id == 1
        groups.advance(7_000)
        assert groups.join(member=unused, known=True).value.error is ErrorCode.UNKNOWN_MEMBER_ID

    @pytest.mark.parametrize("session_ms", [999, 1_800_001])
    def test_session_timeout_out_of_range_is_refused(self, groups: Groups, session_ms: int) -> None:
        assert groups.join(session_ms=session_ms).value.error is ErrorCode.INVALID_SESSION_TIMEOUT

    def test_join_with_member_id_of_unknown_group_is_refused(self, groups: Groups) -> None:
        assert groups.join(member="x").value.error is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.state() == "none"

    def test_join_without_common_protocol_is_refused(self, groups: Groups) -> None:
        groups.stable_group(1, protocols=("range", "roundrobin"))
        assert groups.join(protocols=("sticky",)).value.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assert groups.join(type="connect").value.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assert groups.join(protocols=()).value.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL

    def test_protocol_with_most_votes_is_chosen(self, groups: Groups) -> None:
        joins = [groups.join(protocols=p) for p in (("a", "b", "c"), ("b", "a"), ("b", "a", "d"))]
        groups.advance(60_000)
        assert {join.value.protocol for join in joins} == {"b"}

    def test_group_size_is_limited(self) -> None:
        groups = Groups(GroupConfig(members_max=2, initial_rebalance_delay_ms=0))
        groups.stable_group(2)
        assert groups.join().value.error is ErrorCode.GROUP_MAX_SIZE_REACHED
        assert groups.state() == "Stable"

    def test_members_that_do_not_rejoin_are_removed(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2, rebalance_ms=5_000)
        third = groups.join(rebalance_ms=5_000)
        assert groups.beat(1, leader.member_id) is ErrorCode.REBALANCE_IN_PROGRESS
        again = groups.join(member=leader.member_id, rebalance_ms=5_000)
        groups.advance(4_999)
        assert not third.done
        groups.advance(1)
        assert third.value.generation_id == again.value.generation_id == 2
        assert groups.beat(1, other.member_id) is ErrorCode.UNKNOWN_MEMBER_ID

    def test_rebalance_ends_when_all_members_joined(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2)
        again = [groups.join(member=leader.member_id), groups.join(member=other.member_id)]
        assert [one.value.generation_id for one in again] == [2, 2]

    def test_repeated_join_of_a_follower_returns_the_same_generation(self, groups: Groups) -> None:
        _, other = groups.stable_group(2)
        assert groups.join(member=other.member_id).value.generation_id == 1
        assert groups.state() == "Stable"
        groups.join(member=other.member_id, metadata=subscription("t", "u"))
        assert groups.state() == "PreparingRebalance"


class TestSync:
    def test_assignment_is_stored_before_members_get_it(self, groups: Groups) -> None:
        join = groups.join()
        groups.advance(3_000)
        groups.auto = False
        sync = groups.sync(join.value, {join.value.member_id: b"mine"})
        assert not sync.done and groups.state() == "CompletingRebalance"
        groups.commit()
        assert sync.value.assignment == b"mine" and groups.state() == "Stable"

    def test_join_waits_while_the_assignment_is_being_stored(self, groups: Groups) -> None:
        join = groups.join()
        groups.advance(3_000)
        groups.auto = False
        groups.sync(join.value, {join.value.member_id: b"mine"})
        second = groups.join()
        assert not second.done and groups.state() == "CompletingRebalance"
        groups.commit()
        assert groups.state() == "PreparingRebalance"

    def test_errors(self, groups: Groups) -> None:
        leader, _ = groups.stable_group(2)
        assert groups.sync(leader, group="other").value.error is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.sync(leader, member="x").value.error is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.sync(leader, generation=2).value.error is ErrorCode.ILLEGAL_GENERATION
        assert groups.sync(leader, type="connect").value.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assert groups.sync(leader, protocol="sticky").value.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assert groups.sync(leader).value.assignment == leader.member_id.encode()
        groups.join()
        assert groups.sync(leader).value.error is ErrorCode.REBALANCE_IN_PROGRESS

    def test_waiting_sync_fails_when_the_next_rebalance_begins(self, groups: Groups) -> None:
        joins = [groups.join(), groups.join()]
        groups.advance(6_000)
        follower = next(j.value for j in joins if j.value.leader != j.value.member_id)
        waiting = groups.sync(follower)
        assert not waiting.done
        groups.join()
        assert waiting.value.error is ErrorCode.REBALANCE_IN_PROGRESS

    def test_leader_that_never_syncs_is_removed(self, groups: Groups) -> None:
        joins = [groups.join(rebalance_ms=8_000, session_ms=60_000) for _ in range(2)]
        groups.advance(8_000)
        leader = next(j.value for j in joins if j.value.leader == j.value.member_id)
        follower = next(j.value for j in joins if j.value is not leader)
        waiting = groups.sync(follower)
        groups.advance(8_000)
        assert waiting.value.error is ErrorCode.REBALANCE_IN_PROGRESS
        assert groups.beat(1, leader.member_id) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.join(member=follower.member_id).value.leader == follower.member_id

    def test_failed_write_of_the_assignment_starts_another_rebalance(self, groups: Groups) -> None:
        join = groups.join()
        groups.advance(3_000)
        groups.refuse = ErrorCode.KAFKA_STORAGE_ERROR
        sync = groups.sync(join.value, {join.value.member_id: b"mine"})
        assert sync.value.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
        groups.refuse = None
        groups.advance(1)
        assert groups.state() == "PreparingRebalance"


class TestSessions:
    def test_member_without_heartbeats_is_removed(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2, session_ms=10_000, rebalance_ms=5_000)
        for _ in range(2):
            groups.advance(4_999)
            assert groups.beat(1, leader.member_id) is ErrorCode.NONE
        groups.advance(5_000)
        assert groups.beat(1, leader.member_id) is ErrorCode.REBALANCE_IN_PROGRESS
        assert groups.beat(1, other.member_id) is ErrorCode.UNKNOWN_MEMBER_ID

    def test_heartbeat_of_unknown_member_or_generation_is_refused(self, groups: Groups) -> None:
        leader = groups.stable_group(1)[0]
        assert groups.beat(1, leader.member_id, group="none") is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.beat(1, "x") is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.beat(0, leader.member_id) is ErrorCode.ILLEGAL_GENERATION

    def test_commit_extends_the_session(self, groups: Groups) -> None:
        leader = groups.stable_group(1, session_ms=10_000)[0]
        for offset in range(3):
            groups.advance(9_000)
            assert groups.commit_offset(offset, generation=1, member=leader.member_id) is ErrorCode.NONE

    def test_empty_group_is_stored_when_the_last_member_leaves(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2)
        assert groups.leave(leader.member_id) is ErrorCode.NONE
        assert groups.state() == "PreparingRebalance"
        assert groups.leave(other.member_id) is ErrorCode.NONE
        groups.clock.turn()
        assert groups.state() == "Empty"
        assert groups.leave(other.member_id) is ErrorCode.UNKNOWN_MEMBER_ID
        groups.fail_over(1)
        assert groups.state() == "Empty"
        join = groups.join()
        groups.advance(3_000)
        assert join.value.generation_id == 3, "generation ids continue after a failover"

    def test_timer_is_retried_while_the_lease_is_invalid(self, groups: Groups) -> None:
        groups.stable_group(1, session_ms=10_000, rebalance_ms=1_000)
        groups.lease = False
        groups.advance(11_000)
        groups.lease = True
        groups.advance(2_000)
        assert groups.state() == "Empty"


class TestStaticMembers:
    def test_restarted_static_member_keeps_its_assignment(self, groups: Groups) -> None:
        first = groups.stable_group(1, instance="i")[0]
        again = groups.join(instance="i").value
        assert again.error is ErrorCode.NONE and again.generation_id == 1 and again.member_id != first.member_id
        assert again.leader == again.member_id and again.skip_assignment
        assert groups.sync(again).value.assignment == first.member_id.encode()
        assert groups.beat(1, first.member_id, instance="i") is ErrorCode.FENCED_INSTANCE_ID
        assert groups.commit_offset(3, generation=1, member=first.member_id, instance="i") is ErrorCode.FENCED_INSTANCE_ID
        assert groups.beat(1, again.member_id, instance="i") is ErrorCode.NONE
        assert groups.beat(1, again.member_id, instance="j") is ErrorCode.UNKNOWN_MEMBER_ID

    def test_restarted_leader_without_skip_assignment_gets_the_old_leader_id(self, groups: Groups) -> None:
        first = groups.stable_group(1, instance="i")[0]
        again = groups.join(instance="i", can_skip=False).value
        assert again.leader == first.member_id and not again.members and not again.skip_assignment

    def test_restarted_static_member_with_other_protocols_starts_a_rebalance(self, groups: Groups) -> None:
        groups.stable_group(1, instance="i", protocols=("range",))
        again = groups.join(instance="i", protocols=("sticky",))
        assert again.value.generation_id == 2 and again.value.protocol == "sticky"

    def test_new_member_id_of_a_static_member_survives_failover(self, groups: Groups) -> None:
        first = groups.stable_group(1, instance="i")[0]
        again = groups.join(instance="i").value
        groups.fail_over(1)
        assert groups.beat(1, again.member_id, instance="i") is ErrorCode.NONE
        assert groups.sync(again).value.assignment == first.member_id.encode()

    def test_replaced_static_member_is_restored_when_the_write_fails(self, groups: Groups) -> None:
        first = groups.stable_group(1, instance="i")[0]
        groups.refuse = ErrorCode.KAFKA_STORAGE_ERROR
        assert groups.join(instance="i").value.error is ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert groups.beat(1, first.member_id, instance="i") is ErrorCode.NONE

    def test_second_process_with_the_same_instance_id_fences_the_first(self, groups: Groups) -> None:
        one = groups.join(instance="i")
        two = groups.join(instance="i")
        assert one.value.error is ErrorCode.FENCED_INSTANCE_ID
        groups.advance(60_000)
        assert two.value.error is ErrorCode.NONE

    def test_absent_static_member_stays_in_the_group(self, groups: Groups) -> None:
        groups.stable_group(1, instance="i", session_ms=30_000, rebalance_ms=5_000)
        other = groups.join(rebalance_ms=5_000)
        groups.advance(5_000)
        assert len(other.value.members) == 2 and other.value.leader == other.value.member_id

    def test_static_member_can_be_removed_by_instance_id(self, groups: Groups) -> None:
        groups.stable_group(1, instance="i")
        assert groups.leave("", "j") is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.leave("other", "i") is ErrorCode.FENCED_INSTANCE_ID
        assert groups.leave("", "i") is ErrorCode.NONE
        assert groups.state() == "Empty"


class TestFailover:
    def test_failover_needs_no_rebalance(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2)
        groups.fail_over(1)
        assert groups.state() == "Stable"
        for one in (leader, other):
            assert groups.beat(1, one.member_id) is ErrorCode.NONE
            assert groups.sync(one).value.assignment == one.member_id.encode()
            assert groups.commit_offset(5, generation=1, member=one.member_id) is ErrorCode.NONE

    def test_members_that_miss_the_new_coordinator_expire(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2, session_ms=10_000, rebalance_ms=5_000)
        groups.fail_over(1)
        groups.advance(9_999)
        assert groups.beat(1, leader.member_id) is ErrorCode.NONE
        groups.advance(1)
        assert groups.beat(1, leader.member_id) is ErrorCode.REBALANCE_IN_PROGRESS
        assert groups.beat(1, other.member_id) is ErrorCode.UNKNOWN_MEMBER_ID

    def test_waiting_requests_get_not_coordinator_on_failover(self, groups: Groups) -> None:
        join = groups.join()
        groups.fail_over(1)
        assert join.value.error is ErrorCode.NOT_COORDINATOR
        groups.advance(60_000)
        assert groups.state() == "none"

    @pytest.mark.parametrize("survives", [True, False])
    def test_assignment_in_flight_during_failover_is_stored_or_lost_as_a_whole(self, groups: Groups, survives: bool) -> None:
        join = groups.join()
        groups.advance(3_000)
        groups.auto = False
        sync = groups.sync(join.value, {join.value.member_id: b"mine"})
        groups.fail_over(2, survives)
        assert sync.value.error is ErrorCode.NOT_COORDINATOR
        again = groups.sync(join.value)
        assert again.value.error is (ErrorCode.NONE if survives else ErrorCode.UNKNOWN_MEMBER_ID)

    def test_deposed_coordinator_refuses_all_requests(self, groups: Groups) -> None:
        groups.stable_group(1)
        groups.fail_over(1)
        groups.leader = 1
        old = groups.shards[0]
        assert old.refusal() is ErrorCode.NOT_COORDINATOR
        groups.lease = False
        assert groups.shards[1].refusal() is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


class TestDescribe:
    def test_describe_returns_assignments_only_of_a_stable_group(self, groups: Groups) -> None:
        assert groups.machine.describe("g") is None
        leader = groups.stable_group(1)[0]
        found = groups.machine.describe("g")
        assert (found.protocol_type, found.protocol, found.members[0].assignment) == ("consumer", "range", leader.member_id.encode())
        assert found.members[0].client_host == "/127.0.0.1" and found.members[0].metadata == subscription("t")
        groups.join()
        found = groups.machine.describe("g")
        assert (found.state, found.protocol, found.members[0].assignment) == ("PreparingRebalance", "", b"")

    def test_list_includes_groups_that_only_commit_offsets(self, groups: Groups) -> None:
        groups.stable_group(1)
        groups.commit_offset(1, group="simple")
        listed = {one.group_id: (one.state, one.protocol_type) for one in groups.machine.list_groups()}
        assert listed == {"g": ("Stable", "consumer"), "simple": ("Empty", "")}


class TestFaultIsolation:
    """Neither a client's request nor a bug of the broker blocks the other members of a group."""

    @pytest.mark.parametrize("wish", ["client", "instance"])
    def test_member_id_of_the_longest_client_id_can_be_stored(self, groups: Groups, wish: str) -> None:
        leader = groups.stable_group(1, **{wish: "c" * 32_767})[0]
        assert len(leader.member_id) < 300
        groups.fail_over(1)
        instance = "c" * 32_767 if wish == "instance" else None
        assert groups.beat(1, leader.member_id, instance=instance) is ErrorCode.NONE

    @pytest.mark.parametrize("wish", [{"client": "c"}, {"instance": "c"}, {"type": "c"}, {"protocols": "c"}, {"member": "c"}, {"group": "c"}])
    def test_too_long_string_is_refused_before_anything_changes(self, groups: Groups, wish: dict[str, str]) -> None:
        leader = groups.stable_group(1)[0]
        name, value = next(iter(wish.items()))
        long = value * 32_768
        assert groups.join(**{name: (long,) if name == "protocols" else long}).value.error is ErrorCode.INVALID_REQUEST
        assert groups.beat(1, leader.member_id) is ErrorCode.NONE and groups.state() == "Stable"

    def test_subscriptions_are_limited_to_half_a_record(self, groups: Groups) -> None:
        leader = groups.stable_group(1, metadata=bytes(5 << 20))[0]
        assert groups.join(metadata=bytes(5 << 20)).value.error is ErrorCode.GROUP_MAX_SIZE_REACHED
        assert groups.beat(1, leader.member_id) is ErrorCode.NONE

    @pytest.mark.usefixtures("contained")
    def test_unexpected_error_restores_the_stored_group(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2)

        def broken(_: JoinResult) -> None:
            raise ValueError("a bug")

        request = JoinRequest("g", "", None, "c", "/h", 10_000, 60_000, "consumer", [Protocol("range", subscription("t"))], True, True)
        groups.machine.join(request, broken)
        groups.clock.turn()
        assert [groups.beat(1, one.member_id) for one in (leader, other)] == [ErrorCode.NONE] * 2
        assert groups.state() == "Stable"
        assert groups.leave(other.member_id) is ErrorCode.NONE
        assert groups.join(member=leader.member_id).value.generation_id == 2

    def test_rebalance_timeout_of_zero_does_not_spin(self, groups: Groups) -> None:
        """Only an absent static member is left, so the group waits until its session expires."""
        groups.stable_group(1, instance="i", rebalance_ms=1)
        dynamic = groups.join(rebalance_ms=1)
        groups.advance(1)
        assert groups.leave(dynamic.value.member_id) is ErrorCode.NONE
        before = groups.clock.timers_set
        groups.advance(1_000)
        assert groups.state() == "PreparingRebalance" and groups.clock.timers_set - before < 20


def test_timer_of_a_deleted_group_does_not_affect_its_successor(groups: Groups) -> None:
    """The deleted group has a timer for an unused member id. It fires during the deletion, and waits behind the first join of the new group."""
    groups.commit_offset(1)
    groups.join(known=True, session_ms=10_000)
    groups.advance(9_500)
    groups.auto = False
    deleted: list[object] = []
    groups.machine.delete_group("g", deleted.append, deleted.append)
    first = groups.join(known=True, session_ms=10_000)
    groups.advance(1_000)
    assert not deleted
    groups.auto = True
    groups.commit()
    groups.advance(100)
    assert deleted == [None]
    again = groups.join(member=first.value.member_id, known=True)
    groups.advance(3_000)
    assert again.value.error is ErrorCode.NONE


class TestLimits:
    def test_a_group_has_no_more_members_than_its_leader_can_assign(self) -> None:
        assert GroupConfig.parse({"group.max.size": 2**31 - 1}).members_max == MEMBERS_MAX == TOGETHER_MAX
        assert GroupConfig.parse({"group.max.size": 7}).members_max == 7

    def test_memory_of_members_is_limited_for_all_groups_together(self, groups: Groups) -> None:
        """Clients that join many groups, with large subscriptions, and are never heard of again."""
        groups.memory.limit_bytes = 1_000_000
        honest = groups.stable_group()
        refused = 0
        for number in range(100):
            joined = groups.join(group=f"g{number}", metadata=bytes(50_000), session_ms=30_000)
            refused += joined.done and joined.value.error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        assert 80 <= refused < 100
        assert groups.machine.rebalancer.members_bytes() < 1_000_000
        assert groups.beat(honest[0].generation_id, honest[0].member_id) is ErrorCode.NONE
        rejoined = groups.join(member=honest[0].member_id)
        assert not rejoined.done, "known members join again, which begins a rebalance"

    def test_memory_is_free_again_when_members_are_gone(self, groups: Groups) -> None:
        groups.memory.limit_bytes = 200_000
        for number in range(10):
            groups.join(group=f"g{number}", metadata=bytes(50_000), rebalance_ms=1_000)
        groups.advance(600_000)
        assert not groups.machine.rebalancer.groups
        joined = groups.join(metadata=bytes(50_000))
        groups.advance(3_000)
        assert joined.value.error is ErrorCode.NONE

    def test_member_ids_that_are_not_used_expire_after_a_minute(self, groups: Groups) -> None:
        unused = groups.join(known=True, session_ms=1_800_000).value.member_id
        assert groups.machine.rebalancer.groups
        groups.advance(60_000)
        assert not groups.machine.rebalancer.groups
        assert groups.join(member=unused, known=True).value.error is ErrorCode.UNKNOWN_MEMBER_ID

    def test_a_list_of_groups_does_not_restore_each(self, groups: Groups, monkeypatch: pytest.MonkeyPatch) -> None:
        """Tools ask for it every few seconds, also with thousands of groups."""
        groups.stable_group(group="led")
        left = groups.stable_group(1, group="left")[0]
        groups.leave(left.member_id, group="left")
        groups.commit_offset(1, "offsets")
        restored: list[object] = []
        monkeypatch.setattr(Group, "stored", lambda *stored: restored.append(stored))
        assert sorted(one[:3] for one in groups.machine.list_groups()) == [
            ("led", "consumer", "Stable"),
            ("left", "consumer", "Empty"),
            ("offsets", "", "Empty"),
        ]
        assert not restored
