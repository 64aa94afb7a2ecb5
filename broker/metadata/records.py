"""Records of `__meta`: one struct per decision of the cluster.

Format (docs/formats/metadata-records.md): a format byte, then a msgpack array of tagged maps. One DATA entry has the records of one proposal, and
each record consumes one offset. Unknown fields are skipped and missing ones have defaults, so fields can be added. An unknown record type stops the
node: skipping a record would make its image differ from the other nodes'.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

import msgspec

from broker.metadata.mirrors import Mirror, TopicOrigin
from broker.security.delegation import DelegationToken
from chronik._base.errors import InvariantError
from chronik._kafka.security.acls import Acl
from chronik._kafka.security.credentials import Credential
from chronik._kafka.security.quotas import Entity
from wal.entry import Buffer

FORMAT_VERSION = 1


class RecordBase(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="type", tag=lambda name: name):
    """Base of all records. The map's key "type" is the class name."""


class ClusterCreated(RecordBase, frozen=True, omit_defaults=True):
    """The cluster's id. A second one is its id after a forced recovery (`raft.core.cluster_id`)."""

    cluster_id: str


class FormingChanged(RecordBase, frozen=True, omit_defaults=True):
    """A new cluster of several seeds is forming until its metadata has its voters. Meanwhile no node is ready."""

    is_forming: bool


class AdvertisedListener(msgspec.Struct, frozen=True, omit_defaults=True):
    """`host` "": the default. `own_users`: it admits users that the cluster does not store, by certificate, token or `sasl.jaas.config`."""

    name: str
    host: str
    port: int
    own_users: bool = False


class BrokerRegistered(RecordBase, frozen=True, omit_defaults=True):
    """Replaces all earlier data of the broker. `settings`: see `broker.settings.published`; None if it, or the leader, was older than 0.5.0."""

    node_id: int
    host: str
    port: int
    raft_address: str
    admin_port: int = 0
    rack: str | None = None
    incarnation: int = 0
    directory_id: str = ""
    generation: int = 0
    feature_level: int = 0
    started_ms: int = 0
    listeners: tuple[AdvertisedListener, ...] = ()
    settings: dict[str, str] | None = None


class BrokerUnregistered(RecordBase, frozen=True, omit_defaults=True):
    node_id: int


