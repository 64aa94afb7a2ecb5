"""Replicas that a node creates, deletes and closes when the metadata changes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.steps import CHANGE, TURN
from broker.metadata.image import MetadataImage
from broker.metadata.records import (
    BrokerRegistered,
    PartitionSpec,
    ReplicaGeneration,
    ReplicaRemoval,
    ReplicasAssigned,
    TopicCreated,
    TopicDeleted,
    TopicRestored,
    TopicTrashed,
)
from broker.partition.config import TopicConfig
from broker.replicas.table import CREATED_PER_TURN, Replicas
from raft.core.core import Role
from raft.core.membership import Membership, encode
from raft.core.replica_id import replica_of
from tests.unit.metadata.support import brokers, image_of, topic_id
from tests.unit.replicas.table_world import GROUP, World
from wal.api import AppliedState
from wal.entry import group_id

TOPIC = TopicCreated("t", topic_id(1), (PartitionSpec((2, 1, 3)),))


@pytest.mark.parametrize(("applied", "quarantined"), [(None, True), (48, True), (49, False), (60, False)])
def test_a_log_without_the_state_before_its_first_entry_is_damaged(monkeypatch: pytest.MonkeyPatch, applied: int | None, quarantined: bool) -> None:
    """Otherwise the replica would wait forever for entries that are deleted."""
    world = World(monkeypatch, 1)
    log = world.store.create_group(GROUP, "t", encode(Membership(frozenset({1}))))
    log.first_index, log.applied_state = 50, applied and AppliedState(applied, b"")
    world.replicas.open_recovered(world.image)
    assert bool(log.quarantined) == quarantined


@pytest.mark.parametrize("damaged", [False, True])
def test_a_replacement_is_recovered_under_its_id_although_its_log_only_names_its_predecessor(monkeypatch: pytest.MonkeyPatch, damaged: bool) -> None:
    """A damaged one would otherwise be rebuilt under the id that it has now, whose votes and acknowledgements are lost."""
    world = World(monkeypatch, 2)
    log = world.store.create_group(GROUP, "t", encode(Membership(frozenset({1, 2, 3}))))
    log.quarantined = "because" if damaged else ""
    world.replicas.open_recovered(image_of(*brokers(3), TOPIC, ReplicaGeneration(2, 4, GROUP)))
    assert world.replicas.groups[GROUP].core.replica == replica_of(2, 4)


def test_a_replacement_is_recovered_under_its_id_although_the_metadata_was_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    """The new log of `__meta` is still empty. Under its old id the replica could vote without entries that this id has acknowledged."""
    world = World(monkeypatch, 2)
    world.store.create_group(GROUP, "t", encode(Membership(frozenset({1, 2, 3}))))
    world.replicas.open_recovered(MetadataImage(), {GROUP: 4})
    assert world.replicas.groups[GROUP].core.replica == replica_of(2, 4)


def test_a_replica_that_must_be_deleted_is_recovered_under_its_own_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its successor would have the next one. Taken for that, it would stay on the disk, and be reported as deleted."""
    world = World(monkeypatch, 3)
    world.store.create_group(GROUP, "t", encode(Membership(frozenset({1, 2, 3}))))
    moved = TopicCreated("t", topic_id(1), (PartitionSpec((2, 1, 4)),))
    world.replicas.open_recovered(image_of(*brokers(4), moved, ReplicaRemoval(GROUP, 3, 3), ReplicaGeneration(3, 1, GROUP)))
    assert world.replicas.groups[GROUP].core.replica == 3


@pytest.mark.parametrize("partition", [-(2**31), -1, 0, 2**31 - 1])
def test_lookup_accepts_any_partition_number(partition: int) -> None:
    nothing = SimpleNamespace(by_id={}, by_name={})
    assert Replicas.get_by_id(nothing, bytes(16), partition) is None  # type: ignore[arg-type]
    assert Replicas.get(nothing, "events", partition) is None  # type: ignore[arg-type]


