"""`force-membership`: one node continues alone after a majority was lost."""

from __future__ import annotations

from random import Random

from crc32c import crc32c

from broker.metadata.levels import RELEASE_0_9
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.records import (
    BrokerRegistered,
    BrokerUnregistered,
    ClusterCreated,
    FeatureLevelRaised,
    PartitionSpec,
    ProducerIdBlock,
    Record,
    TopicCreated,
    TopicDeleted,
    TopicTrashed,
    encode_records,
)
from broker.metadata.replication.snapshots import newest_usable
from broker.metadata.terms import TERMS_BEGIN_MS
from broker.replicas.forced_recovery import Survey, read_image, recover_alone, survey
from raft.core.cluster_id import next_recovery
from raft.core.membership import Membership, decode, encode, simple
from raft.core.replica_id import replica_of
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.metadata.support import brokers, image_of
from tests.unit.wal.helpers import SMALL
from wal.api import GroupLog
from wal.entry import META_GROUP, META_TOPIC, Entry, EntryKind, GroupId, group_id
from wal.logs.store import WalStore
from wal.snapshot import SnapshotStore

CLUSTER = b"twelve-bytes" + bytes(4)
TOPIC = b"t" * 16
SPECS = (PartitionSpec((1, 2, 3)), PartitionSpec((2, 3)), PartitionSpec((1, 2)))
SECONDS = 20_000_000
NOW_MS = TERMS_BEGIN_MS + 1000 * SECONDS
METADATA: list[Record] = [ClusterCreated(CLUSTER.hex()), *brokers(3), ProducerIdBlock(5000), TopicCreated("t", TOPIC, SPECS)]


def add(log: GroupLog, kind: EntryKind, payload: bytes, records: int) -> None:
    log.append([Entry(max(4, log.last_term), log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, records)])


class Disk:
    """The disk of node 1 of three. Partition 0 of "t" has three replicas, 1 has none here, 2 has two."""

    def __init__(self) -> None:
        self.files = MemoryFileSystem(Random(1))
        self.files.mkdir("/")
        self.store = self.open()
        self.log(META_GROUP, META_TOPIC, simple([1, 2, 3]))
        self.write(METADATA)
        for number, voters in ((0, [1, 2, 3]), (2, [1, 2])):
            add(self.log(group_id(TOPIC, number), "t", simple(voters)), EntryKind.DATA, b"acknowledged", 1)

    def open(self) -> WalStore:
        return WalStore.open(self.files, "/d", SMALL)

    def log(self, group: GroupId, topic: str, membership: Membership) -> GroupLog:
        log = self.store.create_group(group, topic, encode(membership))
        log.save_hard_state(4, 2)
        return log

    def write(self, records: list[Record]) -> None:
        add(self.store.groups[META_GROUP], EntryKind.DATA, encode_records(records), len(records))

    def survey(self) -> Survey:
        return survey(self.store, SnapshotStore(self.files, "/snapshots"), 1)

    def recover(self) -> None:
        recover_alone(self.store, self.survey(), 1, next_recovery(CLUSTER).hex(), NOW_MS, NOW_MS)
        self.store.close()
        self.store = self.open()


def test_the_survey_shows_what_may_be_lost() -> None:
    disk = Disk()
    found = disk.survey()
    assert [(group.name, group.may_lack, group.unusable) for group in found.groups] == [
        ("__meta-0", True, ""),
        ("t-0", True, ""),
        ("t-2", False, ""),  # with two voters, both have each acknowledged entry
    ]
    assert (list(found.lost.values()), found.others) == (["t-1"], (2, 3))


def test_the_survivor_is_the_only_voter_and_keeps_uncommitted_entries() -> None:
    disk = Disk()
    before = {group: log.last_index for group, log in disk.store.groups.items()}
    assert all(log.committed_index < log.last_index for log in disk.store.groups.values())
    disk.recover()
    for group, log in disk.store.groups.items():
        assert decode(log.configurations[-1][1]) == simple([1])
        assert log.configurations[-1][0] == before[group] + 1
        assert (log.last_term, log.hard_state) == (SECONDS, (SECONDS, 1))


