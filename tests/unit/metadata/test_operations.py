"""Operations that the controller accepts and refuses, with Kafka's codes and texts."""

from __future__ import annotations

import msgspec
import pytest

from broker.metadata.image import MetadataImage
from broker.metadata.operations import draft
from broker.metadata.operations.draft import ControllerPolicy, OperationResult
from broker.metadata.operations.operations import (
    AllocateProducerIds,
    BumpGeneration,
    ConfigChange,
    ConfigOp,
    ConfirmDeletion,
    CreateCluster,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    PartitionsSpec,
    RegisterBroker,
    SetConfigs,
    TopicKey,
    UnregisterBroker,
    registration_error,
)
from broker.metadata.operations.topics import creation_steps
from broker.metadata.planning.assignment import BrokerLoad
from broker.metadata.topic_names import check_topic_name, folded
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.replica_id import replica_of
from tests.unit.metadata.support import Replica, leading, topic_id
from wal.entry import META_TOPIC_ID, group_id


def create_one(replica: Replica, spec: NewTopic, validate_only: bool = False) -> tuple[int, str | None]:
    (item,) = replica.run(CreateTopics((spec,), validate_only)).items
    return item.error, item.message


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("", "Topic name is invalid: the empty string is not allowed"),
        (".", "Topic name is invalid: '.' is not allowed"),
        ("..", "Topic name is invalid: '..' is not allowed"),
        ("x" * 250, f"Topic name is invalid: the length of '{'x' * 250}' is longer than the max allowed length 249"),
        ("a b", "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"),
        ("ä", "Topic name is invalid: 'ä' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"),
        ("a\n", "Topic name is invalid: 'a\n' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"),
        ("__meta", "Topic name is invalid: '__meta' is reserved for the metadata of the cluster"),
    ],
)
def test_topic_names(name: str, text: str) -> None:
    check_topic_name("a.b_C-9" + "x" * 242)
    with pytest.raises(KafkaError) as caught:
        check_topic_name(name)
    assert (caught.value.code, caught.value.message) == (ErrorCode.INVALID_TOPIC_EXCEPTION, text)


