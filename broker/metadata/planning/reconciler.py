"""Plans the steps that move Raft groups towards the target state in `__meta`: membership changes and leadership transfers, one safe step at a time.

Pure: takes what is known and returns steps, which the caller sends to the leader of each group. A lost step is planned again. Rules: a new replica is
a learner until it has caught up; a group changes one thing at a time; a voter is removed only while a majority of the remaining ones is in sync;
leadership moves only to an in-sync replica. Replicas of dead brokers never count as in sync, however little they lack.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from broker.config import WORKER_STRIDE
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.planning.redundancy import count_nodes
from broker.metadata.tasks import drained_node
from raft.core.replica_id import node_of
from wal.entry import META_GROUP, GroupId

META_VOTERS_MAX = 5
REBALANCE_AFTER_MS = 5_000
"""How long a preferred leader must be in sync before it gets its partition back."""
COORDINATOR_REBALANCE_AFTER_MS = 60_000
"""The same for internal topics. Moving their partitions moves coordinators, and groups that are rejoining after a failure would have to start
again."""
REBALANCE_PAUSE_MS, REBALANCE_PAUSE_MS_MAX = 30_000, 960_000
"""Pause of a group after a leadership transfer was requested. It doubles while the preferred leader does not win, for example because it cannot open
connections: each attempt leaves the partition without a leader for a second."""
TRANSFERS_PER_PLAN_MIN, TRANSFERS_PER_PLAN_MAX = 4, 250
PARTITIONS_PER_TRANSFER = 40
"""Between these limits a plan moves one in so many leaderships. A third of all return in 14 plans."""
LOST_AFTER_MS = 30_000
"""How long a broker must be dead before another one gets its vote on `__meta`. A restart moves nothing."""


class GroupView(NamedTuple):
    """A group as its leader sees it. `caught_up`: replica ids, including the leader's, that respond and are close to the end of the log."""

    group: GroupId
    leader: int  # broker id, -1 unknown
    voters: frozenset[int]  # replica ids
    learners: frozenset[int]
    caught_up: frozenset[int]
    changing: bool = False  # a configuration change is in flight


@dataclass(frozen=True, slots=True)
class ChangeMembers:
    """Ask `leader` to change the group's members to these replica ids.

    One replica is added, removed, promoted or demoted, or a replica replaces its own predecessor (joint consensus).
    """

    group: GroupId
    leader: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    reason: str


@dataclass(frozen=True, slots=True)
class TransferLeader:
    group: GroupId
    leader: int
    target: int  # broker id
    reason: str


Step = ChangeMembers | TransferLeader


def _change(view: GroupView, voters: Iterable[int], learners: Iterable[int], reason: str) -> ChangeMembers:
    return ChangeMembers(view.group, view.leader, tuple(sorted(voters)), tuple(sorted(learners)), reason)


def _without_dead(view: GroupView, alive: frozenset[int]) -> GroupView:
    """Return the view without dead brokers in `caught_up`: they can neither vote nor lead."""
    return view._replace(caught_up=frozenset(replica for replica in view.caught_up if node_of(replica) in alive))


def _safe_without(view: GroupView, replica: int) -> bool:
    """Whether a majority of the remaining voters is in sync, so that the group can continue at once and loses no data."""
    rest = view.voters - {replica}
    return bool(rest) and 2 * len(rest & view.caught_up) > len(rest)


def _removal(view: GroupView, surplus: frozenset[int], successors: frozenset[int], reason: str) -> Step | None:
    """Remove one voter of `surplus`, starting with those that are behind. A leader first transfers leadership to one of `successors`."""
    ordered = sorted(surplus, key=lambda replica: (replica in view.caught_up, node_of(replica) == view.leader, replica))
    for replica in ordered:
        if node_of(replica) == view.leader and replica in view.caught_up:
            ready = sorted(successors & view.voters & view.caught_up)
            if ready:
                return TransferLeader(view.group, view.leader, node_of(ready[0]), f"{reason}: the leader is being removed")
        elif _safe_without(view, replica):
            return _change(view, view.voters - {replica}, view.learners, f"{reason}: remove voter {node_of(replica)}")
    return None


def meta_voters_wanted(eligible: int) -> int:
    """Return the number of voters of `__meta` for `eligible` brokers: odd, at most five. Two brokers both vote, so that each change is on both
    disks."""
    if eligible <= 2:
        return eligible
    return min(META_VOTERS_MAX, eligible - 1 + eligible % 2)


def meta_lacks_voters(image: MetadataImage, voters: int) -> bool:
    """Whether `__meta` would get more than `voters` voters if all registered brokers had caught up."""
    racks = len(set(_voter_racks(image).values()))
    return voters < meta_voters_wanted(racks if racks >= 3 else len(image.brokers))