def test_replayed_metadata_does_not_recreate_a_deleted_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node deleted its replica before it was killed; its checkpoint still names the topic. An empty voter in its place could elect a leader."""
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3), TOPIC))
    assert world.store.groups == {}
    world.change(TopicDeleted(topic_id(1), "t", 1, (1, 2)), TopicCreated("t", topic_id(2), (PartitionSpec((2, 1, 3)),)))
    assert world.store.groups == {}
    world.replicas.metadata_is_current(world.image)
    assert list(world.store.groups) == [group_id(topic_id(2), 0)]


def test_replayed_metadata_does_not_recreate_a_moved_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(4), TOPIC))
    world.change(ReplicasAssigned(topic_id(1), 0, (2, 1, 4), (), ()))
    world.replicas.metadata_is_current(world.image)
    assert world.store.groups == {}


@pytest.mark.parametrize("lost", ["", "journal_1: the file is cut short"])
def test_a_replica_that_is_moved_away_before_it_exists_is_created(monkeypatch: pytest.MonkeyPatch, lost: str) -> None:
    """Without two of its three first voters, a new partition never had a leader, and the reassignment never ended."""
    world = World(monkeypatch, node=3)
    world.store.lost = lost
    world.see(image_of(*brokers(5), TOPIC, ReplicasAssigned(topic_id(1), 0, (2, 4, 5), (2, 1, 3), (1, 3))))
    world.replicas.metadata_is_current(world.image)
    assert world.members() == ({1, 2, 3}, frozenset())
    assert bool(world.store.groups[GROUP].quarantined) == bool(lost)


def test_a_replica_that_damage_may_have_deleted_is_not_recreated_as_a_voter(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.store.lost = "journal_1: the file is cut short"
    world.see(image_of(*brokers(3), TOPIC))
    world.replicas.metadata_is_current(world.image)
    assert "journal_1" in world.store.groups[GROUP].quarantined
    world.change(TopicCreated("new", topic_id(2), (PartitionSpec((2, 1, 3)),)))
    assert world.store.groups[group_id(topic_id(2), 0)].quarantined == ""


def test_the_log_learns_when_all_lost_replicas_exist_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """If it forgot the loss earlier, a node that is killed meanwhile would create the others as empty voters."""
    world = World(monkeypatch, node=3)
    world.store.lost = "journal_1: the file is cut short"
    many = (PartitionSpec((2, 1, 3)),) * (CREATED_PER_TURN + 1)
    world.see(image_of(*brokers(3), TopicCreated("a", topic_id(1), many[:1]), TopicCreated("b", topic_id(2), many)))
    world.replicas.metadata_is_current(world.image)
    assert (len(world.store.groups), world.store.replaced) == (CREATED_PER_TURN, [])
    world.clock.turn()
    assert world.store.replaced == [len(many) + 1]
    assert all(log.quarantined for log in world.store.groups.values())


def test_replicas_are_created_and_deleted_once_the_metadata_is_current(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(TOPIC)
    assert world.members() == (frozenset({1, 2, 3}), frozenset())
    world.change(TopicDeleted(topic_id(1), "t", 1, (1, 2, 3)))
    assert (world.store.groups, world.driver.closed) == ({}, [GROUP])
    assert world.replicas.held_topics() == {topic_id(1)}, "its files are still there"
    world.store.removing.clear()
    assert world.replicas.held_topics() == set()


def test_thousands_of_replicas_are_created_in_several_turns_by_the_newest_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    """All at once would block the event loop for seconds, and peers would elect other leaders."""
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    many = (PartitionSpec((2, 1, 3)),) * (2 * CREATED_PER_TURN + 1)
    world.change(TopicCreated("a", topic_id(1), many), TopicCreated("b", topic_id(2), many))
    assert len(world.replicas.groups) == CREATED_PER_TURN
    world.change(TopicDeleted(topic_id(1), "a", 1, (1, 2, 3)), TopicCreated("c", topic_id(3), many[:1]))
    assert world.replicas.groups == {}
    world.clock.turn()
    assert [group[:16] for group in world.replicas.groups] == [topic_id(2)] * len(many) + [topic_id(3)]


def test_many_small_topics_are_created_in_several_turns_and_share_their_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    world, parsed = World(monkeypatch, node=3), []
    world.replicas.topic_config = lambda configs: parsed.append(configs) or TopicConfig()
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(*(TopicCreated(f"t{number}", topic_id(number), TOPIC.partitions) for number in range(1, 3 * CREATED_PER_TURN)))
    assert len(world.replicas.groups) == CREATED_PER_TURN
    world.clock.turn()
    assert len(world.replicas.groups) == len(world.image.topics) and parsed == [{}]
    world.replicas.configure_all(world.image)
    assert parsed == [{}, {}], "the defaults have changed"


def test_an_unexpected_error_stops_the_node_also_in_a_later_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the node would never create a replica again, and nobody would notice."""
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3), TopicCreated("a", topic_id(1), (PartitionSpec((2, 1, 3)),) * (CREATED_PER_TURN + 1))))
    world.replicas.metadata_is_current(world.image)
    world.store.create_group = lambda *_: {}[0]  # type: ignore[method-assign]
    world.clock.turn()
    assert [type(error) for error in world.driver.errors] == [KeyError]