def spec(**changes: object) -> NewTopic:
    return NewTopic(**{"name": "t", "topic_id": topic_id(1), **changes})  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("topic", "code", "text"),
    [
        (
            spec(partitions=1, replication_factor=4),
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Unable to replicate the partition 4 time(s): The target replication factor of 4 cannot be reached "
            "because only 3 broker(s) are registered.",
        ),
        (
            spec(replication_factor=0),
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        ),
        (spec(partitions=0), ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value."),
        (spec(partitions=-2), ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value."),
        (
            spec(assignments={0: (1,)}, partitions=1),
            ErrorCode.INVALID_REQUEST,
            "A manual partition assignment was specified, but numPartitions was not set to -1.",
        ),
        (
            spec(assignments={0: (1,)}, replication_factor=1),
            ErrorCode.INVALID_REQUEST,
            "A manual partition assignment was specified, but replication factor was not set to -1.",
        ),
        (spec(assignments={0: ()}), ErrorCode.INVALID_REPLICA_ASSIGNMENT, "The manual partition assignment includes an empty replica list."),
        (
            spec(assignments={0: (1, 2, 1)}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes the broker 1 more than once.",
        ),
        (
            spec(assignments={0: (1, 9)}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes broker 9, but no such broker is registered.",
        ),
        (
            spec(assignments={0: (1, 2), 1: (3,)}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes a partition with 1 replica(s), "
            "but this is not consistent with previous partitions, which have 2 replica(s).",
        ),
        (
            spec(assignments={0: (1,), 2: (2,)}),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "partitions should be a consecutive 0-based integer sequence",
        ),
        (spec(configs={"retention.ms": None}), ErrorCode.INVALID_CONFIG, "Null value not supported for topic configs: retention.ms"),
        (spec(configs={"no.such": "1"}), ErrorCode.INVALID_CONFIG, "Unknown topic config name: no.such"),
        (spec(name="a_b"), ErrorCode.INVALID_TOPIC_EXCEPTION, "Topic 'a_b' collides with existing topic: a.b"),
        (spec(name="a.b"), ErrorCode.TOPIC_ALREADY_EXISTS, "Topic 'a.b' already exists."),
        (spec(topic_id=META_TOPIC_ID), ErrorCode.INVALID_REQUEST, f"The topic id {META_TOPIC_ID.hex()} cannot be used."),
        (spec(topic_id=topic_id(99)), ErrorCode.INVALID_REQUEST, f"The topic id {topic_id(99).hex()} cannot be used."),
    ],
)
@pytest.mark.parametrize("validate_only", [False, True])
def test_topics_that_are_refused(topic: NewTopic, code: ErrorCode, text: str, validate_only: bool) -> None:
    replica = leading()
    assert create_one(replica, spec(name="a.b", topic_id=topic_id(99), partitions=1, replication_factor=1)) == (0, None)
    image = replica.machine.image
    assert create_one(replica, topic, validate_only) == (code, text)
    assert replica.machine.image is image


def test_error_of_one_topic_does_not_affect_others() -> None:
    replica = leading()
    topics = (spec(name="a"), spec(name="!", topic_id=topic_id(2)), spec(name="d", topic_id=topic_id(3)), spec(name="d", topic_id=topic_id(4)))
    items = replica.run(CreateTopics(topics)).items
    assert [item.error for item in items] == [0, ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.INVALID_REQUEST, ErrorCode.INVALID_REQUEST]
    assert items[2].message == "Duplicate topic name."
    assert set(replica.machine.image.topics) == {"a"}


def test_created_topic() -> None:
    replica = leading(policy=ControllerPolicy(default_partitions=6, default_replication_factor=2))
    assert create_one(replica, spec(name="__consumer_offsets", configs={"cleanup.policy": "compact"})) == (0, None)
    topic = replica.machine.image.topics["__consumer_offsets"]
    assert topic is replica.machine.image.topics_by_id[topic_id(1)]
    assert topic.internal and topic.configs == {"cleanup.policy": "compact"}
    assert [p.partition for p in topic.partitions] == list(range(6))
    assert all(len(p.replicas) == 2 and p.first_voters == p.replicas and p.group_id == group_id(topic_id(1), p.partition) for p in topic.partitions)
    assert create_one(replica, spec(name="__consumer_offsets")) == (0, None)  # a retry


def test_validate_only_returns_the_topic_and_changes_nothing() -> None:
    replica = leading()
    before = replica.machine.image
    (item,) = replica.run(CreateTopics((spec(partitions=2, replication_factor=3),), validate_only=True)).items
    assert item.topic is not None and [len(p.replicas) for p in item.topic.partitions] == [3, 3]
    assert replica.machine.image is before


def test_too_many_partitions_at_once() -> None:
    result = leading(policy=ControllerPolicy(partitions_per_request_max=5)).run(CreateTopics((spec(partitions=6),)))
    assert result.error == ErrorCode.POLICY_VIOLATION and "6; at most 5" in result.message


def test_deletion_is_kept_until_every_broker_has_confirmed() -> None:
    replica = leading()
    create_one(replica, spec(partitions=2, replication_factor=1))
    assert replica.run(DeleteTopics((TopicKey(topic_id=topic_id(1)),))).items[0].name == "t"
    deletion = replica.machine.image.deleting[topic_id(1)]
    assert (deletion.name, deletion.partition_count, deletion.pending) == ("t", 2, {1, 2, 3})
    assert create_one(replica, spec())[0] == ErrorCode.INVALID_REQUEST  # ids are never reused
    assert create_one(replica, spec(topic_id=topic_id(2))) == (0, None)  # names are
    replica.run(ConfirmDeletion(1, (topic_id(1), topic_id(1), topic_id(7))))
    replica.run(ConfirmDeletion(1, (topic_id(1),)))
    assert replica.machine.image.deleting[topic_id(1)].pending == {2, 3}
    replica.run(ConfirmDeletion(2, (topic_id(1),)))
    replica.run(UnregisterBroker(3))  # will never confirm
    assert not replica.machine.image.deleting
    assert "t" in replica.machine.image.topics


def test_deletion_of_unknown_topics() -> None:
    items = leading().run(DeleteTopics((TopicKey("t"), TopicKey(topic_id=topic_id(1))))).items
    assert [item.error for item in items] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID]


@pytest.mark.parametrize(
    ("count", "assignments", "code", "text"),
    [
        (2, None, ErrorCode.INVALID_PARTITIONS, "Topic already has 2 partition(s)."),
        (1, None, ErrorCode.INVALID_PARTITIONS, "The topic t currently has 2 partition(s); 1 would not be an increase."),
        (
            4,
            ((1, 2),),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified.",
        ),
        (
            3,
            ((1,),),
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes a partition with 1 replica(s), "
            "but this is not consistent with previous partitions, which have 2 replica(s).",
        ),
        (20_000, None, ErrorCode.INVALID_PARTITIONS, "Attempted to add 19998 partitions; add at most 10000 at once."),
    ],
)
def test_partitions_that_are_refused(count: int, assignments: tuple[tuple[int, ...], ...] | None, code: ErrorCode, text: str) -> None:
    replica = leading()
    create_one(replica, spec(partitions=2, replication_factor=2))
    (item,) = replica.run(CreatePartitions((PartitionsSpec("t", count, assignments),))).items
    assert (item.error, item.message) == (code, text)


def test_partitions_are_appended() -> None:
    replica = leading()
    create_one(replica, spec(partitions=2, replication_factor=2))
    before = replica.machine.image.topics["t"].partitions
    assert replica.run(CreatePartitions((PartitionsSpec("t", 3),), validate_only=True)).items[0].error == 0
    assert replica.machine.image.topics["t"].partitions is before
    assert replica.run(CreatePartitions((PartitionsSpec("t", 3),))).items[0].error == 0
    assert replica.run(CreatePartitions((PartitionsSpec("t", 4, ((3, 1),)),))).items[0].error == 0
    after = replica.machine.image.topics["t"].partitions
    assert after[:2] == before and after[3].replicas == (3, 1) and [p.partition for p in after] == [0, 1, 2, 3]
    assert {p.replicas[0] for p in after[:3]} == {1, 2, 3}


def test_partitions_added_by_one_request_are_limited() -> None:
    replica = leading(policy=ControllerPolicy(partitions_per_request_max=10))
    replica.run(CreateTopics(tuple(NewTopic(f"t{n}", 1, 1, topic_id=topic_id(n)) for n in range(4))))
    items = replica.run(CreatePartitions(tuple(PartitionsSpec(f"t{n}", 5) for n in range(4)))).items
    assert [item.error for item in items] == [0, 0, ErrorCode.INVALID_PARTITIONS, ErrorCode.INVALID_PARTITIONS]


def test_the_number_of_replicas_is_limited() -> None:
    """Any client could otherwise create topics until the nodes run out of memory."""
    replica = leading(policy=ControllerPolicy(replicas_per_broker_max=10))
    assert create_one(replica, spec(name="a", partitions=10, replication_factor=2, topic_id=topic_id(1)))[0] == 0
    for more in (spec(name="b", partitions=11, replication_factor=1), spec(name="b", assignments=dict.fromkeys(range(11), (1,)))):
        code, text = create_one(replica, msgspec.structs.replace(more, topic_id=topic_id(2)))
        assert code == ErrorCode.POLICY_VIOLATION and "20 replicas" in (text or "")
    assert replica.run(CreatePartitions((PartitionsSpec("a", 16),))).items[0].error == ErrorCode.POLICY_VIOLATION
    assert replica.run(CreatePartitions((PartitionsSpec("a", 15),))).items[0].error == 0
    replica.run(DeleteTopics((TopicKey("a"),)))
    assert create_one(replica, spec(name="b", partitions=30, replication_factor=1, topic_id=topic_id(2)))[0] == 0


def test_a_request_for_many_topics_compares_their_names_with_an_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not each with all names of the cluster."""
    replica = leading()
    replica.run(CreateTopics(tuple(NewTopic(f"old.{n}", 1, 1, topic_id=topic_id(n)) for n in range(300))))
    compared: list[str] = []
    monkeypatch.setattr(draft, "folded", lambda name: compared.append(name) or folded(name))
    items = replica.run(
        CreateTopics(tuple(NewTopic(f"{(n % 2 and 'new') or 'old'}_{n}", 1, 1, topic_id=topic_id(300 + n)) for n in range(200)))
    ).items
    assert [item.error for item in items] == [ErrorCode.INVALID_TOPIC_EXCEPTION, 0] * 100
    assert len(compared) == 300 + 100


def test_requests_that_create_nothing_do_not_count_the_replicas_of_the_cluster_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of such items would stop the controller of a large cluster."""
    replica = leading()
    create_one(replica, spec(partitions=4, replication_factor=2))
    counted: list[MetadataImage] = []
    of_image = BrokerLoad.of_image
    monkeypatch.setattr(BrokerLoad, "of_image", lambda image: counted.append(image) or of_image(image))
    valid = [NewTopic(f"t{n}", 1, 2, topic_id=topic_id(100 + n)) for n in range(1, 20)]
    invalid = [NewTopic(f"u{n}", 1, 9, topic_id=topic_id(100 + n)) for n in range(20, 40)]
    items = replica.run(CreateTopics(tuple(one for pair in zip(valid, invalid, strict=False) for one in pair), validate_only=True)).items
    assert {item.error for item in items} == {0, ErrorCode.INVALID_REPLICATION_FACTOR}
    assert len(counted) == 1
    answers = []
    for number, one in enumerate(valid):
        again = CreateTopics((NewTopic(one.name, 1, 2, topic_id=topic_id(200 + number)),))
        answers += [replica.submit(operation) for operation in (CreateTopics((one,)), DeleteTopics((TopicKey(one.name),)), again)]
    counted.clear()
    replica.settle()
    assert len(counted) == 1 and all(answers)
    created = [replica.machine.image.topics[one.name].partitions[0].replicas[0] for one in valid]
    assert max(map(created.count, (1, 2, 3))) <= 8, "the load is balanced as if nothing had been validated"


def register(replica: Replica, node: int, directory: str, generation: int = -1, **more: object) -> OperationResult:
    return replica.run(RegisterBroker(node, "h", 9092, "h:9093", directory, generation=generation, **more))  # type: ignore[arg-type]


def test_node_id_of_a_lost_disk_is_not_reused() -> None:
    """A wiped node must not vote again under its old replica id: it has forgotten its promises."""
    replica = Replica()
    replica.lead()
    assert register(replica, 7, "one").value == 0
    assert register(replica, 7, "one").value == 0  # a retry
    records = replica.machine.image
    assert register(replica, 7, "one", 0).value == 0 and replica.machine.image is records  # at its next start
    wiped = register(replica, 7, "two")
    assert wiped.error == ErrorCode.INVALID_REQUEST and "unregister 7" in wiped.message
    assert replica.run(UnregisterBroker(7)).error == 0
    returned = register(replica, 7, "one", 0)
    assert returned.error == ErrorCode.INVALID_REQUEST and "was removed from the cluster" in returned.message
    assert register(replica, 7, "two").value == 1
    assert replica.machine.image.replica_id(7, group_id(topic_id(1), 0)) == replica_of(7, 1)
    create_one(replica, spec())
    assert replica.machine.image.topics["t"].partitions[0].replicas == (7,)
    assert replica.machine.image.topics["t"].partitions[0].first_voters == (replica_of(7, 1),)


def test_first_start_of_a_member_that_was_never_registered() -> None:
    replica = Replica()
    replica.lead()
    assert register(replica, 1, "one", 0).error == 0


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"node_id": -1}, "node id -1 is not in"),
        ({"directory_id": ""}, "directory id"),
        ({"raft_address": ""}, "Raft address"),
        ({"raft_address": "node1..local:9093"}, "the Raft address of broker 1: 'node1..local:9093' is not an address"),
        ({"host": "h" * 40_000}, "broker 1 has a host of more than 255 characters"),
        ({"rack": "r" * 40_000}, "broker 1 has a rack of more than 255 characters"),
        ({"port": 70_000}, "port"),
        ({"cluster_id": "other"}, "belongs to cluster other, but the cluster that it reached is mine"),
    ],
)
def test_registrations_that_are_refused(change: dict[str, object], text: str) -> None:
    replica = Replica()
    replica.lead()
    replica.run(CreateCluster("mine"))
    fields = {"node_id": 1, "host": "h", "port": 1, "raft_address": "a:1", "directory_id": "d", **change}
    result = replica.run(RegisterBroker(**fields))  # type: ignore[arg-type]
    assert result.error == ErrorCode.INVALID_REQUEST and text in result.message