def plan_meta(image: MetadataImage, view: GroupView, alive: frozenset[int], lost: frozenset[int] = frozenset()) -> Step | None:
    """Return the next step for the group of `__meta`: every registered broker is a member, up to five are voters, in different racks if possible.

    `lost`: brokers that have been dead for LOST_AFTER_MS.
    """
    if view.changing or view.leader < 0:
        return None
    view = _without_dead(view, alive)
    target = frozenset(replica for broker in image.brokers if (replica := image.replica_id(broker, META_GROUP)) is not None)
    # Before the first broker is registered the target is empty, and nothing may be removed.
    if not target & view.voters:
        return None
    stale = view.learners - target
    if stale:
        replica = min(stale)
        return _change(view, view.voters, view.learners - {replica}, f"broker {node_of(replica)} is no longer registered")
    missing = sorted(replica for replica in target - view.voters - view.learners if node_of(replica) in alive)
    if missing:
        return _change(view, view.voters, view.learners | {missing[0]}, f"add broker {node_of(missing[0])} as a learner")
    removal = _removal(view, view.voters - target, target, "broker is no longer registered") if view.voters - target else None
    if removal is not None:
        return removal
    # A removed broker exits for good, so it gives up its vote before: the others may be no majority without it.
    drained = drained_node(image)
    leaving = frozenset(replica for replica in target if node_of(replica) == drained)
    if drained != view.leader and any(_safe_without(view, replica) for replica in leaving & view.voters):
        return _change(view, view.voters - leaving, view.learners | leaving, f"broker {drained} becomes a learner: it is being removed")
    return _plan_meta_voters(image, view._replace(caught_up=view.caught_up - (leaving & view.learners)), lost)


def _plan_meta_voters(image: MetadataImage, view: GroupView, lost: frozenset[int]) -> Step | None:
    """Promote a learner that has caught up, if votes are missing or if a voter is lost or shares its rack. Then demote that voter.

    With three or more racks every voter has its own, so that the loss of a rack costs one vote.
    """
    ready = view.learners & view.caught_up
    of_brokers = _voter_racks(image)
    rack = {replica: of_brokers.get(node_of(replica), node_of(replica)) for replica in view.voters | ready}
    racks = Counter(rack[replica] for replica in view.voters)
    places = len(set(rack.values()))
    wanted = meta_voters_wanted(places if places >= 3 else len(view.voters) + len(ready))

    def is_replaceable(replica: int) -> bool:
        return node_of(replica) in lost or (places >= 3 and racks[rack[replica]] > 1)

    followers = [replica for replica in view.voters if node_of(replica) != view.leader]
    followers.sort(key=lambda replica: (node_of(replica) not in lost, not is_replaceable(replica), replica in view.caught_up, -replica))
    if len(view.voters) > wanted:
        demoted = next((replica for replica in followers if _safe_without(view, replica)), None)
        if demoted is None:
            return None
        return _change(
            view, view.voters - {demoted}, view.learners | {demoted}, f"broker {node_of(demoted)} becomes a learner: its vote is not needed"
        )
    if len(view.voters) == wanted:
        replaceable = next((replica for replica in followers if is_replaceable(replica)), None)
        if replaceable is None:
            return None
        if node_of(replaceable) in lost:
            racks[rack[replaceable]] -= 1  # its rack is free
    successors = [replica for replica in ready if places < 3 or racks[rack[replica]] == 0]
    if not successors:
        return None
    promoted = min(successors, key=lambda replica: (racks[rack[replica]], replica))
    return _change(view, view.voters | {promoted}, view.learners - {promoted}, f"broker {node_of(promoted)} has caught up and becomes a voter")


def _voter_racks(image: MetadataImage) -> dict[int, str | int]:
    """Return the rack of each broker. With fewer than three racks, nodes with workers take their place, or one node could have most votes."""
    racks = {node: broker.rack or node for node, broker in image.brokers.items()}
    has_workers = count_nodes(racks) < len(racks)
    if has_workers and len(set(racks.values())) < 3:
        return {node: node % WORKER_STRIDE for node in racks}
    return racks


def plan_partition(image: MetadataImage, partition: PartitionImage, view: GroupView, alive: frozenset[int]) -> Step | None:
    """Return the next step of one partition towards its target replicas: add a learner, wait until it has caught up, promote it, and only then remove
    an old voter.

    The group never has more than one extra voter, so that a move costs at most one extra copy.
    """
    if view.changing or view.leader < 0:
        return None
    view = _without_dead(view, alive)
    by_broker = {broker: image.replica_id(broker, partition.group_id) for broker in partition.replicas}
    target = frozenset(replica for replica in by_broker.values() if replica is not None)
    if not target:
        return None  # all its brokers were removed: an operator must decide
    stale = view.learners - target
    if stale:
        replica = min(stale)
        return _change(view, view.voters, view.learners - {replica}, f"remove the replica of broker {node_of(replica)}, which is no longer assigned")
    # Replicas of assigned brokers that are not registered stay voters until their replacement has caught up.
    surplus = frozenset(replica for replica in view.voters - target if by_broker.get(node_of(replica), 0) is not None)
    if len(view.voters) > len(partition.replicas):
        return _removal(view, surplus, target, "reassignment") if surplus else None
    ready = sorted(view.learners & view.caught_up)
    if ready:
        promoted = ready[0]
        # Its predecessor, whose disk is lost or damaged, is removed in the same step, because it cannot vote.
        voters = frozenset(replica for replica in view.voters if node_of(replica) != node_of(promoted))
        return _change(view, voters | {promoted}, view.learners - {promoted}, f"replica of broker {node_of(promoted)} has caught up")
    if any(node_of(replica) in alive for replica in view.learners):
        return None  # one copy at a time, not counting brokers that are down
    missing = sorted(replica for replica in target - view.voters if node_of(replica) in alive)
    if missing:
        return _change(view, view.voters, view.learners | {missing[0]}, f"reassignment: add broker {node_of(missing[0])} as a learner")
    return None


