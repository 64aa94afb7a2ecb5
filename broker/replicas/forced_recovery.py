"""`chronik admin force-membership`: continue with one node after a majority was lost for good.

A stopped node becomes the only voter of all its groups, and its cluster gets a new id (`raft.core.cluster_id`): nodes with data from before are
refused. Entries that may not be committed are kept, because the lost nodes may have acknowledged them. Records that only the lost nodes had are lost.

Clients may remember terms and transactions that only the lost nodes had, so the recovery counts as an outage with a loss (docs/adr/0157).
"""

from __future__ import annotations

from typing import NamedTuple

from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.outages import next_outage
from broker.metadata.records import BrokerUnregistered, ClusterCreated, PartitionsLost, Record, ReplicaGeneration
from broker.metadata.replication.membership import own_replica
from broker.metadata.replication.snapshots import newest_usable
from broker.metadata.terms import term_after
from broker.replicas.lost_node import flush, highest_term, lead_alone, possible_configurations
from chronik._base.errors import DamageError
from raft.core.membership import decode
from raft.core.replica_id import generation_of, node_of
from wal.api import AppliedState, GroupLog
from wal.entry import META_GROUP, GroupId
from wal.logs.store import WalStore
from wal.snapshot import SnapshotStore

READ_BYTES = 16 << 20


class GroupStatus(NamedTuple):
    """What a replica knows about its group. `may_lack`: others may have acknowledged entries without it. `unusable`: why it cannot continue; "" if it
    can."""

    group: GroupId
    name: str
    last_index: int
    committed_index: int
    may_lack: bool
    unusable: str


class Survey(NamedTuple):
    """`lost`: partitions without a usable replica on this node, by group. `others`: all other nodes that the cluster has had. `kept`: replicas of
    deleted topics that can be restored; `groups` does not contain them."""

    image: MetadataImage
    groups: tuple[GroupStatus, ...]
    lost: dict[GroupId, str]
    others: tuple[int, ...]
    kept: tuple[GroupStatus, ...] = ()


def survey(store: WalStore, snapshots: SnapshotStore, own: int) -> Survey:
    """Find out what continues with node `own` alone. Raises DamageError if its metadata is unusable."""
    meta = store.groups.get(META_GROUP)
    if meta is None or meta.quarantined:
        reason = "is missing" if meta is None else f"is damaged: {meta.quarantined}"
        raise DamageError(f"the log of the metadata {reason}; recover the cluster with another node")
    image = read_image(meta, snapshots)
    found = tuple(
        GroupStatus(
            group,
            f"{log.topic}-{log.partition}",
            log.last_index,
            log.committed_index,
            _may_lack(log, own),
            _why_unusable(log, own, image),
        )
        for group, log in sorted(store.groups.items(), key=lambda item: (item[1].topic, item[1].partition))
        if group[:16] not in image.deleting
    )
    groups = tuple(status for status in found if status.group[:16] not in image.trash)
    kept = tuple(status for status in found if status.group[:16] in image.trash)
    usable = {status.group for status in groups if not status.unusable}
    partitions = [(topic.name, partition) for topic in image.topics.values() for partition in topic.partitions]
    lost = {partition.group_id: f"{name}-{partition.partition}" for name, partition in partitions if partition.group_id not in usable}
    return Survey(image, groups, lost, tuple(sorted(_generations(store, image).keys() - {own})), kept)


def recover_alone(store: WalStore, found: Survey, own: int, cluster_id: str, written_ms: int, now_ms: int) -> None:
    """Make node `own` the only voter of its usable groups. Fsynced on return.

    `cluster_id`: the new one; save it in the node's identity before. `written_ms`: wall time of the node's last write.
    """
    generations = _generations(store, found.image)
    records: list[Record] = [ClusterCreated(cluster_id)]
    for node in found.others:
        records += [ReplicaGeneration(node, generations[node]), BrokerUnregistered(node)]
    if is_finalized(found.image, RELEASE_0_9):
        records.append(next_outage(found.image, is_loss=True, now_ms=now_ms))
    if found.lost:
        records.append(PartitionsLost(tuple(sorted(found.lost))))
    for status in (*found.groups, *found.kept):
        if not status.unusable:
            log = store.groups[status.group]
            replica = max(own_replica(log, own), found.image.replica_id(own, status.group) or 0)  # the id with which the node opens the group
            term = term_after(highest_term(log), written_ms, now_ms)
            lead_alone(log, replica, (), records if status.group == META_GROUP else (), term)
    flush(store)


def read_image(meta: GroupLog, snapshots: SnapshotStore) -> MetadataImage:
    """The metadata after the last entry of the log, whether that is committed or not."""
    machine = MetadataMachine()
    state, snapshot = meta.applied_state, newest_usable(snapshots, meta)
    if snapshot is not None and (state is None or state.index < snapshot.index):
        state = AppliedState(snapshot.index, snapshots.read(snapshot))
    machine.restore(state)
    if machine.applied_index < meta.first_index - 1:
        raise DamageError(f"the snapshot of the metadata before entry {meta.first_index} is missing; recover the cluster with another node")
    while machine.applied_index < meta.last_index:
        job = meta.read_job(machine.applied_index + 1, READ_BYTES)
        job.run()
        machine.apply(job.entries)
    return machine.image


def _may_lack(log: GroupLog, own: int) -> bool:
    """Whether a majority without `own` was possible."""
    sets = [voters for found in possible_configurations(log) for voters in (found.voters, found.voters_outgoing) if voters]
    return any(len(voters) > 2 or own not in map(node_of, voters) for voters in sets)


def _why_unusable(log: GroupLog, own: int, image: MetadataImage) -> str:
    configurations = possible_configurations(log)
    if log.quarantined:
        return f"its replica here is damaged: {log.quarantined}"
    if all(node_of(replica) != own for found in configurations for replica in found.members):
        return f"node {own} is not a member of the group"
    if not log.last_index and all(node_of(replica) != own for found in configurations for replica in found.electorate):
        return "its replica here is new and has no entries yet"
    if log.group_id != META_GROUP and log.group_id[:16] not in image.topics_by_id and log.group_id[:16] not in image.trash:
        return "the metadata of this node does not contain its topic"
    return ""


def _generations(store: WalStore, image: MetadataImage) -> dict[int, int]:
    """The highest generation of each node that the metadata or any configuration names."""
    highest = dict(image.generations)
    for log in store.groups.values():
        for _, payload in log.configurations:
            for replica in decode(payload).members:
                node = node_of(replica)
                highest[node] = max(generation_of(replica), highest.get(node, 0))
    return highest