def test_cluster_is_created_once() -> None:
    replica = Replica()
    replica.lead()
    assert replica.run(CreateCluster("a")).error == 0
    assert replica.run(CreateCluster("a")).error == 0
    assert replica.run(CreateCluster("b")).error == replica.run(CreateCluster("")).error == ErrorCode.INVALID_REQUEST
    assert replica.machine.image.cluster_id == "a"


@pytest.mark.parametrize(("available", "factor", "used"), [({1, 2, 3}, 2, {1, 2}), ({1, 2, 3}, 3, {1, 2, 3}), ({1, 3}, 1, {1}), ({1, 3}, 2, {1, 3})])
def test_a_broker_that_cannot_serve_gets_new_replicas_only_if_it_is_needed(available: set[int], factor: int, used: set[int]) -> None:
    replica = leading(policy=ControllerPolicy(available=lambda: frozenset(available), unfit=lambda: frozenset({3})))
    create_one(replica, spec(partitions=6, replication_factor=factor))
    placed = [partition.replicas for partition in replica.machine.image.topics["t"].partitions]
    assert set().union(*placed) == used
    assert len(available) < 3 or 3 not in {replicas[0] for replicas in placed}


def test_running_broker_is_not_unregistered() -> None:
    replica = leading(policy=ControllerPolicy(available=lambda: frozenset({1, 2})))
    assert "is running" in replica.run(UnregisterBroker(1)).message
    assert replica.run(UnregisterBroker(3)).error == 0
    assert "not currently registered" in replica.run(UnregisterBroker(3)).message


