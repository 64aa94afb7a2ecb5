"""Random clusters, failures and targets: no planned step takes the majority away from a group, and every reachable target is reached."""

from __future__ import annotations

from collections.abc import Iterable

from hypothesis import given
from hypothesis import strategies as st

from broker.metadata.image import MetadataImage
from broker.metadata.planning.reconciler import ChangeMembers, GroupView, Step, TransferLeader, plan_meta, plan_partition
from broker.metadata.records import BrokerRegistered, BrokerUnregistered, PartitionSpec, ReplicasAssigned, TopicCreated
from raft.core.replica_id import node_of, replica_of
from tests.unit.metadata.support import brokers, image_of, topic_id
from wal.entry import META_GROUP, GroupId, group_id

PARTITION = group_id(topic_id(1), 0)
STEPS_MAX = 60
Records = tuple[object, ...]


class Group:
    """A group whose members are nearly caught up, so that the leader still counts a dead one as caught up."""

    def __init__(self, group: GroupId, voters: Iterable[int]) -> None:
        self.group = group
        self.voters, self.learners = frozenset(voters), frozenset[int]()
        self.dead: frozenset[int] = frozenset()
        self.leader = -1

    def has_majority(self, voters: Iterable[int]) -> bool:
        """Whether a majority of `voters` is alive. Of two replicas on one node only the newer one is."""
        newest: dict[int, int] = {}
        for replica in sorted(self.voters | self.learners):
            newest[node_of(replica)] = replica
        voting = list(voters)
        live = [replica for replica in voting if node_of(replica) not in self.dead and newest.get(node_of(replica), replica) == replica]
        return 2 * len(live) > len(voting)

    def elect(self) -> bool:
        """Keep a live leader, otherwise elect the lowest live voter. Returns False without a majority."""
        if not self.has_majority(self.voters):
            return False
        nodes = {node_of(replica) for replica in self.voters} - self.dead
        if self.leader not in nodes:
            self.leader = min(nodes)
        return True

    def view(self) -> GroupView:
        return GroupView(self.group, self.leader, self.voters, self.learners, self.voters | self.learners)

    def take(self, step: Step) -> None:
        if isinstance(step, TransferLeader):
            assert step.target not in self.dead, "leadership is handed to a dead broker"
            assert step.target in {node_of(replica) for replica in self.voters}
            self.leader = step.target
            return
        assert isinstance(step, ChangeMembers)
        assert self.has_majority(step.voters), f"{step} leaves {sorted(self.voters)} without a majority while {sorted(self.dead)} are dead"
        added = set(step.voters) - self.voters
        assert not {node_of(replica) for replica in added} & self.dead, "a dead broker is promoted"
        self.voters, self.learners = frozenset(step.voters), frozenset(step.learners)

    def reconcile(self, image: MetadataImage, steps: int = STEPS_MAX) -> None:
        """Apply planned steps until there are none, the group has no majority, or `steps` are done."""
        for _ in range(steps):
            if not self.elect():
                return
            alive = frozenset(image.brokers) - self.dead
            if self.group == META_GROUP:
                step = plan_meta(image, self.view(), alive, self.dead)
            else:
                step = plan_partition(image, image.topics["t"].partitions[0], self.view(), alive)
            if step is None:
                return
            self.take(step)
        assert steps < STEPS_MAX, "the planned steps never end"


NODES = range(1, 8)
REPLICAS = st.lists(st.sampled_from(NODES), min_size=1, max_size=5, unique=True).map(tuple)
DEAD = st.frozensets(st.sampled_from(NODES), max_size=3)
MOMENTS = st.lists(st.tuples(REPLICAS, DEAD, st.integers(0, 6)), max_size=6)


def image_with(first: tuple[int, ...], target: tuple[int, ...]) -> MetadataImage:
    created = TopicCreated("t", topic_id(1), (PartitionSpec(first),))
    return image_of(*brokers(len(NODES)), created, ReplicasAssigned(topic_id(1), 0, target))


@given(REPLICAS, MOMENTS, REPLICAS)
def test_partition_keeps_its_majority_and_reaches_its_target(first: tuple[int, ...], moments: list[tuple], target: tuple[int, ...]) -> None:  # type: ignore[type-arg]
    group = Group(PARTITION, first)
    for passing, dead, steps in moments:
        group.dead = dead
        group.reconcile(image_with(first, passing), steps)
    group.dead = frozenset()
    group.reconcile(image_with(first, target))
    assert (group.voters, group.learners) == (frozenset(target), frozenset())


@given(REPLICAS, REPLICAS, DEAD)
def test_dead_brokers_do_not_block_possible_reassignments(first: tuple[int, ...], target: tuple[int, ...], dead: frozenset[int]) -> None:
    group = Group(PARTITION, first)
    group.dead = dead
    possible = group.elect() and not dead & (set(target) - set(first)) and group.has_majority(target)
    group.reconcile(image_with(first, target))
    if possible:
        assert (group.voters, group.learners) == (frozenset(target), frozenset())


@given(REPLICAS, DEAD, st.sampled_from(NODES))
def test_replica_on_a_lost_disk_is_replaced_in_one_step(first: tuple[int, ...], dead: frozenset[int], lost: int) -> None:
    group = Group(PARTITION, first)
    group.dead = dead | {lost}
    back = BrokerRegistered(lost, "h", 1, "r", directory_id="new", generation=1)
    created = TopicCreated("t", topic_id(1), (PartitionSpec(first),))
    group.reconcile(image_of(*brokers(len(NODES)), created, BrokerUnregistered(lost)))
    if lost not in first or not group.has_majority(group.voters):
        return
    assert lost in {node_of(replica) for replica in group.voters}, "the lost broker must keep its place"
    group.dead = frozenset()
    group.learners = frozenset([replica_of(lost, 1)])
    group.reconcile(image_of(*brokers(len(NODES)), created, BrokerUnregistered(lost), back))
    assert group.voters == frozenset(first) - {lost} | {replica_of(lost, 1)}


@given(
    st.frozensets(st.sampled_from(NODES), min_size=1, max_size=5),
    st.lists(st.tuples(DEAD, st.frozensets(st.sampled_from(NODES), max_size=2), st.integers(0, 6)), max_size=6),
    st.lists(st.sampled_from([None, "a", "b", "c"]), min_size=len(NODES), max_size=len(NODES)),
)
def test_meta_keeps_its_majority(voters: frozenset[int], moments: list[tuple], racks: list[str | None]) -> None:  # type: ignore[type-arg]
    group = Group(META_GROUP, voters)
    known: Records = tuple(brokers(len(NODES), racks))
    for dead, removed, steps in moments:
        group.dead = dead
        group.reconcile(image_of(*known, *(BrokerUnregistered(node) for node in removed)), steps)
    group.dead = frozenset()
    group.reconcile(image_of(*known))
    assert group.voters | group.learners == frozenset(NODES)
    assert 3 <= len(group.voters) <= 5


@given(st.lists(DEAD.filter(lambda dead: len(dead) <= 2), min_size=1, max_size=4))
def test_votes_on_meta_move_from_dead_to_live_brokers(moments: list[frozenset[int]]) -> None:
    group = Group(META_GROUP, [1, 2, 3, 4, 5])
    for dead in moments:
        group.dead = dead
        group.reconcile(image_of(*brokers(len(NODES))))
        assert len(group.voters) == 5 and not group.voters & dead