def test_the_metadata_forgets_the_other_nodes_and_names_lost_partitions() -> None:
    disk = Disk()
    disk.recover()
    image = read_image(disk.store.groups[META_GROUP], SnapshotStore(disk.files, "/snapshots"))
    assert image.cluster_id == next_recovery(CLUSTER).hex()
    assert list(image.brokers) == [1]
    assert image.lost == {group_id(TOPIC, 1)}
    assert not image.outage.number  # earlier releases cannot read it


def test_the_recovery_of_a_finalized_cluster_is_an_outage_with_a_loss() -> None:
    disk = Disk()
    disk.write([FeatureLevelRaised(RELEASE_0_9)])
    disk.recover()
    image = disk.survey().image
    assert image.outage.loss_number == image.outage.number == image.next_producer_id == NOW_MS * 1000


def test_a_newer_replica_id_in_any_log_is_never_given_again() -> None:
    disk = Disk()
    add(disk.store.groups[group_id(TOPIC, 0)], EntryKind.CONFIGURATION, encode(simple([1, replica_of(2, 7), 3])), 0)
    disk.recover()
    assert disk.survey().image.generations[2] == 7  # the next one to join as node 2 gets 8


def test_the_survivor_votes_with_the_replica_id_with_which_it_opens_the_group() -> None:
    disk = Disk()
    disk.write([BrokerUnregistered(1), BrokerRegistered(1, "host1", 9092, "host1:9093", directory_id="new", generation=2)])
    disk.recover()
    assert decode(disk.store.groups[group_id(TOPIC, 0)].configurations[-1][1]) == simple([replica_of(1, 2)])


def test_unusable_replicas_stay_as_they_are() -> None:
    disk = Disk()
    first, third = (disk.store.groups[group_id(TOPIC, number)] for number in (0, 2))
    first.quarantine("a flipped bit")
    add(third, EntryKind.CONFIGURATION, encode(simple([2])), 0)
    third.advance_commit(third.last_index)
    found = disk.survey()
    assert [group.unusable for group in found.groups] == ["", "its replica here is damaged: a flipped bit", "node 1 is not a member of the group"]
    assert list(found.lost.values()) == ["t-0", "t-1", "t-2"]
    before = (first.last_index, third.last_index)
    recover_alone(disk.store, found, 1, next_recovery(CLUSTER).hex(), NOW_MS, NOW_MS)
    assert (first.last_index, third.last_index) == before


def test_deleted_topics_are_no_longer_lost() -> None:
    disk = Disk()
    disk.recover()
    disk.write([TopicDeleted(TOPIC, "t", 3, (1,))])
    found = disk.survey()
    assert (found.image.lost, found.lost) == (frozenset(), {})
    assert [group.name for group in found.groups] == ["__meta-0"]


def test_a_deleted_topic_can_still_be_restored() -> None:
    """It is not listed, because clients do not miss it."""
    disk = Disk()
    disk.write([TopicTrashed(TOPIC, "t", 1)])
    assert [group.name for group in disk.survey().groups] == ["__meta-0"] and disk.survey().lost == {}
    disk.recover()
    for number in (0, 2):
        assert decode(disk.store.groups[group_id(TOPIC, number)].configurations[-1][1]) == simple([1])


def test_the_metadata_is_read_from_a_snapshot_and_the_log_behind_it() -> None:
    disk = Disk()
    meta, snapshots = disk.store.groups[META_GROUP], SnapshotStore(disk.files, "/snapshots")
    machine = MetadataMachine()
    machine.image, machine.applied_index = image_of(*METADATA), 1
    snapshots.write(1, 4, machine.snapshot(), encode(simple([1, 2, 3])), meta.next_offset)
    disk.write([BrokerUnregistered(3)])
    assert newest_usable(snapshots, meta) is not None
    meta.advance_commit(1)
    meta.truncate_prefix(2, 0)
    assert list(read_image(meta, snapshots).brokers) == [1, 2]