def test_a_running_broker_is_unregistered_when_nothing_is_assigned_to_it() -> None:
    replica = leading(policy=ControllerPolicy(available=lambda: frozenset({1, 2, 3})))
    create_one(replica, spec(assignments={0: (1, 2)}))
    assert "still has a replica of t-0" in replica.run(UnregisterBroker(1, drained=True)).message
    assert replica.run(UnregisterBroker(3, drained=True)).error == 0


def test_configurations() -> None:
    replica = leading()
    create_one(replica, spec(configs={"retention.ms": "1000"}))
    change = (ConfigChange("retention.ms"), ConfigChange("max.message.bytes", "2000"))
    assert replica.run(SetConfigs(2, "t", change, validate_only=True)).error == 0
    assert replica.machine.image.topics["t"].configs == {"retention.ms": "1000"}
    assert replica.run(SetConfigs(2, "t", change)).error == 0
    assert replica.machine.image.topics["t"].configs == {"max.message.bytes": "2000"}
    assert replica.machine.image.topics_by_id[topic_id(1)] is replica.machine.image.topics["t"]
    assert replica.run(SetConfigs(2, "t", (ConfigChange("max.message.bytes", "x"),))).error == ErrorCode.INVALID_CONFIG
    assert replica.run(SetConfigs(2, "u", ())).error == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert replica.run(SetConfigs(4, "", (ConfigChange("log.retention.ms", "5"),))).error == 0
    assert replica.run(SetConfigs(4, "2", (ConfigChange("log.retention.ms", "6"),))).error == 0
    assert replica.machine.image.broker_configs == {-1: {"log.retention.ms": "5"}, 2: {"log.retention.ms": "6"}}
    assert replica.run(SetConfigs(4, "2", (ConfigChange("log.retention.ms"),))).error == 0
    assert replica.machine.image.broker_configs == {-1: {"log.retention.ms": "5"}}
    for resource_type, name in ((3, "x"), (4, "x"), (4, "02"), (4, "²"), (2, "")):
        assert replica.run(SetConfigs(resource_type, name, ())).error == ErrorCode.INVALID_REQUEST


