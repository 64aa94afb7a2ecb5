"""Planned steps for the members of `__meta`, the members of partitions, and preferred leaders."""

from __future__ import annotations

from itertools import pairwise

import pytest

from broker.metadata.image import MetadataImage
from broker.metadata.planning.reconciler import (
    COORDINATOR_REBALANCE_AFTER_MS,
    LOST_AFTER_MS,
    REBALANCE_AFTER_MS,
    REBALANCE_PAUSE_MS,
    TRANSFERS_PER_PLAN_MAX,
    TRANSFERS_PER_PLAN_MIN,
    ChangeMembers,
    Displaced,
    GroupView,
    Reconciler,
    Step,
    TransferLeader,
    displaced,
    meta_lacks_voters,
    meta_voters_wanted,
    plan_meta,
    plan_partition,
)
from broker.metadata.records import BrokerRegistered, PartitionSpec, ReplicasAssigned, TopicCreated
from raft.core.replica_id import replica_of
from tests.unit.metadata.support import brokers, image_of, topic_id
from tests.unit.metadata.views import ALL, members, view
from wal.entry import META_GROUP, GroupId, group_id


def cluster(count: int, racks: list[str | None] | None = None) -> MetadataImage:
    return image_of(*brokers(count, racks or ()))


def test_meta_voters_wanted() -> None:
    assert [meta_voters_wanted(n) for n in range(9)] == [0, 1, 2, 3, 3, 5, 5, 5, 5]


@pytest.mark.parametrize(
    ("racks", "voters"),
    [([None], 1), ([None] * 2, 2), ([None] * 4, 3), ([None] * 7, 5), (list("aabbb"), 5), (list("aabbcc"), 3), (["a", "a", "b", None, None], 3)],
)
def test_meta_lacks_voters_until_it_has_all_that_are_planned(racks, voters):
    image = cluster(len(racks), racks)
    assert meta_lacks_voters(image, voters - 1)
    assert not meta_lacks_voters(image, voters)


def test_live_registered_brokers_become_learners_one_by_one() -> None:
    image = cluster(3)
    assert members(plan_meta(image, view({1}), ALL)) == ((1,), (2,))
    assert members(plan_meta(image, view({1}), frozenset({1, 3}))) == ((1,), (3,))
    assert plan_meta(image, view({1})._replace(changing=True), ALL) is None
    assert plan_meta(image, view({1}, leader=-1), ALL) is None
    assert plan_meta(MetadataImage(), view({1}), ALL) is None


def test_learners_are_promoted_when_they_have_caught_up_up_to_five() -> None:
    assert members(plan_meta(cluster(2), view({1}, {2}), ALL)) == ((1, 2), ())
    assert plan_meta(cluster(2), view({1}, {2}, behind={2}), ALL) is None
    assert plan_meta(cluster(2), view({1}, {2}), frozenset({1})) is None
    assert members(plan_meta(cluster(3), view({1, 2}, {3}), ALL)) == ((1, 2, 3), ())
    assert plan_meta(cluster(4), view({1, 2, 3}, {4}), ALL) is None  # four voters survive no more than three
    assert members(plan_meta(cluster(5), view({1, 2, 3}, {4, 5}), ALL)) == ((1, 2, 3, 4), (5,))
    assert members(plan_meta(cluster(5), view({1, 2, 3, 4}, {5}), ALL)) == ((1, 2, 3, 4, 5), ())
    assert plan_meta(cluster(7), view({1, 2, 3, 4, 5}, {6, 7}), ALL) is None


def test_meta_grows_from_one_to_five_voters() -> None:
    image, current = cluster(6), view({1})
    steps = 0
    while (step := plan_meta(image, current, ALL)) is not None:
        assert isinstance(step, ChangeMembers)
        assert len(current.voters ^ set(step.voters)) <= 1
        current = view(set(step.voters), set(step.learners))
        steps += 1
        assert steps < 20
    assert len(current.voters) == 5 and len(current.learners) == 1


def test_meta_voters_are_in_different_racks_if_possible() -> None:
    image = cluster(5, ["a", "a", "a", "b", "c"])
    assert members(plan_meta(image, view({1}, {2, 3, 4, 5}), ALL)) == ((1, 4), (2, 3, 5))
    assert members(plan_meta(image, view({1, 4}, {2, 3, 5}), ALL)) == ((1, 4, 5), (2, 3))
    assert plan_meta(image, view({1, 4, 5}, {2, 3}), ALL) is None
    # The racks b and c came late: two voters share a. One of another rack is promoted first, then one of a steps back.
    late = view({1, 2, 4}, {3, 5})
    grown = plan_meta(image, late, ALL)
    assert members(grown) == ((1, 2, 4, 5), (3,))
    assert members(plan_meta(image, view({1, 2, 4, 5}, {3}), ALL)) == ((1, 4, 5), (2, 3))
    one_machine = cluster(3, ["a", "a", "a"])
    assert members(plan_meta(one_machine, view({1, 2}, {3}), ALL)) == ((1, 2, 3), ())