class PartitionSpec(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """One partition of a topic. `first_voters`: replica ids of the group's initial voters, empty = the broker ids (generation 0)."""

    replicas: tuple[int, ...]
    first_voters: tuple[int, ...] = ()


class TopicCreated(RecordBase, frozen=True, omit_defaults=True):
    """A new topic.

    `first_epoch`, also of TopicRestored: the lowest leader epoch of its partitions from now on.

    `following`, also of PartitionsAdded: the numbers of the partitions that follow the default number of replicas (`planning.default_replicas`).
    """

    name: str
    topic_id: bytes
    partitions: tuple[PartitionSpec, ...]
    configs: dict[str, str] = {}
    first_epoch: int = 0
    following: tuple[int, ...] = ()


class PartitionsAdded(RecordBase, frozen=True, omit_defaults=True):
    topic_id: bytes
    partitions: tuple[PartitionSpec, ...]
    following: tuple[int, ...] = ()


class TopicDeleted(RecordBase, frozen=True, omit_defaults=True):
    """Lets brokers delete the topic's data. No other record does. It stays in the image until all brokers in `pending` have confirmed."""

    topic_id: bytes
    name: str
    partition_count: int
    pending: tuple[int, ...]


class TopicTrashed(RecordBase, frozen=True, omit_defaults=True):
    """The topic is deleted for clients. Brokers keep its data until TopicDeleted, or until TopicRestored brings it back.

    `deleted_ms`: wall-clock time.
    """

    topic_id: bytes
    name: str
    deleted_ms: int


class TopicRestored(RecordBase, frozen=True, omit_defaults=True):
    topic_id: bytes
    name: str
    first_epoch: int = 0


class TrashedConfigRemoved(RecordBase, frozen=True, omit_defaults=True):
    """A deleted topic loses a setting, and will be restored without it."""

    topic_id: bytes
    key: str


class TopicRenamed(RecordBase, frozen=True, omit_defaults=True):
    """The topic had `former_name` until `renamed_ms`, a wall-clock time. `replaced`: a restore has taken that name, and the topic is read-only."""

    topic_id: bytes
    name: str
    former_name: str
    renamed_ms: int
    replaced: bool = False
    first_epoch: int = 0


OTHER_NAMES = ""


class EpochsRetired(RecordBase, frozen=True, omit_defaults=True):
    """A deleted topic may have had all leader epochs below `next_epoch`. The name OTHER_NAMES stands for all that the image has forgotten."""

    name: str
    topic_id: bytes
    next_epoch: int


class DeletionConfirmed(RecordBase, frozen=True, omit_defaults=True):
    topic_id: bytes
    node_id: int


class ConfigChanged(RecordBase, frozen=True, omit_defaults=True):
    """`resource_type` as in Kafka: 2 topic (`name`), 4 broker (`name` = its id, "" = all brokers). `value` None removes the key."""

    resource_type: int
    name: str
    key: str
    value: str | None = None


class ProducerIdBlock(RecordBase, frozen=True, omit_defaults=True):
    """All producer ids below `next` are reserved."""

    next: int


class OutageNoted(RecordBase, frozen=True, omit_defaults=True):
    """All nodes were down, and their disks may have gone back (docs/adr/0157).

    `number`: rises with each outage; all earlier producer ids are below it, and are reserved. `loss_number`: that of the last outage with evidence of
    a loss. `first_epoch`: the lowest leader epoch of new partitions. `incarnations`: of the brokers' last processes, by node id.
    `never`: the record with which a new cluster begins. An upgraded one cannot know that it has had no outage.
    """

    number: int = 0
    loss_number: int = 0
    first_epoch: int = 0
    incarnations: dict[int, int] = {}
    never: bool = False


class ReplicasAssigned(RecordBase, frozen=True, omit_defaults=True):
    """Target replicas of one partition. The reconciler changes the group's members accordingly.

    `original`: the replicas before the reassignment, () if only their order changes or a reassignment is cancelled. `leaving`: brokers that must
    delete their replica afterwards.
    """

    topic_id: bytes
    partition: int
    replicas: tuple[int, ...]
    original: tuple[int, ...] = ()
    leaving: tuple[int, ...] = ()


class ReplicasChosen(RecordBase, frozen=True, omit_defaults=True):
    """An operator has named the replicas of a partition, so it no longer follows the default."""

    topic_id: bytes
    partition: int


class ReassignmentSettled(RecordBase, frozen=True, omit_defaults=True):
    """The members of the partition's group are the target replicas: the reassignment is complete."""

    topic_id: bytes
    partition: int


class ReplicaRemoval(RecordBase, frozen=True, omit_defaults=True):
    """Broker `node_id` must delete its replica `replica` of `group` after a reassignment. Stays in the image until it confirms."""

    group: bytes
    node_id: int
    replica: int


class ReplicaRemoved(RecordBase, frozen=True, omit_defaults=True):
    """The broker has deleted the replica."""

    group: bytes
    node_id: int


class ReplicaGeneration(RecordBase, frozen=True, omit_defaults=True):
    """The highest generation of a broker id, or with `group` a newer one for its replica of that group only."""

    node_id: int
    generation: int
    group: bytes = b""


class PartitionsLost(RecordBase, frozen=True, omit_defaults=True):
    """All replicas of these groups were on nodes that a forced recovery removed. They stay lost until their topics are deleted."""

    groups: tuple[bytes, ...]


class FeatureLevelRaised(RecordBase, frozen=True, omit_defaults=True):
    """Records of this level exist from now on. Written before the first of them, when all registered brokers know them."""

    level: int


class PartitionMove(msgspec.Struct, frozen=True, array_like=True):
    """One partition of a plan: its replicas when the plan was made, and the new ones."""

    topic_id: bytes
    partition: int
    current: tuple[int, ...]
    replicas: tuple[int, ...]


class Seam(msgspec.Struct, frozen=True, array_like=True):
    """Where a partition of the replaced topic follows that of the backup, which ends at `cut_offset`. Its records from `start_offset` on are kept.

    `aligned`: both have the same record at each offset. Below `returned_end`, the backup brings records back that the replaced topic lacks.
    Below `thinned_end` it does so only for consumer groups, because queues have held their unfinished jobs.
    """

    cut_offset: int
    start_offset: int
    aligned: bool
    returned_end: int
    thinned_end: int = 0


class Later(msgspec.Struct, frozen=True, omit_defaults=True):
    """The records of the topic `topic_id` that a restore keeps, with a seam for each partition. Those of a span of wall time are left out."""

    topic_id: bytes
    seams: tuple[Seam, ...]
    skip_from_ms: int = 0
    skip_until_ms: int = 0
    missing_partitions: int = 0
    """The topic lacks so many partitions of the backup. Their seams, the last ones, are those of empty partitions."""

    @property
    def present_partitions(self) -> int:
        return len(self.seams) - self.missing_partitions


class Restoration(msgspec.Struct, frozen=True, omit_defaults=True):
    """The topic `topic_id` is filled with the topic `source_id` of the backup with `number` and `time_ms`.

    `offsets`: how many its partitions have together. `remarks`: what the operator must know about the result.
    `positions`: the groups get their saved positions before the topic opens. `whole`: that has begun, so the topic opens however the task ends.
    `replaced_id`: the topic that had the name before, and gets it back if the restore is given up. `later`: what is kept of it.
    """

    topic_id: bytes
    source_id: bytes
    number: int
    time_ms: int
    offsets: int
    remarks: str = ""
    positions: bool = False
    whole: bool = False
    replaced_id: bytes = b""
    later: Later | None = None


class TaskStarted(RecordBase, frozen=True, omit_defaults=True):
    """Long work, which the leader of `__meta` carries out. `metadata.tasks` describes the kinds. A second one for the same task changes its limits.

    `what`: description for people. `restarts`: (broker id, its incarnation before) in order. `started_ms`, and `ended_ms` of TaskEnded: wall-clock
    time. `bytes_per_second`: what its moves may copy from and to each node, 0 = no limit. `restoration`: its topic is closed to clients until
    the task ends.
    """

    task_id: int
    kind: str
    what: str
    started_ms: int
    at_a_time: int = 1
    node_id: int = -1
    moves: tuple[PartitionMove, ...] = ()
    restarts: tuple[tuple[int, int], ...] = ()
    bytes_per_second: int = 0
    restoration: Restoration | None = None


class TaskEnded(RecordBase, frozen=True, omit_defaults=True):
    """`state`: done, failed or cancelled."""

    task_id: int
    state: str
    ended_ms: int
    done: int
    total: int
    message: str = ""


class CredentialChanged(RecordBase, frozen=True, omit_defaults=True):
    """The credential of a user for one SCRAM mechanism. None removes it, and with the last one the user."""

    user: str
    mechanism: str
    credential: Credential | None = None


class AclsChanged(RecordBase, frozen=True, omit_defaults=True):
    """ACLs that are added and removed. Added ones do not exist yet; removed ones do."""

    added: tuple[Acl, ...] = ()
    removed: tuple[Acl, ...] = ()


class QuotasChanged(RecordBase, frozen=True, omit_defaults=True):
    """Replaces all quotas of an entity. Without values, the entity is removed."""

    entity: Entity
    values: dict[str, float] = {}


class MirrorChanged(RecordBase, frozen=True, omit_defaults=True):
    """Creates or replaces a mirror. None deletes it."""

    name: str
    mirror: Mirror | None = None


class OriginChanged(RecordBase, frozen=True, omit_defaults=True):
    """A topic is a mirror's copy. None: it no longer is."""

    topic_id: bytes
    origin: TopicOrigin | None = None


class TokensChanged(RecordBase, frozen=True, omit_defaults=True):
    """Delegation tokens that are new or replaced, and the ids of those that are removed."""

    stored: tuple[DelegationToken, ...] = ()
    removed: tuple[str, ...] = ()


class PrefixClaimed(RecordBase, frozen=True, omit_defaults=True):
    """The cluster may have written these `tokens` to the owner records under `url`. `origin`: its first id. `history` changes when it takes the
    prefix over. `places`: the addresses of its brokers. `directories`: what tells their data directories from copies.

    Without `tokens`, the cluster has only inherited the prefix from a backup, and reads tiered objects there."""

    url: str
    origin: str
    history: str
    tokens: tuple[str, ...]
    places: dict[int, str] = {}
    directories: dict[int, str] = {}


class OperationApplied(RecordBase, frozen=True, omit_defaults=True):
    """Result of an operation, so that a retry after a lost response gets the same result."""

    request_id: bytes
    result: bytes


Record = (
    ClusterCreated
    | FormingChanged
    | BrokerRegistered
    | BrokerUnregistered
    | TopicCreated
    | PartitionsAdded
    | TopicDeleted
    | TopicTrashed
    | TopicRestored
    | TrashedConfigRemoved
    | TopicRenamed
    | EpochsRetired
    | DeletionConfirmed
    | ConfigChanged
    | ProducerIdBlock
    | OutageNoted
    | ReplicasAssigned
    | ReplicasChosen
    | ReassignmentSettled
    | ReplicaRemoval
    | ReplicaRemoved
    | ReplicaGeneration
    | PartitionsLost
    | FeatureLevelRaised
    | TaskStarted
    | TaskEnded
    | CredentialChanged
    | AclsChanged
    | QuotasChanged
    | TokensChanged
    | MirrorChanged
    | OriginChanged
    | PrefixClaimed
    | OperationApplied
)

_decoder = msgspec.msgpack.Decoder(tuple[Record, ...])
_encode = msgspec.msgpack.encode
_AT_ONCE = 100
_ARRAY_16, _ARRAY_32 = 0xDC, 0xDD  # of MessagePack


def encode_record(record: Record) -> bytes:
    """Encode one element of the payload's array."""
    return _encode(record)


def join_records(encoded: Sequence[bytes]) -> bytes:
    """Build a payload from the results of `encode_record`."""
    return b"".join((_header(len(encoded)), *encoded))


def encode_records(records: Iterable[Record]) -> bytes:
    """Build a payload. One call of the encoder for many records is faster; thousands at once would start the garbage collector."""
    parts, count, rest = [], 0, iter(records)
    while some := list(islice(rest, _AT_ONCE)):
        array = _encode(some)
        parts.append(array[3 if array[0] == _ARRAY_16 else 1 :])  # without the array's own header
        count += len(some)
    return b"".join((_header(count), *parts))


def _header(count: int) -> bytes:
    return bytes((FORMAT_VERSION, _ARRAY_32)) + count.to_bytes(4, "big")


def decode_records(payload: Buffer) -> tuple[Record, ...]:
    """Return the records of a payload. Raises InvariantError if they cannot be decoded: the node must stop instead of skipping one."""
    if len(payload) == 0 or payload[0] != FORMAT_VERSION:
        found = payload[0] if len(payload) else "none"
        raise InvariantError(
            f"an entry of __meta has format version {found}, this program supports {FORMAT_VERSION}; start the version that wrote it or a later one"
        )
    try:
        return _decoder.decode(memoryview(payload)[1:])
    except msgspec.MsgspecError as error:
        raise InvariantError(f"an entry of __meta cannot be decoded ({error}); start the version that wrote it or a later one") from error