def test_unknown_broker_settings_are_stored() -> None:
    replica = leading()
    assert replica.run(SetConfigs(4, "", (ConfigChange("my.own.plugin", "5"), ConfigChange("log.retention.ms", "6")))).error == 0
    assert replica.machine.image.broker_configs == {-1: {"my.own.plugin": "5", "log.retention.ms": "6"}}
    assert replica.run(SetConfigs(4, "", (ConfigChange("log.retention.ms", "x"),))).error == ErrorCode.INVALID_CONFIG
    create_one(replica, spec())
    assert replica.run(SetConfigs(2, "t", (ConfigChange("my.own.plugin", "5"),))).error == ErrorCode.INVALID_CONFIG


def test_producer_ids_are_allocated_once() -> None:
    replica = leading()
    assert [replica.run(AllocateProducerIds()).value for _ in range(3)] == [0, 1000, 2000]
    assert replica.run(AllocateProducerIds(5000)).error == ErrorCode.INVALID_REQUEST


def test_replica_with_a_lost_vote_gets_a_new_generation() -> None:
    replica = leading()
    create_one(replica, spec())
    group = replica.machine.image.topics["t"].partitions[0].group_id
    assert [replica.run(BumpGeneration(2, group, 0)).value for _ in range(2)] == [1, 1]
    assert replica.machine.image.replica_id(2, group) == replica_of(2, 1)
    assert replica.machine.image.replica_id(2, group_id(topic_id(2), 0)) == 2
    assert replica.run(BumpGeneration(9, group, 0)).error == ErrorCode.INVALID_REQUEST
    replica.run(DeleteTopics((TopicKey("t"),)))
    for node in (1, 2, 3):
        replica.run(ConfirmDeletion(node, (topic_id(1),)))
    assert not replica.machine.image.replica_generations