def test_a_replica_on_a_replaced_disk_starts_as_a_learner_under_a_new_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """Node 3 lost its disk and was not registered for a while."""
    world = World(monkeypatch, node=3, generation=1)
    world.see(image_of(*brokers(2), TOPIC))
    world.replicas.metadata_is_current(world.image)
    assert world.store.groups == {}
    world.change(BrokerRegistered(3, "h", 1, "r", directory_id="new", generation=1))
    world.replicas.metadata_is_current(world.image)
    assert world.members() == (frozenset({1, 2}), frozenset({3 + (1 << 32)}))


def test_an_unknown_replica_is_closed_and_its_files_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    log = world.store.create_group(GROUP, "t", b"")
    world.replicas._open(log, None)
    world.see(image_of(*brokers(3)))
    assert list(world.replicas.groups) == [GROUP], "the image may be old"
    world.replicas.metadata_is_current(world.image)
    assert (list(world.replicas.groups), world.driver.closed, list(world.store.groups)) == ([], [GROUP], [GROUP])


def test_the_isr_is_recomputed_only_when_it_may_have_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of idle partitions whose replicas hold everything cost next to nothing."""
    world = World(monkeypatch, 2)
    replicas: Any = world.replicas
    published: list[Any] = []
    replicas.leaders = SimpleNamespace(had_leader=lambda _: True, set=lambda *news: published.append(news[3]))
    replicas.driver.post = SimpleNamespace(publish=lambda news: None)
    core = SimpleNamespace(role=Role.LEADER, membership=Membership(frozenset((1, 2, 3))))
    group = SimpleNamespace(group_id=GROUP, term=1, core=core, is_replicated=lambda gone: replicated)
    counted: list[int] = []
    replicas.groups[GROUP] = group
    replicas.by_id[GROUP] = SimpleNamespace(isr=lambda: counted.append(1) or isr)
    replicated, isr = True, (2, 1, 3)
    for _ in range(5):
        replicas.sweep_isr(replicas.groups.values())
    assert (len(counted), published) == (1, [(2, 1, 3)])
    replicated, isr = False, (2, 1)
    replicas.sweep_isr(replicas.groups.values())
    assert published[-1] == (2, 1)
    replicated, isr = True, (2, 1, 3)
    replicas.sweep_isr(replicas.groups.values())
    assert published[-1] == (2, 1, 3), "the replicas may not be in sync again yet"
    replicas.driver.peers[3] = SimpleNamespace(node=3, out=(True, False), silent=True)
    isr = (2, 1)
    replicas.sweep_isr(replicas.groups.values())
    assert published[-1] == (2, 1), "node 3 has died, although it holds everything"
    counted.clear()
    replicas.sweep_isr(replicas.groups.values())
    assert not counted, "nothing more changes until node 3 is back"
    del replicas.driver.peers[3]
    isr = (2, 1, 3)
    replicas.sweep_isr(replicas.groups.values())
    core.membership, isr = Membership(frozenset((1, 2, 4))), (2, 1, 4)
    replicas.sweep_isr(replicas.groups.values())
    assert published[-1] == (2, 1, 4), "a reassignment has replaced replica 3, and all are in sync"


def test_thousands_of_deleted_replicas_are_hidden_at_once_and_removed_in_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(TopicCreated("t", topic_id(1), TOPIC.partitions * (2 * TURN // CHANGE + 1)))
    world.clock.turn()
    world.change(TopicDeleted(topic_id(1), "t", 1, (1, 2, 3)))
    assert world.replicas.by_id == world.replicas.by_name == {} and len(world.store.groups) == TURN // CHANGE + 1
    world.change(TopicCreated("t", topic_id(2), TOPIC.partitions))
    world.clock.turn()
    assert list(world.store.groups) == [group_id(topic_id(2), 0)] and world.replicas.hidden == {}
    assert world.replicas.get("t", 0) is world.replicas.by_id[group_id(topic_id(2), 0)]


def test_partitions_of_a_deleted_topic_are_hidden_until_it_is_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(TOPIC)
    kept = world.replicas.get("t", 0)
    trashed, successor = TopicTrashed(topic_id(1), "t", 1), TopicCreated("t", topic_id(2), TOPIC.partitions)
    world.change(trashed, successor)
    new = world.replicas.get("t", 0)
    assert new is not kept and world.replicas.get_by_id(topic_id(1), 0) is None and list(world.replicas.groups) == [GROUP, group_id(topic_id(2), 0)]

    restarted = World(monkeypatch, node=3)
    restarted.store.groups = world.store.groups
    monkeypatch.setattr("broker.replicas.table.own_replica", lambda log, node: node)
    restarted.replicas.open_recovered(world.image)
    restarted.see(world.image)
    restarted.replicas.metadata_is_current(world.image)
    assert list(restarted.replicas.hidden) == [GROUP] and restarted.replicas.get("t", 0) is restarted.replicas.by_id[group_id(topic_id(2), 0)]

    world.change(TopicDeleted(topic_id(2), "t", 1, (3,)), TopicRestored(topic_id(1), "t"))
    assert world.replicas.get("t", 0) is kept and world.replicas.hidden == {} and list(world.replicas.groups) == [GROUP]
    world.change(trashed)
    world.change(TopicDeleted(topic_id(1), "t", 1, (3,)))
    assert world.replicas.groups == world.replicas.hidden == world.store.groups == {}


def test_a_restored_topic_is_found_after_a_restart_beside_a_deleted_one_of_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(TOPIC)
    world.change(TopicTrashed(topic_id(1), "t", 1), TopicCreated("t", topic_id(2), TOPIC.partitions))
    world.change(TopicTrashed(topic_id(2), "t", 2), TopicRestored(topic_id(1), "t"))
    assert world.replicas.get("t", 0) is world.replicas.by_id[GROUP]

    restarted = World(monkeypatch, node=3)
    restarted.store.groups = world.store.groups
    monkeypatch.setattr("broker.replicas.table.own_replica", lambda log, node: node)
    restarted.replicas.open_recovered(world.image)
    restarted.see(world.image)
    restarted.replicas.metadata_is_current(world.image)
    assert restarted.replicas.get("t", 0) is restarted.replicas.by_id[GROUP]


def test_a_replica_that_was_lost_while_its_topic_was_deleted_is_no_empty_voter(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=3)
    world.store.lost = "damage"
    world.see(image_of(*brokers(3), TOPIC, TopicTrashed(topic_id(1), "t", 1)))
    world.replicas.metadata_is_current(world.image)
    world.change(TopicRestored(topic_id(1), "t"))
    assert "damage" in world.store.groups[GROUP].quarantined


def test_min_insync_replicas_is_capped_at_the_replicas_of_each_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, node=1)
    world.see(image_of(*brokers(3)))
    world.replicas.metadata_is_current(world.image)
    world.change(TopicCreated("t", topic_id(1), (PartitionSpec((1,)), PartitionSpec((1, 2, 3))), {"min.insync.replicas": "2"}))

    def minimums() -> list[int]:
        return [world.replicas.by_id[group_id(topic_id(1), number)].config.min_insync_replicas for number in range(2)]

    assert minimums() == [1, 2]
    world.change(ReplicasAssigned(topic_id(1), 0, (1, 2, 3), original=(1,)))
    assert minimums() == [1, 2], "the new replicas are still empty"
    world.change(ReplicasAssigned(topic_id(1), 0, (1, 2, 3)))
    assert minimums() == [2, 2]
    world.change(ReplicasAssigned(topic_id(1), 1, (1,), original=(1, 2, 3), leaving=(2, 3)))
    assert minimums() == [2, 1], "the voters leave before the move ends"
