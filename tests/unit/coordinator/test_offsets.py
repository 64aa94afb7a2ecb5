"""Committed offsets: permission to commit, fetches, transactions, deletion, expiry, and equal replicas."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.deleting import Deleter
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.machine import Outcome
from broker.coordinator.runtime.size_limit import RECOUNT_MS
from broker.io.steps import LOOK, TURN
from broker.metadata.levels import RELEASE_0_9
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.pause import RETENTION_PAUSE
from tests.unit.coordinator.support import TOPIC_ID, WALL_MS, Answer, Groups, marker, subscription

DAY_MS = 86_400_000


@pytest.fixture
def groups() -> Groups:
    return Groups()


class TestCommit:
    def test_commit_responds_after_the_record_is_committed(self, groups: Groups) -> None:
        groups.auto = False
        answer = groups.commit_later(7)
        groups.clock.turn()
        assert not answer.done and groups.fetch().offset == -1
        groups.commit()
        assert answer.value == {("t", 0): ErrorCode.NONE}
        assert groups.fetch() == (7, 7, "m", ErrorCode.NONE)

    def test_commits_do_not_wait_for_each_other_and_share_an_append(self, groups: Groups) -> None:
        groups.auto = False
        answers = [groups.commit_later(offset) for offset in range(5)]
        groups.clock.turn()
        assert len(groups.pending) == 1
        groups.commit()
        assert all(answer.done for answer in answers) and groups.fetch().offset == 4
        assert len(groups.batches) == 1

    def test_non_member_may_commit_only_to_an_empty_group(self, groups: Groups) -> None:
        assert groups.commit_offset(1) is ErrorCode.NONE
        leader = groups.stable_group(1)[0]
        assert groups.commit_offset(2) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(2, generation=1, member="x") is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(2, generation=0, member=leader.member_id) is ErrorCode.ILLEGAL_GENERATION
        assert groups.commit_offset(2, generation=1, member=leader.member_id) is ErrorCode.NONE
        assert groups.fetch().offset == 2

    @pytest.mark.parametrize("joins_again", [True, False])
    def test_consumer_that_a_restore_has_removed_cannot_commit_as_a_non_member(self, groups: Groups, joins_again: bool) -> None:
        groups.stable_group(1)
        client = groups.machine.describe("g").members[0].client_id
        removed: Answer[object] = Answer()
        groups.machine.remove_members("g", removed, removed.fail)
        groups.advance(10_000)
        assert groups.commit_offset(900, client=client) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(5, client="an administrator") is ErrorCode.NONE
        if joins_again:
            groups.leave(groups.stable_group(1)[0].member_id)
        else:
            groups.advance(60_000)
        assert groups.commit_offset(6, client=client) is ErrorCode.NONE

    @pytest.mark.parametrize("notices_by", ["heartbeat", "commit", "leave", "join", "sync"])
    def test_removed_consumer_cannot_commit_as_a_non_member_after_a_long_pause(self, groups: Groups, notices_by: str) -> None:
        (paused,) = groups.stable_group(1)
        client = groups.machine.describe("g").members[0].client_id
        for _ in range(2):  # a restore may repeat this step
            removed: Answer[object] = Answer()
            groups.machine.remove_members("g", removed, removed.fail)
            groups.advance(1_000)
            groups.leave(groups.stable_group(1)[0].member_id)
        groups.advance(3_600_000)
        assert groups.commit_offset(5, client=client) is ErrorCode.NONE, "a tool with the same client id"
        requests = {
            "heartbeat": lambda: groups.beat(paused.generation_id, paused.member_id),
            "commit": lambda: groups.commit_offset(900, generation=paused.generation_id, member=paused.member_id),
            "leave": lambda: groups.leave(paused.member_id),
            "join": lambda: groups.join(member=paused.member_id).value.error,
            "sync": lambda: groups.sync(paused).value.error,
        }
        assert requests[notices_by]() is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(900, client=client) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.fetch().offset == 5
        groups.advance(120_000)
        assert groups.commit_offset(6, client=client) is ErrorCode.NONE

    @pytest.mark.parametrize("notices", ["before", "after"])
    @pytest.mark.parametrize("pause_ms", [0, 3_600_000])
    def test_removed_consumer_cannot_commit_as_a_non_member_at_the_next_coordinator(self, groups: Groups, notices: str, pause_ms: int) -> None:
        groups.image = replace(groups.image, feature_level=RELEASE_0_9)
        groups.commit_offset(5)
        (member,) = groups.stable_group(1)
        client = groups.machine.describe("g").members[0].client_id
        removed: Answer[object] = Answer()
        groups.machine.remove_members("g", removed, removed.fail)
        groups.advance(100)
        groups.advance(pause_ms)
        if notices == "before":
            assert groups.beat(member.generation_id, member.member_id) is ErrorCode.UNKNOWN_MEMBER_ID
        groups.restart(1)
        groups.fail_over(1)
        if notices == "after":
            assert groups.beat(member.generation_id, member.member_id) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(900, client=client) is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.fetch().offset == 5
        groups.advance(120_000)
        groups.fail_over(2)
        assert groups.commit_offset(6, client=client) is ErrorCode.NONE, "a refusal that has ended does not begin again"
        deleted: Answer[None] = Answer()
        groups.machine.delete_group("g", deleted, deleted.fail)
        groups.advance(100)
        assert not groups.machine.state.entries and groups.machine.state.size_bytes == 0

    def test_removed_members_are_not_stored_before_the_upgrade_is_finalized(self, groups: Groups) -> None:
        groups.image = replace(groups.image, feature_level=RELEASE_0_9 - 1)
        groups.stable_group(1)
        removed: Answer[object] = Answer()
        groups.machine.remove_members("g", removed, removed.fail)
        groups.advance(100)
        assert removed.done and groups.machine.state.entries["g"].removal is None

    @pytest.mark.parametrize(("version", "code"), [(8, ErrorCode.ILLEGAL_GENERATION), (9, ErrorCode.GROUP_ID_NOT_FOUND)])
    def test_commit_with_generation_to_unknown_group_is_refused(self, groups: Groups, version: int, code: ErrorCode) -> None:
        assert groups.commit_offset(1, generation=3, member="x", version=version) is code

    def test_commit_during_a_rebalance(self, groups: Groups) -> None:
        leader = groups.stable_group(1)[0]
        joining = groups.join()
        assert groups.commit_offset(3, generation=1, member=leader.member_id) is ErrorCode.NONE, "members commit before they give up partitions"
        groups.join(member=leader.member_id)
        assert joining.value.generation_id == 2
        assert groups.commit_offset(4, generation=1, member=leader.member_id) is ErrorCode.ILLEGAL_GENERATION
        assert groups.commit_offset(4, generation=2, member=leader.member_id) is ErrorCode.REBALANCE_IN_PROGRESS

    def test_too_large_metadata_is_refused(self, groups: Groups) -> None:
        assert groups.commit_offset(1, metadata="x" * 4097) is ErrorCode.OFFSET_METADATA_TOO_LARGE
        assert groups.commit_offset(1, metadata="x" * 4096) is ErrorCode.NONE

    def test_too_long_group_id_is_refused(self, groups: Groups) -> None:
        assert groups.commit_offset(1, group="g" * 32_768) is ErrorCode.INVALID_REQUEST

    @pytest.mark.parametrize("survives", [True, False])
    def test_commit_during_loss_of_leadership(self, groups: Groups, survives: bool) -> None:
        assert groups.commit_offset(1) is ErrorCode.NONE
        groups.auto = False
        answer = groups.commit_later(2)
        groups.clock.turn()
        waiting = groups.commit_later(3)
        groups.fail_over(1, survives)
        assert answer.failed is ErrorCode.NOT_COORDINATOR and waiting.failed is ErrorCode.NOT_COORDINATOR
        assert groups.fetch().offset == (2 if survives else 1)

    def test_offsets_of_a_deleted_topic_are_not_returned_for_its_successor(self, groups: Groups) -> None:
        groups.commit_offset(9)
        assert groups.fetch(topic_id=b"u" * 16).offset == -1
        groups.machine.forget_topic("t", b"x" * 16)
        groups.clock.turn()
        assert groups.fetch().offset == 9
        groups.machine.forget_topic("t", b"t" * 16)
        groups.clock.turn()
        assert groups.fetch().offset == -1

    @pytest.mark.parametrize("commits", [True, False])
    def test_deleting_a_topic_deletes_its_pending_offsets(self, groups: Groups, commits: bool) -> None:
        """Otherwise consumers of a new topic of the same name would wait for an unrelated transaction."""
        groups.commit_offset(5, producer=(42, 0))
        groups.commit_offset(6, partition=1, producer=(42, 0))
        groups.commit_offset(7, partition=1)
        groups.commit_offset(8, topic="other", producer=(42, 0))
        groups.machine.forget_topic("t", b"t" * 16)
        groups.clock.turn()
        assert [groups.fetch(partition=number, stable=True, topic_id=b"u" * 16).error for number in (0, 1)] == [ErrorCode.NONE] * 2
        groups.inject(marker(42, 0, commits))
        assert groups.fetch().offset == groups.fetch(partition=1).offset == -1
        assert groups.machine.fetchable("g") == ({"other": [0]} if commits else {})

    def test_deleting_a_topic_keeps_offsets_of_its_successor(self, groups: Groups) -> None:
        """The coordinator sees offsets of the new topic, one pending and one committed, before the deletion of the old topic."""
        successor = b"u" * 16
        groups.commit_offset(5)
        groups.commit_offset(6, producer=(42, 0), topic_id=successor)
        groups.commit_offset(7, partition=1, producer=(43, 0))
        groups.commit_offset(8, partition=1, topic_id=successor)
        groups.machine.forget_topic("t", b"t" * 16)
        groups.clock.turn()
        groups.inject(marker(42, 0, True))
        groups.inject(marker(43, 0, True))
        assert [groups.fetch(partition=number, topic_id=successor).offset for number in (0, 1)] == [6, 8]


class TestTransactions:
    def test_offsets_are_visible_after_the_transaction_commits(self, groups: Groups) -> None:
        groups.commit_offset(1)
        assert groups.commit_offset(5, producer=(42, 0)) is ErrorCode.NONE
        assert groups.fetch().offset == 1
        assert groups.fetch(stable=True).error is ErrorCode.UNSTABLE_OFFSET_COMMIT
        assert groups.fetch(partition=1, stable=True).error is ErrorCode.NONE
        groups.inject(marker(42, 0, True))
        assert groups.fetch(stable=True).offset == 5

    def test_abort_keeps_the_previous_offsets(self, groups: Groups) -> None:
        groups.commit_offset(1)
        groups.commit_offset(5, producer=(42, 0))
        groups.inject(marker(42, 0, False))
        assert groups.fetch(stable=True).offset == 1

    def test_later_commit_wins_over_an_earlier_transaction(self, groups: Groups) -> None:
        groups.commit_offset(5, producer=(42, 0))
        groups.commit_offset(8)
        groups.inject(marker(42, 0, True))
        assert groups.fetch().offset == 8

    @pytest.mark.parametrize("commits", [True, False])
    def test_fetch_of_all_offsets_omits_pending_ones(self, groups: Groups, commits: bool) -> None:
        """As in Kafka. Offsets of an aborted transaction are never visible."""
        groups.commit_offset(5, producer=(42, 0))
        assert groups.machine.fetchable("g") == {}
        groups.commit_offset(1, partition=1)
        groups.commit_offset(6, partition=1, producer=(42, 0))
        assert groups.machine.fetchable("g") == {"t": [1]}
        assert groups.fetch(partition=1, stable=True).error is ErrorCode.UNSTABLE_OFFSET_COMMIT
        assert groups.fetch(stable=True).error is ErrorCode.UNSTABLE_OFFSET_COMMIT, "a fetch of this partition must wait"
        groups.inject(marker(42, 0, commits))
        assert groups.machine.fetchable("g") == {"t": [0, 1] if commits else [1]}
        assert groups.fetch() == ((5, 7, "m", ErrorCode.NONE) if commits else (-1, -1, "", ErrorCode.NONE))

    def test_pending_offsets_survive_coordinator_and_restart(self, groups: Groups) -> None:
        groups.commit_offset(5, producer=(42, 0))
        groups.restart(1)
        groups.fail_over(1)
        assert groups.fetch(stable=True).error is ErrorCode.UNSTABLE_OFFSET_COMMIT
        groups.inject(marker(42, 0, True))
        assert groups.fetch(stable=True).offset == 5
        assert len({shard.capture() for shard in groups.shards}) == 1

    def test_transactional_commit_checks_membership_if_given(self, groups: Groups) -> None:
        leader = groups.stable_group(1)[0]
        assert groups.commit_offset(5, producer=(42, 0), generation=0, member=leader.member_id) is ErrorCode.ILLEGAL_GENERATION
        assert groups.commit_offset(5, producer=(42, 0), generation=1, member="x") is ErrorCode.UNKNOWN_MEMBER_ID
        assert groups.commit_offset(5, producer=(42, 0), generation=1, member=leader.member_id) is ErrorCode.NONE
        assert groups.commit_offset(6, producer=(42, 0)) is ErrorCode.NONE, "old clients send no member id"


class TestDeletion:
    def delete(self, groups: Groups) -> ErrorCode:
        answer: Answer[None] = Answer()
        groups.machine.delete_group("g", answer, answer.fail)
        groups.clock.turn()
        return answer.failed or ErrorCode.NONE

    def test_delete_group(self, groups: Groups) -> None:
        assert self.delete(groups) is ErrorCode.GROUP_ID_NOT_FOUND
        leader = groups.stable_group(1)[0]
        groups.commit_offset(3, generation=1, member=leader.member_id)
        assert self.delete(groups) is ErrorCode.NON_EMPTY_GROUP
        groups.leave(leader.member_id)
        assert self.delete(groups) is ErrorCode.NONE
        assert groups.state() == "none" and groups.fetch().offset == -1
        assert not groups.machine.state.entries
        groups.fail_over(1)
        assert groups.state() == "none"

    def test_delete_group_deletes_pending_offsets(self, groups: Groups) -> None:
        groups.commit_offset(3, producer=(42, 0))
        assert self.delete(groups) is ErrorCode.NONE
        groups.inject(marker(42, 0, True))
        assert groups.fetch().offset == -1 and not groups.machine.state.entries

    def test_delete_offsets(self, groups: Groups) -> None:
        def delete(*partitions: tuple[str, int]) -> object:
            answer: Answer[dict[tuple[str, int], ErrorCode]] = Answer()
            groups.machine.delete_offsets("g", partitions, answer, answer.fail)
            groups.clock.turn()
            return answer.failed or answer.value

        assert delete(("t", 0)) is ErrorCode.GROUP_ID_NOT_FOUND
        leader = groups.stable_group(1, metadata=subscription("t"))[0]
        for topic in ("t", "u"):
            groups.commit_offset(3, generation=1, member=leader.member_id, topic=topic)
        assert delete(("t", 0), ("u", 0)) == {("t", 0): ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, ("u", 0): ErrorCode.NONE}
        assert groups.machine.fetchable("g") == {"t": [0]}
        groups.leave(leader.member_id)
        assert delete(("t", 0)) == {("t", 0): ErrorCode.NONE}
        assert groups.machine.fetchable("g") == {}

    def test_an_unreadable_subscription_protects_all_offsets(self, groups: Groups) -> None:
        groups.stable_group(1, metadata=b"\xff")
        answer: Answer[object] = Answer()
        groups.machine.delete_offsets("g", [("t", 0)], answer, answer.fail)
        groups.clock.turn()
        assert answer.value == {("t", 0): ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC}

    def test_delete_offsets_of_a_non_consumer_group(self, groups: Groups) -> None:
        groups.stable_group(1, type="connect", metadata=b"\xff")
        answer: Answer[object] = Answer()
        groups.machine.delete_offsets("g", [("t", 0)], answer, answer.fail)
        assert answer.failed is ErrorCode.NON_EMPTY_GROUP


class TestRetention:
    @pytest.fixture
    def groups(self) -> Groups:
        return Groups(GroupConfig(retention_ms=DAY_MS, retention_check_ms=600_000))

    def test_offsets_of_an_empty_group_expire(self, groups: Groups) -> None:
        leader = groups.stable_group(1, session_ms=1_800_000)[0]
        groups.commit_offset(3, generation=1, member=leader.member_id)
        groups.leave(leader.member_id)
        groups.advance(DAY_MS - 600_000)
        assert groups.fetch().offset == 3
        groups.advance(1_200_000)
        assert groups.fetch().offset == -1 and groups.state() == "none"

    def test_offsets_expire_although_the_coordinator_moves_more_often_than_it_checks(self, groups: Groups) -> None:
        groups.commit_offset(3)
        moves = 0
        while groups.fetch().offset == 3:
            assert groups.wall_ms < WALL_MS + DAY_MS + 3 * 600_000
            moves += 1
            groups.fail_over(moves % 3)
            groups.advance(240_000)
        assert groups.wall_ms >= WALL_MS + DAY_MS

    def test_clients_have_a_check_interval_to_return_after_an_outage(self, groups: Groups) -> None:
        groups.commit_offset(3)
        groups.shards[0].on_leadership(False)
        groups.advance(2 * DAY_MS)
        groups.fail_over(0)
        groups.advance(599_000)
        assert groups.fetch().offset == 3

    def test_a_check_that_finds_no_lease_is_repeated_soon(self, groups: Groups) -> None:
        groups.commit_offset(3, expires=groups.wall_ms + 1)
        groups.lease = False
        groups.advance(600_000)
        groups.lease = True
        groups.advance(1_000)
        assert groups.fetch().offset == -1

    def test_a_pause_does_not_count(self) -> None:
        config = GroupConfig().with_retention_of({"offsets.retention.minutes": 1440, RETENTION_PAUSE: f"0-{10**14}"})
        assert config.retention_ms == DAY_MS
        groups = Groups(config)
        groups.commit_offset(3)
        groups.advance(2 * DAY_MS)
        assert groups.fetch().offset == 3

    def test_offsets_of_subscribed_topics_do_not_expire(self, groups: Groups) -> None:
        leader = groups.stable_group(1, session_ms=1_800_000, metadata=subscription("t"))[0]
        for topic in ("t", "u"):
            groups.commit_offset(3, generation=1, member=leader.member_id, topic=topic)
        for _ in range(200):
            groups.advance(600_000)
            assert groups.beat(1, leader.member_id) is ErrorCode.NONE
        assert groups.machine.fetchable("g") == {"t": [0]}, "offsets of a topic without subscribers expire"

    def test_offsets_of_a_group_without_members_expire_from_their_commit(self, groups: Groups) -> None:
        groups.commit_offset(3, partition=0)
        groups.advance(DAY_MS // 2)
        groups.commit_offset(4, partition=1)
        groups.advance(DAY_MS // 2 + 600_000)
        assert groups.machine.fetchable("g") == {"t": [1]}

    def test_retention_time_set_by_the_client(self, groups: Groups) -> None:
        groups.commit_offset(3, expires=groups.wall_ms + 3_600_000)
        groups.fail_over(1)
        groups.advance(3_000_000)
        assert groups.fetch().offset == 3
        groups.advance(1_200_000)
        assert groups.fetch().offset == -1

    def test_pending_offsets_do_not_expire(self, groups: Groups) -> None:
        groups.commit_offset(3)
        groups.commit_offset(4, producer=(42, 0))
        groups.advance(2 * DAY_MS)
        groups.inject(marker(42, 0, True))
        assert groups.fetch().offset == 4


class TestReplicas:
    def test_snapshot_restores_groups_and_offsets(self, groups: Groups) -> None:
        leader, other = groups.stable_group(2, instance=None)
        groups.commit_offset(3, generation=1, member=leader.member_id)
        groups.restart(1)
        groups.restart(2)
        assert len({shard.capture() for shard in groups.shards}) == 1
        groups.fail_over(2)
        assert groups.fetch().offset == 3 and groups.beat(1, other.member_id) is ErrorCode.NONE

    def test_requests_to_a_follower_are_refused(self, groups: Groups) -> None:
        groups.fail_over(1)
        with pytest.raises(KafkaError) as error:
            groups.shards[0].machine.fetch("g", [("t", b"", [0])], False)  # type: ignore[attr-defined]
        assert error.value.code is ErrorCode.NOT_COORDINATOR


def test_background_work_runs_on_a_few_groups_per_turn(groups: Groups, monkeypatch: pytest.MonkeyPatch) -> None:
    many = 5 * TURN // LOOK
    for number in range(many):
        groups.commit_later(1, f"g{number}")
    groups.clock.turn()
    done: list[str] = []
    original = Deleter.forget_topic

    def forget(manager: Deleter, group_id: str, topic: str, topic_id: bytes) -> Iterator[Outcome[None]]:
        done.append(group_id)
        return original(manager, group_id, topic, topic_id)

    monkeypatch.setattr(Deleter, "forget_topic", forget)
    groups.machine.forget_topic("t", TOPIC_ID)
    assert len(done) == TURN // LOOK
    groups.clock.turn()
    assert len(set(done)) == many and not groups.machine.state.entries


def test_new_offsets_are_refused_when_the_state_of_the_partition_is_too_large(groups: Groups) -> None:
    """One client could otherwise commit for ever more groups, until no replica can be rebuilt."""
    groups.machine.offsets._limit.limit_bytes = 100_000
    assert groups.commit_offset(1, "honest") is ErrorCode.NONE
    errors = [groups.commit_offset(1, f"g{number}", metadata="x" * 1_000) for number in range(200)]
    assert set(errors) == {ErrorCode.NONE, ErrorCode.MESSAGE_TOO_LARGE}
    state = groups.machine.state
    assert 80_000 < state.size_bytes <= 100_000
    assert 0.8 < len(state.capture()) / state.size_bytes < 1.2
    assert groups.commit_offset(2, "honest") is ErrorCode.NONE, "known offsets change as before"
    assert groups.fetch("honest").offset == 2
    for number in range(50):
        done: Answer[None] = Answer()
        groups.machine.delete_group(f"g{number}", done, done.fail)
        groups.clock.turn()
    groups.advance(RECOUNT_MS)
    assert groups.commit_offset(1, "new") is ErrorCode.NONE


def test_size_of_the_state_follows_each_change(groups: Groups) -> None:
    """It is never counted again: with hundreds of thousands of groups, that would stop the event loop for half a second."""
    state = groups.machine.state
    seen = set()

    def check() -> None:
        restored = GroupsState()
        restored.restore(state.capture())
        assert restored.size_bytes == state.size_bytes == sum(len(name) + entry.size_bytes for name, entry in state.entries.items())
        seen.add(state.size_bytes)

    leader = groups.stable_group(1)[0]
    check()
    for number, metadata in enumerate(("long" * 10, "", "m")):
        groups.commit_offset(number, generation=1, member=leader.member_id, metadata=metadata, partition=number // 2)
        check()
        groups.commit_offset(number, "other", metadata=metadata, producer=(42, 0))
        check()
        groups.inject(marker(42, 0, number != 1))
        check()
    groups.leave(leader.member_id)
    groups.commit_offset(9, "other", producer=(42, 0))
    check()
    for group in ("g", "other"):
        done: Answer[None] = Answer()
        groups.machine.delete_group(group, done, done.fail)
        groups.clock.turn()
        check()
    assert len(seen) > 8 and state.size_bytes == 0 and not state.entries