def test_new_disk_gets_an_unused_generation() -> None:
    """Single replicas may have higher generations than their broker."""
    replica = Replica()
    replica.lead()
    register(replica, 7, "one")
    group = group_id(topic_id(1), 0)
    assert [replica.run(BumpGeneration(7, group, than)).value for than in (0, 1)] == [1, 2]
    lost = replica.machine.image.replica_id(7, group)
    assert replica.run(UnregisterBroker(7)).error == 0
    assert register(replica, 7, "two").value == 3
    assert replica.machine.image.replica_id(7, group) == replica_of(7, 3) != lost


def start_of(directory: str, generation: int = 0, incarnation: int = 1, address: str = "h:9093") -> RegisterBroker:
    """The registration of node 7 at the `incarnation`th start from `directory`."""
    return RegisterBroker(7, "h", 9092, address, directory, incarnation=incarnation, generation=generation)


def test_registration_error() -> None:
    replica = Replica()
    replica.lead()
    assert registration_error(replica.machine.image, start_of("one")) is None  # the image does not know the broker yet
    assert replica.run(start_of("one", -1)).error == 0
    assert registration_error(replica.machine.image, start_of("one")) is None
    assert registration_error(replica.machine.image, start_of("one", incarnation=2, address="elsewhere:9093")) is None  # a restart
    assert "is registered with data directory one" in str(registration_error(replica.machine.image, start_of("other")))
    assert registration_error(replica.machine.image, start_of("new", 1)) is None  # the image is older than the registration
    assert replica.run(UnregisterBroker(7)).error == 0
    assert "was removed from the cluster" in str(registration_error(replica.machine.image, start_of("one")))
    assert registration_error(replica.machine.image, start_of("new", 1)) is None


