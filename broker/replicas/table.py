"""Table of the replicas on this node: opens recovered ones, creates those that `__meta` assigns, removes deleted ones. Updates the leader table.

A replica is created empty, with the first voters that `__meta` records, and only from current metadata. After a restart the metadata image may be
older than the last deletion on this node. A replica that is created again under its old id could then vote without the records that it has
acknowledged.

A replica is deleted only for an explicit record in `__meta`, never because it is missing there. Loop thread only; does not use asyncio.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import replace
from types import MappingProxyType
from typing import NamedTuple

from broker.io.steps import CHANGE, Steps, run_steps
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.leaders import NO_LEADER, LeaderTable
from broker.metadata.replication.membership import first_membership, own_replica
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition, PartitionContext
from broker.replicas.group_views import alive_nodes
from broker.replicas.starts import LogStarts
from raft.api import Leases
from raft.core.core import Role
from raft.core.membership import encode
from raft.core.replica_id import node_of, replica_of
from raft.driver import Driver
from raft.group import RaftGroup
from raft.wire import LeaderNews
from wal.api import GroupLog, WalStore
from wal.entry import META_GROUP, GroupId
from wal.troubles import Trouble

log = logging.getLogger("chronik_cluster")

UNKNOWN = Trouble("replica_unknown", "check whether an old copy of the data directory was restored", expires_ms=3_600_000)

CREATED_PER_TURN = 20
"""New replicas in one turn of the event loop, which take some milliseconds."""
CONFIGS_KEPT = 32

TopicConfigOf = Callable[[Mapping[str, str]], TopicConfig]


class _PublishedIsr(NamedTuple):
    """`voters`: the group's voters at that time."""

    term: int
    isr: tuple[int, ...]
    voters: frozenset[int]


_NOTHING_PUBLISHED = _PublishedIsr(-1, (), frozenset())
LEASE_CHECK_MS = 10
"""The responses that give a new leader its lease travel on another connection than those that commit its first entry, and may be later."""


def _configured_by(topic: TopicImage) -> tuple[object, ...]:
    """All that the `TopicConfig` of a topic's partitions depends on."""
    factors = [partition.replication_factor for partition in topic.partitions]
    return topic.configs, topic.origin, topic.restoring, topic.replaced, topic.being_copied, factors


def _config_for(image: PartitionImage, config: TopicConfig) -> TopicConfig:
    """Cap min.insync.replicas at the partition's replicas, as Kafka does. The voters do not count: a forced recovery leaves only one."""
    if config.min_insync_replicas <= image.replication_factor:
        return config
    return replace(config, min_insync_replicas=image.replication_factor)