def test_unregistered_broker_is_removed_from_meta() -> None:
    image = image_of(*brokers(3)[:2])
    assert members(plan_meta(image, view({1, 2}, {3}), ALL)) == ((1, 2), ())
    assert members(plan_meta(image, view({1, 2, 3}, behind={3}), ALL)) == ((1, 2), ())
    assert plan_meta(image, view({1, 2, 3}, behind={2, 3}), ALL) is None  # no majority of the rest is in sync
    step = plan_meta(image, view({1, 2, 3}, leader=3), ALL)
    assert step == TransferLeader(META_GROUP, 3, 1, "broker is no longer registered: the leader is being removed")


def test_broker_that_lost_its_disk_comes_back_under_a_new_replica_id() -> None:
    new = replica_of(3, 1)
    image = image_of(*brokers(2), BrokerRegistered(3, "h", 1, "r", directory_id="new", generation=1))
    assert members(plan_meta(image, view({1, 2, 3}, behind={3}), ALL)) == ((1, 2, 3), (new,))
    assert members(plan_meta(image, view({1, 2, 3}, {new}, behind={3}), ALL)) == ((1, 2), (new,))
    assert members(plan_meta(image, view({1, 2}, {new}), ALL)) == ((1, 2, new), ())


G = group_id(topic_id(1), 0)


def topic(replicas: tuple[int, ...], target: tuple[int, ...] | None = None, count: int = 6) -> MetadataImage:
    created = TopicCreated("t", topic_id(1), (PartitionSpec(replicas),))
    wished = [ReplicasAssigned(topic_id(1), 0, target)] if target else []
    return image_of(*brokers(count), created, *wished)


def plan(image: MetadataImage, current: GroupView, alive: frozenset[int] = ALL) -> Step | None:
    return plan_partition(image, image.topics["t"].partitions[0], current._replace(group=G), alive)


def test_no_step_when_the_target_is_reached() -> None:
    assert plan(topic((1, 2, 3)), view({1, 2, 3})) is None
    assert plan(topic((1, 2, 3)), view({1, 2, 3}, behind={2})) is None
    assert plan(topic((1, 2, 3), (4, 5, 6)), view({1, 2, 3}, leader=-1)) is None
    assert plan(topic((1, 2, 3), (4, 5, 6)), view({1, 2, 3})._replace(changing=True)) is None


def test_reassignment_one_safe_step_at_a_time() -> None:
    image = topic((1, 2, 3), (4, 5, 6))
    assert members(plan(image, view({1, 2, 3}))) == ((1, 2, 3), (4,))
    assert plan(image, view({1, 2, 3}, {4}, behind={4})) is None
    assert members(plan(image, view({1, 2, 3}, {4}))) == ((1, 2, 3, 4), ())
    assert members(plan(image, view({1, 2, 3, 4}))) == ((1, 3, 4), ())  # the leader goes last
    assert members(plan(image, view({1, 2, 3, 4}, behind={2}))) == ((1, 3, 4), ())  # one that is behind goes first
    assert plan(image, view({1, 4, 5, 6})) == TransferLeader(G, 1, 4, "reassignment: the leader is being removed")
    assert members(plan(image, view({1, 4, 5, 6}, leader=4))) == ((4, 5, 6), ())


def test_reassignment_never_has_fewer_voters_than_the_target() -> None:
    for target in ((4, 5, 6), (3, 1, 2), (2,), (1, 2, 3, 4, 5), (5, 1)):
        image, current = topic((1, 2, 3), target), view({1, 2, 3})
        for _ in range(40):
            step = plan(image, current)
            if step is None:
                break
            if isinstance(step, TransferLeader):
                assert step.target in current.voters
                current = current._replace(leader=step.target)
                continue
            assert len(current.voters ^ set(step.voters)) <= 1
            assert len(step.voters) >= min(len(target), 3)
            current = view(set(step.voters), set(step.learners), leader=current.leader)
        assert current.voters == set(target) and not current.learners


def test_voter_is_not_removed_unless_a_majority_of_the_rest_is_in_sync() -> None:
    image = topic((1, 2, 3), (1, 2, 4))
    assert plan(image, view({1, 2, 3, 4}, behind={2, 4})) is None
    assert members(plan(image, view({1, 2, 3, 4}, behind={4}))) == ((1, 2, 4), ())