def test_only_the_latest_process_of_a_directory_is_accepted() -> None:
    replica = Replica()
    replica.lead()
    first, copy = start_of("one", -1, 4), start_of("one", 0, 5, "copy:9093")
    assert [replica.run(first).error, replica.run(first).error] == [0, 0]  # a retry is not another process
    assert replica.run(copy).error == 0
    for refused in (start_of("one", 0, 4), start_of("one", 0, 5)):  # an older process, and one with the copy's incarnation
        result = replica.run(refused)
        assert result.error == ErrorCode.STALE_BROKER_EPOCH
        assert "was started later with this data directory or a copy of it, at copy:9093" in str(result.message)
        assert str(registration_error(replica.machine.image, refused)) == result.message
    assert replica.machine.image.brokers[7].raft_address == "copy:9093"
    assert registration_error(replica.machine.image, copy) is None
    assert replica.run(start_of("one", 0, 6)).error == 0


def test_the_size_of_all_settings_is_limited() -> None:
    """Brokers store settings with any name, and lists of topics grow with each APPEND. All nodes have them in memory."""
    replica = leading(policy=ControllerPolicy(settings_bytes_max=20_000))
    create_one(replica, spec())

    def append(number: int) -> int:
        value = ",".join(f"{number}:{replica}" for replica in range(1_000, 2_000))
        return replica.run(SetConfigs(2, "t", (ConfigChange("leader.replication.throttled.replicas", value, ConfigOp.APPEND),))).error

    def plugin(number: int, size: int) -> int:
        return replica.run(SetConfigs(4, "", (ConfigChange(f"plugin.{number}", "x" * size),))).error

    assert [append(number) for number in range(4)] == [0, 0, ErrorCode.POLICY_VIOLATION, ErrorCode.POLICY_VIOLATION]
    errors = [plugin(number, 1_500) for number in range(20)]
    assert set(errors) == {0, ErrorCode.POLICY_VIOLATION} and errors[:2] == [0, 0]
    configs = {"follower.replication.throttled.replicas": "1:1," * 3_000}
    assert create_one(replica, spec(name="u", configs=configs, topic_id=topic_id(2)))[0] == ErrorCode.POLICY_VIOLATION
    assert replica.run(SetConfigs(2, "t", (ConfigChange("retention.ms", "5"),))).error == 0, "small changes are accepted"


@pytest.mark.parametrize(("count", "size"), [(500, 1), (8, 32_000)])
def test_the_settings_of_one_broker_are_limited_and_changed_in_several_turns(count: int, size: int) -> None:
    replica = leading()
    changes = [ConfigChange(f"plugin.{number}", "x" * size) for number in range(count + 1)]
    assert replica.run(SetConfigs(4, "", tuple(changes[1:]))).error == 0
    assert replica.run(SetConfigs(4, "", (changes[0],))).error == ErrorCode.POLICY_VIOLATION
    answers = [replica.submit(SetConfigs(4, "", (ConfigChange("plugin.1", str(number)),))) for number in range(10)]
    entries = len(replica.log)
    replica.settle()
    assert [answer[0][0].error for answer in answers] == [0] * 10 and len(replica.log) - entries > 3


def test_the_default_number_of_partitions_counts_against_the_limit_of_a_request() -> None:
    replica = leading(policy=ControllerPolicy(default_partitions=4, partitions_per_request_max=10))
    topics = tuple(spec(name=f"t{number}", topic_id=topic_id(number), partitions=-1) for number in (1, 2, 3))
    assert [item.error for item in replica.run(CreateTopics(topics)).items] == [0, 0, ErrorCode.POLICY_VIOLATION]


@pytest.mark.parametrize(("count", "sizes"), [(4, [4]), (10, [4, 4, 2]), (21, [21])])
def test_many_partitions_are_created_in_steps_unless_they_are_too_many(count: int, sizes: list[int]) -> None:
    topics = tuple(spec(name=f"t{number}", partitions=500) for number in range(count))
    steps = creation_steps(topics, ControllerPolicy())
    assert list(map(len, steps)) == sizes and sum(steps, ()) == topics
