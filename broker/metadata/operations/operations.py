"""Operations on brokers, configurations and producer ids, and the union `Operation` of all operations. `topics` describes how they run."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum

import msgspec

from broker import settings
from broker.metadata import records as r
from broker.metadata.builder import DEFAULT_BROKER, RESOURCE_BROKER, RESOURCE_TOPIC, broker_record
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.levels import ACLS, GROUP_KINDS, LARGE_BATCHES, RANGES, RELEASE_0_9, TRASH
from broker.metadata.operations.acls import CreateAcls, DeleteAcls
from broker.metadata.operations.acls import check_settings as check_acl_settings
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.mirrors import MirrorOperation, check_own_settings
from broker.metadata.operations.named_configs import NAMED_RESOURCES
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.outages import maybe_note_outage
from broker.metadata.operations.prefixes import ClaimPrefix
from broker.metadata.operations.producer_ids import block_start
from broker.metadata.operations.quotas import AlterQuotas
from broker.metadata.operations.reassignments import AddReplicas, AlterReassignments, ConfirmRemovals, Reassignment, SettleReassignment
from broker.metadata.operations.removal import UnregisterBroker
from broker.metadata.operations.restores import MarkRestoreWhole, StartRestore
from broker.metadata.operations.tasks import BeginMoves, CancelTask, EndTask, LimitTask, StartTask
from broker.metadata.operations.tokens import CreateToken, SetTokenExpiry
from broker.metadata.operations.topics import ConfirmDeletion, CreatePartitions, CreateTopics, DeleteTopics, NewTopic, PartitionsSpec, TopicKey
from broker.metadata.operations.trash import EmptyTrash, RestoreTopic, UnsetTrashedConfig
from broker.metadata.operations.upgrade import FinalizeUpgrade
from broker.metadata.operations.users import AlterCredentials
from broker.settings.broker import AUTHORIZER, KEEP_DELETED
from broker.settings.names import is_for_listeners
from chronik._base.address import split_address
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.cluster_id import shown_id
from wal.entry import META_GROUP, GroupId

REFUSALS = (ErrorCode.INVALID_REQUEST, ErrorCode.STALE_BROKER_EPOCH)
"""Errors that mean a permanent refusal of a broker."""
NODE_ID_MAX = (1 << 31) - 1  # broker ids are int32 in Kafka's protocol
BROKER_TEXT_CHARS_MAX = 255
PRODUCER_IDS_MAX = 1 << 62  # from here on they are the partitions' CONDITIONAL_IDS
PRODUCER_ID_BLOCK_SIZE = 1_000
LOGIN_SETTING = "sasl.enabled.mechanisms"


class CreateCluster(OperationBase, frozen=True, omit_defaults=True):
    """Write the cluster id, the first record of a cluster. The node that creates the cluster repeats it at each start, without effect."""

    cluster_id: str
    feature_level: int = 0
    is_forming: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        existing = draft.image.cluster_id
        if not self.cluster_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "a cluster needs an id")
        if existing not in ("", self.cluster_id):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"this is cluster {existing}, not {self.cluster_id}")
        if not existing:
            draft.add(r.ClusterCreated(self.cluster_id))
            if self.feature_level:
                draft.add(r.FeatureLevelRaised(self.feature_level))
            if self.feature_level >= RELEASE_0_9:
                draft.add(r.OutageNoted(never=True))
            if self.is_forming:
                draft.add(r.FormingChanged(True))
        return OperationResult()


class EndForming(OperationBase, frozen=True, omit_defaults=True):
    """Sent by the leader of `__meta` when that group has its voters. A majority of them commits the record, so they know that they vote."""

    def execute(self, draft: Draft) -> OperationResult:
        if draft.image.is_forming:
            draft.add(r.FormingChanged(False))
        return OperationResult()


class RegisterBroker(OperationBase, frozen=True, omit_defaults=True):
    """Sent by a broker at each start, with its addresses. `generation` is the one in its data directory, -1 for an empty directory that joins.
    `damaged_meta`: generation of its replica of `__meta` if the log of that is damaged; it gets a newer one. -1: it is not.
    `after_outage`: all disks may have gone back since its last process. `is_copy`: its data directory is a copy.

    The result's `value` is the broker's current generation.
    """

    node_id: int
    host: str
    port: int
    raft_address: str
    directory_id: str
    admin_port: int = 0
    rack: str | None = None
    incarnation: int = 0
    generation: int = -1
    cluster_id: str = ""
    feature_level: int = 0
    damaged_meta: int = -1
    started_ms: int = 0
    listeners: tuple[r.AdvertisedListener, ...] = ()
    settings: dict[str, str] | None = None
    after_outage: bool = False
    is_copy: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        self._check_fields(draft.image.cluster_id)
        if self.feature_level < draft.image.feature_level:
            raise KafkaError(ErrorCode.INVALID_REQUEST, older_version_text(self.node_id))
        known = draft.image.brokers.get(self.node_id)
        replica_generations = [generation for (_, node_id), generation in draft.image.replica_generations.items() if node_id == self.node_id]
        highest = draft.image.generations.get(self.node_id)
        # Single replicas may have newer generations than the broker. None of them may be used again.
        generation = self._generation(known, highest if highest is None else max(highest, *replica_generations, 0))
        broker = BrokerImage(
            self.node_id,
            self.host,
            self.port,
            self.raft_address,
            self.admin_port,
            self.rack,
            self.incarnation,
            self.directory_id,
            generation,
            self.feature_level,
            self.started_ms,
            self.listeners,
            self.settings,
        )
        if self.after_outage and known is not None and known.incarnation != self.incarnation:
            maybe_note_outage(draft, self.node_id, self.is_copy)
        if broker != known or self.listeners or self.settings is not None:  # other nodes may lack them: see `report_level`
            draft.add(broker_record(broker))
        if max(generation, draft.image.replica_generations.get((META_GROUP, self.node_id), 0)) <= self.damaged_meta:
            draft.add(r.ReplicaGeneration(self.node_id, self.damaged_meta + 1, META_GROUP))
        return OperationResult(value=generation)

    def is_older_than(self, known: BrokerImage) -> bool:
        """Whether `known` was started later than this process, from the same data directory or a copy of it.

        Each start increases the directory's incarnation. If two copies reach the same incarnation, the one that registered first stays.
        """
        if self.incarnation != known.incarnation:
            return self.incarnation < known.incarnation
        if self.started_ms and known.started_ms and self.started_ms != known.started_ms:
            return True
        return self.incarnation > 0 and (self.host, self.port, self.raft_address) != (known.host, known.port, known.raft_address)

    def _check_fields(self, cluster_id: str) -> None:
        if not 0 <= self.node_id <= NODE_ID_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"node id {self.node_id} is not in 0…{NODE_ID_MAX}")
        if not self.directory_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"broker {self.node_id} must send its directory id")
        # All nodes store these fields. They connect to the Raft address, and send host and rack to every client.
        try:
            split_address(self.raft_address)
        except ValueError as error:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"the Raft address of broker {self.node_id}: {error}") from None
        listeners = [("listener", text) for one in self.listeners for text in (one.name, one.host)]
        for name, text in (*listeners, ("host", self.host), ("rack", self.rack or ""), ("directory id", self.directory_id)):
            if len(text) > BROKER_TEXT_CHARS_MAX:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"broker {self.node_id} has a {name} of more than {BROKER_TEXT_CHARS_MAX} characters")
        if not all(0 <= port <= 65_535 for port in (self.port, self.admin_port, *(one.port for one in self.listeners))):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"broker {self.node_id} has a port outside 0…65535")
        if self.cluster_id and cluster_id and self.cluster_id != cluster_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST, foreign_cluster_text(self.node_id, self.cluster_id, cluster_id))

    def _generation(self, known: BrokerImage | None, highest: int | None) -> int:
        if known is not None:
            if known.directory_id != self.directory_id:
                raise KafkaError(ErrorCode.INVALID_REQUEST, wiped_directory_text(self.node_id, known))
            if self.is_older_than(known):
                raise older_process_error(known)
            return known.generation
        if self.generation < 0:
            return 0 if highest is None else highest + 1
        if highest is not None and self.generation <= highest:
            raise KafkaError(ErrorCode.INVALID_REQUEST, removed_broker_text(self.node_id))
        return self.generation


def foreign_cluster_text(node_id: int, own: str, found: str) -> str:
    return (
        f"node {node_id} belongs to cluster {shown_id(own)}, but the cluster that it reached is {shown_id(found)}; "
        "correct seed_nodes, or start with an empty data directory to join the other cluster"
    )


def wiped_directory_text(node_id: int, known: BrokerImage) -> str:
    return (
        f"node id {node_id} is registered with data directory {known.directory_id} at {known.raft_address}, and this is a different data directory. "
        f"If that node still runs, give this one an id of its own. If its disk is lost, remove the old broker first "
        f"(chronik unregister {node_id}), then start this one again: it comes back as a new replica. "
        "The old identity is not reused, because votes and data that it acknowledged are lost"
    )


def removed_broker_text(node_id: int) -> str:
    return (
        f"node {node_id} was removed from the cluster, and its data directory cannot be used again; "
        "start with an empty data directory to join as a new replica"
    )


def older_version_text(node_id: int) -> str:
    return f"node {node_id} runs a version that can no longer read this cluster's metadata; install the version of the other nodes"


def older_process_error(known: BrokerImage) -> KafkaError:
    """Return the STALE_BROKER_EPOCH error, which means that the data directory is permanently out of date."""
    text = (
        f"another process of node {known.node_id} was started later with this data directory or a copy of it, at {known.raft_address}; "
        "only one of them may run, so this one must stop. Remove its data directory: it lacks data that was acknowledged later"
    )
    return KafkaError(ErrorCode.STALE_BROKER_EPOCH, text)


def registration_error(image: MetadataImage, own: RegisterBroker) -> KafkaError | None:
    """Return the error if the process that registers as `own` must not run, as far as `image` knows; else None.

    An old image never causes a wrong refusal, because generations and incarnations only increase.
    """
    known = image.brokers.get(own.node_id)
    if known is None:
        removed = own.generation >= 0 and image.generations.get(own.node_id, -1) >= own.generation
        return KafkaError(ErrorCode.INVALID_REQUEST, removed_broker_text(own.node_id)) if removed else None
    if known.directory_id != own.directory_id:
        replaced = known.directory_id and known.generation >= own.generation
        return KafkaError(ErrorCode.INVALID_REQUEST, wiped_directory_text(own.node_id, known)) if replaced else None
    return older_process_error(known) if own.is_older_than(known) else None


class AllocateProducerIds(OperationBase, frozen=True, omit_defaults=True):
    """Reserve `size` unused producer ids. The result's `value` is the first one."""

    size: int = PRODUCER_ID_BLOCK_SIZE

    def execute(self, draft: Draft) -> OperationResult:
        first = block_start(draft.image.next_producer_id, draft.policy.wall_time_ms())
        if not 0 < self.size <= PRODUCER_ID_BLOCK_SIZE or first + self.size > PRODUCER_IDS_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"cannot reserve {self.size} producer ids from {first} on")
        draft.add(r.ProducerIdBlock(first + self.size))
        return OperationResult(value=first)