def test_target_changed_during_a_reassignment() -> None:
    assert members(plan(topic((1, 2, 3), (1, 2, 5)), view({1, 2, 3}, {4}))) == ((1, 2, 3), ())


def test_dead_brokers_do_not_block_a_reassignment() -> None:
    image = topic((1, 2, 3), (4, 5, 6))
    alive = frozenset({1, 2, 3, 5, 6})
    assert members(plan(image, view({1, 2, 3}), alive)) == ((1, 2, 3), (5,))
    assert members(plan(image, view({1, 2, 3}, {4}, behind={4}), alive)) == ((1, 2, 3), (4, 5))


def test_unregistered_broker_stays_voter_until_it_is_replaced() -> None:
    image = image_of(*brokers(2), TopicCreated("t", topic_id(1), (PartitionSpec((1, 2, 3)),)))
    assert plan(image, view({1, 2, 3}, behind={3})) is None
    new = replica_of(3, 1)
    image = image_of(
        *brokers(2), BrokerRegistered(3, "h", 1, "r", directory_id="n", generation=1), TopicCreated("t", topic_id(1), (PartitionSpec((1, 2, 3)),))
    )
    assert members(plan(image, view({1, 2, 3}, behind={3}))) == ((1, 2, 3), (new,))
    assert members(plan(image, view({1, 2, 3}, {new}, behind={3}))) == ((1, 2, new), ())  # replaces its predecessor in one step
    assert members(plan(image, view({1, 2, 3, new}, behind={3}))) == ((1, 2, new), ())
    image = image_of(TopicCreated("t", topic_id(1), (PartitionSpec((1, 2, 3)),)))
    assert plan(image, view({1, 2, 3})) is None  # no target broker is registered


def spread(count: int) -> MetadataImage:
    return image_of(*brokers(3), TopicCreated("t", topic_id(1), tuple(PartitionSpec((2, 1, 3)) for _ in range(count))))


def leads(count: int, leader: int, isr: tuple[int, ...]) -> dict[GroupId, tuple[int, tuple[int, ...]]]:
    return {group_id(topic_id(1), number): (leader, isr) for number in range(count)}


def transfers_of(
    reconciler: Reconciler, now_ms: int, image: MetadataImage, leaders: dict[GroupId, tuple[int, tuple[int, ...]]], alive: frozenset[int]
) -> list[Step]:
    (only,) = image.topics.values()
    found = [displaced(only, one, *leaders.get(one.group_id, (-1, ())), alive) for one in only.partitions]
    return reconciler.plan_leaders(now_ms, [one for one in found if one is not None], len(found))


def test_leadership_returns_to_the_preferred_leader_after_a_delay() -> None:
    reconciler, image = Reconciler(), spread(1)
    state = leads(1, 1, (1, 2, 3))
    assert transfers_of(reconciler, 0, image, state, ALL) == []
    assert transfers_of(reconciler, REBALANCE_AFTER_MS - 1, image, state, ALL) == []
    (step,) = transfers_of(reconciler, REBALANCE_AFTER_MS, image, state, ALL)
    assert step == TransferLeader(G, 1, 2, "preferred leader is back")
    assert transfers_of(reconciler, REBALANCE_AFTER_MS + 1, image, state, ALL) == []
    assert transfers_of(reconciler, REBALANCE_AFTER_MS + REBALANCE_PAUSE_MS, image, state, ALL) == [step]


def test_the_pause_doubles_until_the_preferred_leader_has_won() -> None:
    reconciler, image, state = Reconciler(), spread(1), leads(1, 1, (1, 2, 3))

    def pauses_s(start_s: int, end_s: int) -> list[int]:
        times_s = []
        for now_s in range(start_s, end_s):
            if transfers_of(reconciler, 1_000 * now_s, image, state, ALL):
                times_s.append(now_s)
                transfers_of(reconciler, 1_000 * now_s, image, {}, ALL)  # the failed election
        return [later - earlier for earlier, later in pairwise(times_s)]

    assert pauses_s(0, 3_000) == [30, 60, 120, 240, 480, 960, 960]
    reconciler.forget_failures(G)
    assert pauses_s(3_000, 3_150) == [30, 60]


def test_another_preferred_leader_does_not_inherit_the_pause() -> None:
    reconciler = Reconciler()
    for now_s in range(1_000):  # the last transfer is at 930 s
        reconciler.plan_leaders(1_000 * now_s, [Displaced(G, 1, 2, 0)], 1)
    assert reconciler.plan_leaders(1_000_000, [Displaced(G, 1, 3, 0)], 1) == [TransferLeader(G, 1, 3, "preferred leader is back")]