class Displaced(NamedTuple):
    """A partition whose preferred leader could lead it, but does not. `after_ms`: how long that must last before it gets the partition back."""

    group: GroupId
    leader: int
    preferred: int
    after_ms: int


def displaced(topic: TopicImage, partition: PartitionImage, leader: int, isr: Sequence[int], alive: frozenset[int]) -> Displaced | None:
    """None if the leadership stays where it is. During a reassignment it always does."""
    preferred = partition.replicas[0]
    if leader == preferred or preferred not in isr or preferred not in alive or leader not in alive or partition.original:
        return None
    return Displaced(partition.group_id, leader, preferred, COORDINATOR_REBALANCE_AFTER_MS if topic.internal else REBALANCE_AFTER_MS)


class _Pause(NamedTuple):
    """The pause after a transfer to `preferred` that has not succeeded yet."""

    preferred: int
    length_ms: int
    end_ms: int


class Reconciler:
    """Plans for the whole cluster. Runs on the leader of `__meta` about once per second. Remembers since when brokers are dead and preferred leaders
    in sync."""

    __slots__ = ("_dead_since_ms", "_fit_since_ms", "_pauses", "_transfer_after_ms")

    def __init__(self) -> None:
        self._dead_since_ms: dict[int, int] = {}
        self._fit_since_ms: dict[GroupId, int] = {}
        self._pauses: dict[GroupId, _Pause] = {}
        self._transfer_after_ms: dict[GroupId, int] = {}

    def note_alive(self, now_ms: int, image: MetadataImage, alive: frozenset[int]) -> None:
        """Note which brokers are dead. Followers do so too, because they may lead next."""
        self._dead_since_ms = {broker: self._dead_since_ms.get(broker, now_ms) for broker in image.brokers.keys() - alive}

    def plan_meta(self, now_ms: int, image: MetadataImage, view: GroupView, alive: frozenset[int]) -> Step | None:
        """Return the next step for the group of `__meta`."""
        self.note_alive(now_ms, image, alive)
        lost = frozenset(broker for broker, since_ms in self._dead_since_ms.items() if now_ms - since_ms >= LOST_AFTER_MS)
        return plan_meta(image, view, alive, lost)

    @property
    def waiting(self) -> bool:
        """Whether partitions wait for their preferred leaders, so that there may be steps later although nothing changes."""
        return bool(self._fit_since_ms)

    def hold(self, groups: Iterable[GroupId], until_ms: int) -> None:
        """Do not return the leadership of these groups to their preferred leaders before `until_ms`."""
        self._transfer_after_ms.update(dict.fromkeys(groups, until_ms))

    def forget_failures(self, group: GroupId) -> None:
        """The preferred leader has won, or is down and may be repaired: the shortest pause applies again."""
        self._pauses.pop(group, None)

    def plan_leaders(self, now_ms: int, fit: Sequence[Displaced], partitions: int) -> list[Step]:
        """Return leadership to the preferred leaders, a few partitions at a time, longest waiting first.

        `fit`: all partitions for which `displaced` has a result. `partitions`: how many the cluster has.
        """
        self._fit_since_ms = since_ms = {one.group: self._fit_since_ms.get(one.group, now_ms) for one in fit}
        self._transfer_after_ms = {group: at_ms for group, at_ms in self._transfer_after_ms.items() if at_ms > now_ms}
        self._pauses = pauses = {group: pause for group, pause in self._pauses.items() if now_ms - pause.end_ms < REBALANCE_PAUSE_MS_MAX}
        for one in fit:
            if one.group in pauses and pauses[one.group].preferred != one.preferred:
                del pauses[one.group]
        held = self._transfer_after_ms.keys() | {group for group, pause in pauses.items() if pause.end_ms > now_ms}
        ready = [(since_ms[one.group], one) for one in fit if now_ms - since_ms[one.group] >= one.after_ms and one.group not in held]
        count = min(max(partitions // PARTITIONS_PER_TRANSFER, TRANSFERS_PER_PLAN_MIN), TRANSFERS_PER_PLAN_MAX)
        chosen = [one for _, one in heapq.nsmallest(count, ready)]
        self.hold((one.group for one in chosen), now_ms + REBALANCE_PAUSE_MS)
        for one in chosen:
            pause_ms = min(2 * pauses[one.group].length_ms, REBALANCE_PAUSE_MS_MAX) if one.group in pauses else REBALANCE_PAUSE_MS
            pauses[one.group] = _Pause(one.preferred, pause_ms, now_ms + pause_ms)
        return [TransferLeader(one.group, one.leader, one.preferred, "preferred leader is back") for one in chosen]