class ConfigOp(IntEnum):
    """The numbers are those of IncrementalAlterConfigs."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """`op`: see `ConfigOp`. A value of None removes the setting."""

    key: str
    value: str | None = None
    op: int = 0


class SetConfigs(OperationBase, frozen=True, omit_defaults=True):
    """`resource_type` as in Kafka: 2 topic, 4 broker (`name` = its id, "" = all brokers), 16 client metrics, 32 group.

    `replace` removes all settings that are not listed.
    """

    resource_type: int
    name: str
    changes: tuple[ConfigChange, ...]
    validate_only: bool = False
    replace: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        if self.resource_type == RESOURCE_TOPIC:
            if not self.name:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "a topic's configuration needs the topic's name")
            current = TopicKey(self.name).find(draft.image).configs
            updated = self._apply_changes(draft, current, settings.TOPIC_SETTINGS)
            kept = {key: value for key, value in current.items() if updated[key] == value and not _valid_for_topics(key, value)}
            stored = kept | draft.policy.validate_topic_configs(
                {key: value for key, value in updated.items() if value is not None and key not in kept}
            )
            draft.check_topic_features(stored)
            check_own_settings(draft.image.topics[self.name], (key for key in updated if stored.get(key) != current.get(key)))
        elif self.resource_type == RESOURCE_BROKER:
            current = draft.image.broker_configs.get(self._broker(draft), {})
            updated = self._apply_changes(draft, current, settings.BROKER_SETTINGS)
            stored = {key: value for key, value in updated.items() if value is not None}
            for key in sorted(updated):
                if updated[key] != current.get(key):
                    settings.check_dynamic(key)
                    if key in stored:
                        _check_not_for_listeners(draft.image, key)
            if stored.get(LOGIN_SETTING, "") not in ("", current.get(LOGIN_SETTING)) and not draft.image.users:
                raise KafkaError(ErrorCode.INVALID_CONFIG, "There is no user yet, so nobody could log in. Create one first: chronik user create NAME")
            check_acl_settings(draft, self.name, stored, current)
            if self.name and stored.get(KEEP_DELETED) not in (None, current.get(KEEP_DELETED)):
                text = f"{KEEP_DELETED} belongs to the cluster; set it for all brokers: chronik config set broker all {KEEP_DELETED}=MS"
                raise KafkaError(ErrorCode.INVALID_CONFIG, text)
            for key, value in stored.items():
                if key in settings.BROKER_SETTINGS and value != current.get(key):  # unknown ones are stored unchecked, as in Kafka, for plugins
                    draft.policy.validate_broker_config(key, value)
                    if key == "message.max.bytes" and int(value.strip()) > settings.ORDINARY_MESSAGE_BYTES and not self.validate_only:
                        draft.use_level(LARGE_BATCHES)  # with such a value, an older node cannot describe any topic
        elif self.resource_type in NAMED_RESOURCES:
            resources = NAMED_RESOURCES[self.resource_type]
            current = resources.stored(draft.image).get(self.name, {})
            updated = self._apply_changes(draft, current, resources.definitions)
            stored = {key: value.strip() for key, value in updated.items() if value is not None}
            resources.check(draft, self.name, stored, current)
        else:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unsupported resource type {self.resource_type}.")
        draft.check_settings(stored, current)
        if not self.validate_only:
            if self.resource_type in NAMED_RESOURCES and stored:
                draft.use_level(GROUP_KINDS)
            if stored.get(AUTHORIZER) != current.get(AUTHORIZER):
                draft.use_level(ACLS)  # an older node would not enforce them
            if stored.get(KEEP_DELETED, "0") not in ("0", current.get(KEEP_DELETED)):
                draft.use_level(TRASH)  # with an older node, topics would be deleted at once
            for key in updated:
                if current.get(key) != stored.get(key):
                    draft.add(r.ConfigChanged(self.resource_type, self.name, key, stored.get(key)))
        return OperationResult()

    def _apply_changes(
        self, draft: Draft, current: Mapping[str, str], definitions: Mapping[str, settings.SettingDefinition]
    ) -> dict[str, str | None]:
        """Return all settings after the change. None = removed."""
        updated: dict[str, str | None] = dict.fromkeys(current) if self.replace else dict(current)
        for change in self.changes:
            updated[change.key] = _changed_value(change, current, definitions.get(change.key))
        draft.checked += sum(100 + len(value or "") + len(current.get(key, "")) for key, value in updated.items())  # a setting counts 100 bytes
        return updated

    def _broker(self, draft: Draft) -> int:
        if not self.name:
            return DEFAULT_BROKER
        if not (self.name.isascii() and self.name.isdigit() and len(self.name) <= 10) or str(int(self.name)) != self.name:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"'{self.name}' is not a broker id.")
        broker = int(self.name)
        if broker not in draft.image.brokers and broker not in draft.image.broker_configs:
            raise KafkaError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"No broker with id {broker} found.")
        return broker


def _check_not_for_listeners(image: MetadataImage, key: str) -> None:
    """A stored trust store or list of users would seem to shut out clients who still get in."""
    if key != LOGIN_SETTING and is_for_listeners(key) and any(broker.listeners for broker in image.brokers.values()):
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{key[:200]} is read only at the start; change it in the node's configuration, and restart it.")


def _valid_for_topics(key: str, value: str) -> bool:
    """False for a value that only another release accepts. It must not prevent changes of other settings."""
    try:
        settings.validate_topic_config(key, value)
    except KafkaError:
        return False
    return True


def _changed_value(change: ConfigChange, current: Mapping[str, str], definition: settings.SettingDefinition | None) -> str | None:
    """Return the value of one setting after `change`. Raises KafkaError."""
    if change.op == ConfigOp.DELETE or change.value is None:
        return None
    if change.op == ConfigOp.SET:
        return change.value
    if change.op not in (ConfigOp.APPEND, ConfigOp.SUBTRACT):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown configuration operation {change.op}.")
    if definition is None or definition.type is not settings.SettingType.LIST:
        name = ConfigOp(change.op).name
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Can't {name} to key {change.key} because its type is not LIST.")
    before = _items(current.get(change.key, definition.default or ""))
    changed = dict.fromkeys(_items(change.value))
    if change.op == ConfigOp.APPEND:
        return ",".join(dict.fromkeys((*before, *changed)))
    return ",".join(item for item in before if item not in changed)


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


class BumpGeneration(OperationBase, frozen=True, omit_defaults=True):
    """Give the replica of broker `node_id` in `group` a new replica id, because its vote was lost. The result's `value` is the new generation.

    `than`: the lost generation. A retry changes nothing.
    """

    node_id: int
    group: bytes
    than: int

    def execute(self, draft: Draft) -> OperationResult:
        broker = draft.image.brokers.get(self.node_id)
        if broker is None or len(self.group) != 20 or self.than < 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"broker {self.node_id} has no replica of group {self.group.hex()}")
        current = max(broker.generation, draft.image.replica_generations.get((GroupId(self.group), self.node_id), 0))
        if current > self.than:
            return OperationResult(value=current)
        draft.add(r.ReplicaGeneration(self.node_id, current + 1, self.group))
        return OperationResult(value=current + 1)


class UseRanges(OperationBase, frozen=True, omit_defaults=True):
    """Allow ranges in the logs of partitions. Refused while a broker does not know them."""

    def execute(self, draft: Draft) -> OperationResult:
        draft.use_level(RANGES)
        return OperationResult()


class UseLevel(OperationBase, frozen=True, omit_defaults=True):
    """Allow what `level` adds outside `__meta`. Refused while a broker does not know it."""

    level: int

    def execute(self, draft: Draft) -> OperationResult:
        draft.use_level(self.level)
        return OperationResult()


Operation = (
    CreateTopics
    | DeleteTopics
    | CreatePartitions
    | ConfirmDeletion
    | AlterReassignments
    | AddReplicas
    | SettleReassignment
    | ConfirmRemovals
    | CreateCluster
    | EndForming
    | RegisterBroker
    | UnregisterBroker
    | AllocateProducerIds
    | SetConfigs
    | BumpGeneration
    | StartTask
    | EndTask
    | CancelTask
    | LimitTask
    | BeginMoves
    | AlterCredentials
    | RestoreTopic
    | EmptyTrash
    | UnsetTrashedConfig
    | CreateAcls
    | DeleteAcls
    | UseRanges
    | UseLevel
    | FinalizeUpgrade
    | AlterQuotas
    | CreateToken
    | SetTokenExpiry
    | MirrorOperation
    | ClaimPrefix
    | StartRestore
    | MarkRestoreWhole
)

__all__ = [
    "AllocateProducerIds",
    "AlterCredentials",
    "AlterReassignments",
    "BeginMoves",
    "BumpGeneration",
    "CancelTask",
    "ConfigChange",
    "ConfigOp",
    "ConfirmDeletion",
    "ConfirmRemovals",
    "CreateAcls",
    "CreateCluster",
    "CreatePartitions",
    "CreateTopics",
    "DeleteAcls",
    "DeleteTopics",
    "EmptyTrash",
    "EndTask",
    "LimitTask",
    "NewTopic",
    "Operation",
    "PartitionsSpec",
    "Reassignment",
    "RegisterBroker",
    "RestoreTopic",
    "SetConfigs",
    "SettleReassignment",
    "StartTask",
    "TopicKey",
    "UnregisterBroker",
    "UseLevel",
    "UseRanges",
]