def test_coordinator_partitions_move_after_a_longer_delay() -> None:
    created = TopicCreated("__consumer_offsets", topic_id(1), (PartitionSpec((2, 1, 3)),))
    reconciler, image, state = Reconciler(), image_of(*brokers(3), created), leads(1, 1, (1, 2, 3))
    for now_ms in range(0, 30_000, REBALANCE_AFTER_MS):  # groups need this time to join again
        assert transfers_of(reconciler, now_ms, image, state, ALL) == []
    assert len(transfers_of(reconciler, COORDINATOR_REBALANCE_AFTER_MS, image, state, ALL)) == 1


def test_preferred_leader_must_stay_in_sync_during_the_delay() -> None:
    reconciler, image = Reconciler(), spread(1)
    transfers_of(reconciler, 0, image, leads(1, 1, (1, 2)), ALL)
    transfers_of(reconciler, 3_000, image, leads(1, 1, (1,)), ALL)  # fell out of the isr
    assert transfers_of(reconciler, 6_000, image, leads(1, 1, (1, 2)), ALL) == []
    assert len(transfers_of(reconciler, 6_000 + REBALANCE_AFTER_MS, image, leads(1, 1, (1, 2)), ALL)) == 1


def test_no_transfer_without_an_eligible_preferred_leader() -> None:
    for state, alive in (
        (leads(1, 2, (1, 2)), ALL),
        (leads(1, -1, (1, 2)), ALL),
        (leads(1, 1, (1, 3)), ALL),
        (leads(1, 1, (1, 2)), frozenset({1, 3})),
        ({}, ALL),
    ):
        reconciler = Reconciler()
        for now_ms in (0, 100_000):
            assert transfers_of(reconciler, now_ms, spread(1), state, alive) == []


def test_transfers_are_limited_per_plan() -> None:
    reconciler, image, state = Reconciler(), spread(10), leads(10, 1, (1, 2, 3))
    asked: set[GroupId] = set()
    for now_ms in (0, REBALANCE_AFTER_MS, REBALANCE_AFTER_MS + 1, REBALANCE_AFTER_MS + 2):
        steps = transfers_of(reconciler, now_ms, image, state, ALL)
        assert len(steps) <= TRANSFERS_PER_PLAN_MIN
        assert not asked & {step.group for step in steps}
        asked |= {step.group for step in steps}
    assert len(asked) == 10


@pytest.mark.slow
def test_a_large_cluster_gets_more_transfers_per_plan() -> None:
    """A node got its third of 10,000 leaderships back in 40 minutes."""
    for partitions, transfers in ((2_000, 50), (11_000, TRANSFERS_PER_PLAN_MAX)):
        reconciler, image, state = Reconciler(), spread(partitions), leads(partitions, 1, (1, 2, 3))
        assert [len(transfers_of(reconciler, now_ms, image, state, ALL)) for now_ms in (0, REBALANCE_AFTER_MS)] == [0, transfers]


def test_partitions_in_reassignment_keep_their_leader() -> None:
    created = TopicCreated("t", topic_id(1), (PartitionSpec((2, 1, 3)),))
    reconciler, image = Reconciler(), image_of(*brokers(4), created, ReplicasAssigned(topic_id(1), 0, (2, 3, 4), original=(2, 1, 3)))
    for now_ms in (0, REBALANCE_AFTER_MS):
        assert transfers_of(reconciler, now_ms, image, leads(1, 1, (1, 2, 3)), ALL) == []


def test_meta_vote_moves_only_after_its_broker_was_dead_for_long() -> None:
    reconciler, image, alive = Reconciler(), cluster(4), frozenset({1, 2, 4})
    meta = view({1, 2, 3}, {4})
    assert reconciler.plan_meta(0, image, meta, alive) is None
    assert reconciler.plan_meta(LOST_AFTER_MS - 1, image, meta, alive) is None
    assert reconciler.plan_meta(LOST_AFTER_MS, image, meta, ALL) is None  # it came back, so the delay starts again
    assert reconciler.plan_meta(LOST_AFTER_MS + 1, image, meta, alive) is None
    step = reconciler.plan_meta(2 * LOST_AFTER_MS + 1, image, meta, alive)
    assert members(step) == ((1, 2, 3, 4), ())
    step = reconciler.plan_meta(2 * LOST_AFTER_MS + 2, image, view({1, 2, 3, 4}), alive)
    assert members(step) == ((1, 2, 4), (3,))