class Replicas:
    """Implements `broker.partition.api.Partitions`.

    Invariant: every open group except `__meta` has one Partition, in `by_name` and `by_id`, or in `hidden`.
    """

    def __init__(
        self,
        driver: Driver,
        store: WalStore,
        leaders: LeaderTable,
        context: PartitionContext,
        topic_config: TopicConfigOf,
        generation: int,
        starts: LogStarts,
    ) -> None:
        """`generation`: generation of this data directory; replica ids have at least this one."""
        self.node = driver.identity.node
        self.store = store
        self.driver = driver
        self.leaders = leaders
        self.context = context
        self.topic_config = topic_config
        self.by_name: dict[tuple[str, int], Partition] = {}
        self.by_id: dict[GroupId, Partition] = {}
        self.groups: dict[GroupId, RaftGroup] = {}
        self.hidden: dict[GroupId, Partition] = {}  # of deleted topics, until they are restored or removed; their groups stay open
        self._first_replica = replica_of(self.node, generation)
        self._current = False  # True once the metadata image includes everything committed before this start
        self._image = MetadataImage()
        self._incomplete: dict[bytes, tuple[int, str]] = {}  # topics with missing replicas -> next partition to look at, `lost`
        self._deleted: OrderedDict[GroupId, None] = OrderedDict()  # hidden replicas that are about to be removed
        self._configs: dict[tuple[tuple[str, str], ...], TopicConfig] = {}  # by the settings of a topic
        self._isr: dict[GroupId, _PublishedIsr] = {}
        self._without_lease: dict[GroupId, None] = {}  # first leaders that serve, but are not published yet
        self._starts = starts

    # -- broker.partition.api.Partitions ------------------------------------------------------------------------------------

    def get(self, topic: str, partition: int) -> Partition | None:
        return self.by_name.get((topic, partition))

    def get_by_id(self, topic_id: bytes, partition: int) -> Partition | None:
        return self.by_id.get(GroupId(topic_id + partition.to_bytes(4, "big", signed=True)))  # a client may ask for any number

    @property
    def leases(self) -> Leases:
        return self.driver.confirmations

    def lease_version(self) -> int:
        return self.driver.lease_version()

    # -- life -----------------------------------------------------------------------------------------------------

    def open_recovered(self, image: MetadataImage, generations: Mapping[GroupId, int] = MappingProxyType({})) -> None:
        """Open all groups that recovery found. `image`: as recovered. `generations`: of replicas that are newer than the data directory, from
        `node.json`.

        The log of a replacement replica names its id, until retention deletes that configuration before a later one has arrived. The image knows it
        then. A damaged replica must know it too: it is rebuilt under a newer one.
        """
        config = self.topic_config({})
        for group_id, group_log in list(self.store.groups.items()):
            if group_id != META_GROUP:
                known = replica_of(self.node, generations.get(group_id, 0))
                self._open(group_log, config, max(image.stored_replica(self.node, group_id) or 0, known))

    def _open(self, group_log: GroupLog, config: TopicConfig, replica: int = 0) -> RaftGroup:
        group_id = group_log.group_id
        known = self._image.topics_by_id.get(group_id[:16])
        topic = known.name if known is not None and known.has_had_name(group_log.topic) else group_log.topic
        replica = max(replica, own_replica(group_log, self.node), self._first_replica)
        applied = group_log.applied_state.index if group_log.applied_state is not None else 0
        if group_log.first_index > applied + 1 and not group_log.quarantined:
            group_log.quarantine(f"the state before entry {group_log.first_index} is missing")
        partition = Partition(topic, group_log.partition, group_id[:16], self.context)
        partition.configure(config)
        group = self.driver.open_group(group_log, partition, replica, self)
        partition.attach(group)
        if group_id[:16] in self._image.trash:
            self.hidden[group_id] = partition
        else:
            self.by_id[group_id] = partition
            self.by_name[topic, group_log.partition] = partition
        self.groups[group_id] = group
        if group_log.quarantined:
            log.error("%s is quarantined: %s", group.name, group_log.quarantined)
        return group

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Apply a new metadata image: create, configure and delete replicas. Many are created or deleted in several turns of the event loop."""
        self._image = new
        if old.trash is not new.trash:
            self._hide(new)
        creating = bool(self._incomplete)
        for topic_id, topic in new.topics_by_id.items():
            before = old.topics_by_id.get(topic_id)
            if before is topic:
                continue
            has_grown = before is not None and len(before.partitions) != len(topic.partitions)  # recovery may have opened the new ones already
            if before is None or has_grown or before.name != topic.name or _configured_by(before) != _configured_by(topic):
                self._configure(topic)
            if self._current:
                self._incomplete[topic_id] = (0, self._incomplete.get(topic_id, (0, ""))[1])
        if self._incomplete and not creating:
            self._create_some()
        if old.deleting is not new.deleting:
            self._hide(new)
            running = bool(self._deleted)
            self._deleted.update((group_id, None) for group_id in self.hidden if group_id[:16] in new.deleting)
            if not running:
                run_steps(self._remove_deleted(), self._soon)

    def _remove_deleted(self) -> Steps[None]:
        """Remove the replicas of deleted topics."""
        while self._deleted:
            group_id, _ = self._deleted.popitem(last=False)
            if group_id in self.groups:
                self.remove(group_id, "its topic was deleted")
            self.leaders.remove(group_id)
            if self._deleted:
                yield CHANGE

    def _hide(self, image: MetadataImage) -> None:
        """Take the partitions of deleted topics from clients and from all periodic work, and give back those of restored ones."""
        deleted = {*image.trash, *image.deleting}
        for group_id in [group_id for group_id in self.by_id if group_id[:16] in deleted]:
            partition = self.hidden[group_id] = self.by_id.pop(group_id)
            partition.wake_fetches()
            name = (partition.topic, partition.index)
            if self.by_name.get(name) is partition:
                del self.by_name[name]
        for group_id in [group_id for group_id in self.hidden if group_id[:16] in image.topics_by_id]:
            self.by_id[group_id] = self.hidden.pop(group_id)  # `_configure` adds it to `by_name`

    def metadata_is_current(self, image: MetadataImage) -> None:
        """`image` includes everything committed before this start: create missing replicas, close those that the metadata does not know."""
        self._current = True
        self._image = image
        # Missing replicas may have existed, and voted, if a part of the journal is lost. Then they get new ids, like damaged ones. This includes
        # those of deleted topics that can be restored: later nobody would know that they may have voted.
        topics = (*image.topics_by_id, *image.trash) if self.store.lost else image.topics_by_id
        self._incomplete = dict.fromkeys(topics, (0, self.store.lost))
        self._create_some()
        for group_id in [group_id for group_id in self.groups if not self._is_ours(group_id, image)]:
            group = self._forget(group_id)
            log.error(
                "%s: replica closed, because it is not in the cluster's metadata; its files are kept. "
                "Check whether an old copy of the data directory was restored.",
                group.name,
                extra=UNKNOWN.logged(f"{group.name} is not served, because the metadata does not know this replica", group.name),
            )

    def _is_ours(self, group_id: GroupId, image: MetadataImage) -> bool:
        """Whether the metadata contains our replica: assigned, being moved away, or to be deleted."""
        if group_id[:16] in image.deleting or group_id[:16] in image.trash:
            return True
        partition = image.partition_by_id(group_id)
        if partition is None:
            return False
        return self.node in partition.replicas or self.node in partition.leaving or (group_id, self.node) in image.removals

    def _create_some(self) -> None:
        """Create some of the missing replicas, by the newest image; the others follow in the next turns."""
        left = CREATED_PER_TURN
        if self.driver.stopped:
            return
        while self._incomplete:
            topic_id, (position, lost) = next(iter(self._incomplete.items()))
            topic = self._image.topics_by_id.get(topic_id)
            if topic is None and lost and topic_id in self._image.trash:
                topic = self._image.trash[topic_id].topic
            if topic is not None:
                config = self._config_of(topic)
                for image in topic.partitions[position:]:
                    if not left:
                        self._incomplete[topic_id] = (image.partition, lost)
                        self._soon(self._create_some)
                        return
                    left -= self._create(topic.name, config, image, lost)
                    if image.group_id in self.groups:
                        self._require_first_epoch(self.groups[image.group_id], topic)
            del self._incomplete[topic_id]
        self.store.replaced_lost()

    def _require_first_epoch(self, group: RaftGroup, topic: TopicImage) -> None:
        """Keep the group above the epochs of earlier topics with its name. Those that an outage may have erased concern only new groups."""
        forgotten_epoch = self._image.outage.first_epoch if group.fresh else 0
        self.driver.elections.require_term(group, max(topic.first_epoch, forgotten_epoch))

    def _soon(self, step: Callable[[], None]) -> None:
        """Call `step` in the next turn of the event loop, unless the node has stopped."""

        def run() -> None:
            try:
                if not self.driver.stopped:
                    step()
            except BaseException as error:  # noqa: BLE001 - any unexpected error stops the node and is logged
                self.driver.fatal(error)

        self.context.clock.call_soon(run)

    def _create(self, topic: str, config: TopicConfig, image: PartitionImage, lost: str) -> bool:
        """Create our replica of a partition, if it is missing. Returns whether it was.

        Also while it is being moved away: a new group needs a majority of its first voters before it can change them.
        """
        replica = self._image.replica_id(self.node, image.group_id)
        if image.group_id in self.groups or self.node not in image.replicas + image.leaving or replica is None:
            return False
        replica = max(replica, self._first_replica)
        payload = encode(first_membership(image.first_voters, replica))
        group_log = self.store.groups.get(image.group_id)
        if group_log is None:
            group_log = self.store.create_group(image.group_id, topic, payload)
            if lost:
                group_log.quarantine(f"its log may be lost: {lost}")
        else:  # closed before, and assigned again under a newer id
            group_log.install_snapshot(0, 0, 0, payload)
        group = self._open(group_log, _config_for(image, config), replica)
        if image.first_voters[0] == replica:
            self.driver.elections.prefer(group)
        return True

    def rebuild(self, group_id: GroupId, replica: int, topic: TopicImage) -> None:
        """Replace a damaged replica by an empty one with the new id `replica`, a learner that catches up from the leader.

        The caller has saved the old files, and has checked that a majority works without this replica.
        """
        group, partition = self.groups[group_id], self.by_id[group_id]
        first_voters = topic.partitions[partition.index].first_voters
        payload = encode(first_membership(first_voters, replica))
        self.driver.close_group(group_id)
        partition.close()
        self.by_name.pop((partition.topic, partition.index), None)
        group_log = group.log
        if topic.has_had_name(group_log.topic):
            group_log.install_snapshot(0, 0, 0, payload)
            group_log.quarantine("")
        else:  # recovery found only journal frames, without the topic's name
            self.store.delete_group(group_id)
            group_log = self.store.create_group(group_id, topic.name, payload)
        config = _config_for(topic.partitions[partition.index], self._config_of(topic))
        self.driver.elections.require_term(self._open(group_log, config, replica), topic.first_epoch)
        self.driver.schedule_turn()

    def configure_all(self, metadata: MetadataImage) -> None:
        """Apply changed broker settings, which are the defaults of topic settings."""
        self._configs.clear()
        for topic in metadata.topics.values():
            self._configure(topic)

    def _config_of(self, topic: TopicImage) -> TopicConfig:
        """Thousands of topics have only a few different settings, and parsing them takes time."""
        key = tuple(topic.configs.items())
        if key not in self._configs:
            if len(self._configs) >= CONFIGS_KEPT:
                self._configs.clear()
            self._configs[key] = self.topic_config(topic.configs)
        if topic.restoring:
            return replace(self._configs[key], restoring=True)
        if topic.being_copied:
            return replace(self._configs[key], replaced=True, deletes=False, compacted=False)
        if topic.replaced:
            return replace(self._configs[key], replaced=True)
        if topic.origin is not None and topic.origin.closed:
            return replace(self._configs[key], closed=True)
        return self._configs[key] if topic.origin is None else replace(self._configs[key], mirror=topic.origin.mirror)

    def _configure(self, topic: TopicImage) -> None:
        config = self._config_of(topic)
        for image in topic.partitions:
            partition = self.by_id.get(image.group_id)
            if partition is not None:
                partition.configure(_config_for(image, config))
                if partition.topic != topic.name and partition.topic in topic.former_names:
                    self._rename(partition, topic.name)
                if partition.topic == topic.name:  # recovery may have opened a deleted topic of this name later
                    self.by_name[topic.name, image.partition] = partition

    def _rename(self, partition: Partition, topic: str) -> None:
        if self.by_name.get((partition.topic, partition.index)) is partition:
            del self.by_name[partition.topic, partition.index]
        partition.rename(topic)

    def remove(self, group_id: GroupId, reason: str) -> None:
        """Delete our replica of a group. Called only for an explicit record in `__meta`."""
        group = self._forget(group_id)
        self.store.delete_group(group_id)
        self.driver.schedule_turn()
        log.info("%s: replica removed, %s", group.name, reason)

    def _forget(self, group_id: GroupId) -> RaftGroup:
        """Close our replica of a group, and keep its log."""
        group = self.groups.pop(group_id)
        partition = self.hidden.pop(group_id) if group_id in self.hidden else self.by_id.pop(group_id)
        name = (partition.topic, partition.index)
        if self.by_name.get(name) is partition:
            del self.by_name[name]
        self._isr.pop(group_id, None)
        self._starts.forget(group_id)
        self.driver.close_group(group_id)
        partition.close()
        return group

    def held_topics(self) -> set[bytes]:
        """Ids of all topics with replicas or files on this node."""
        return {group_id[:16] for group_id in self.groups} | self.store.removing_topics()

    # -- raft.group.GroupOwner ------------------------------------------------------------------------------------------------

    def on_leader(self, group: RaftGroup) -> None:
        """A group's leader, term or serving state changed."""
        group_id = group.group_id
        if group.core.role == Role.LEADER:
            self._isr.pop(group_id, None)
            self.update_isr(group)
        else:
            self._isr.pop(group_id, None)
            # A first leader announces itself when it is ready; its followers know it earlier.
            self.leaders.set(group_id, group.term, group.leader if self.leaders.had_leader(group_id) else NO_LEADER, None)

    def update_isr(self, group: RaftGroup) -> None:
        """Recompute the ISR of a group that this node leads, and publish it if it changed.

        The first leader is published only when it accepts requests: some clients do not retry their first write to a new topic.
        """
        if not self.leaders.had_leader(group.group_id) and not group.lease_valid():
            if group.serving:  # otherwise `on_leader` follows
                if not self._without_lease:
                    self.context.clock.call_later(LEASE_CHECK_MS, self._publish_first_leaders)
                self._without_lease[group.group_id] = None
            return
        partition = self.by_id.get(group.group_id)
        isr = tuple(partition.isr() if partition is not None else (r.node for r in group.replicas() if r.voter))
        before = self._isr.get(group.group_id, _NOTHING_PUBLISHED)
        self._isr[group.group_id] = _PublishedIsr(group.term, isr, group.core.membership.voters)
        if (before.term, before.isr) != (group.term, isr):
            self.leaders.set(group.group_id, group.term, self.node, isr)
            self.driver.post.publish(LeaderNews(group.group_id, group.term, self.node, isr))

    def _publish_first_leaders(self) -> None:
        waiting, self._without_lease = self._without_lease, {}
        for group_id in waiting:
            group = self.groups.get(group_id)
            if group is not None and group.serving and group.core.role == Role.LEADER:
                self.update_isr(group)

    def on_snapshot_needed(self, group: RaftGroup, replica: int, index: int, term: int) -> None:
        """`replica` needs entries that retention has deleted."""
        self._starts.send(group, replica)

    def on_snapshot_received(self, group: RaftGroup, index: int, term: int, path: str) -> None:
        self._starts.install(group, index)

    def sweep_isr(self, groups: Iterable[RaftGroup]) -> None:
        """Update the ISR of those groups that this node leads, because replicas leave it by time, and a moved replica leaves it with its
        vote."""
        gone = self.driver.peers.keys() - alive_nodes(self.driver)
        for group in groups:
            if group.core.role == Role.LEADER and group.group_id in self.groups and not self.is_stable(group, gone):
                self.update_isr(group)

    def is_stable(self, group: RaftGroup, gone: Set[int]) -> bool:
        """Whether the ISR of a group that this node leads does not change as time passes: it is every present voter except those on `gone` nodes, and
        they hold all entries."""
        published, voters = self._isr.get(group.group_id, _NOTHING_PUBLISHED), group.core.membership.voters
        if published.voters is not voters or not group.is_replicated(gone):
            return False
        return set(published.isr) == {node_of(voter) for voter in voters} - gone if gone else len(published.isr) == len(voters)
