"""Administration with unmodified clients: settings, deleting records, elections, and moving partitions with data between four nodes under load."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, ElectionType, IsolationLevel, KafkaException, Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourcePatternType,
    ResourceType,
)
from kafka import KafkaAdminClient
from kafka import TopicPartition as Place
from kafka.errors import ReassignmentInProgressError

from broker.settings import TOPIC_SETTINGS, SettingType
from tests.integration.support.clients import BackgroundProducer, run_program, wait_applied, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tests.support.wire import Wire

pytestmark = pytest.mark.smoke

QUIET = {"log_level": 2}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("admin"), 4) as running:
        yield running
        assert running.surprises() == []


@pytest.fixture(scope="module")
def admin(cluster: ProcessCluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.bootstrap, **QUIET})


@pytest.fixture
def kafka_admin(cluster: ProcessCluster) -> Iterator[Any]:
    client = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
    yield client
    client.close()


def make_topic(cluster: ProcessCluster, admin: AdminClient, name: str, assignment: list[list[int]], **config: str) -> str:
    admin.create_topics([NewTopic(name, num_partitions=len(assignment), replica_assignment=assignment, config=config)])[name].result(WAIT_S)
    wait_known(cluster, name)
    return name


def settings_of(admin: AdminClient, kind: ResourceType, name: str) -> dict[str, Any]:
    resource = ConfigResource(kind, name)
    return dict(admin.describe_configs([resource])[resource].result(WAIT_S))


def write(cluster: ProcessCluster, topic: str, values: list[bytes], partition: int = 0) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", **QUIET})
    failed: list[Any] = []
    for value in values:
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: failed.append(error) if error else None)
    assert producer.flush(60) == 0
    assert failed == []


def read_all(cluster: ProcessCluster, topic: str, partitions: int, count: int, seconds: float = WAIT_S) -> list[tuple[int, int, bytes]]:
    """Read (partition, offset, value) of all records, in the order of arrival, until there are `count` or `seconds` have passed."""
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False, **QUIET})
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
    found: list[tuple[int, int, bytes]] = []
    end = time.monotonic() + seconds
    while len(found) < count and time.monotonic() < end:
        found += [(m.partition(), m.offset(), m.value()) for m in consumer.consume(1000, 0.5) if m.error() is None]
    consumer.close()
    return found


def test_settings_of_topics(cluster: ProcessCluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, admin, "settings", [[1, 2, 3]], **{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1"})
    resource = ConfigResource(ResourceType.TOPIC, topic)
    for name, value, operation in (
        ("retention.ms", "12345", AlterConfigOpType.SET),
        ("cleanup.policy", "delete", AlterConfigOpType.APPEND),
        ("min.cleanable.dirty.ratio", None, AlterConfigOpType.DELETE),
    ):
        resource.add_incremental_config(ConfigEntry(name, value, incremental_operation=operation))
    admin.incremental_alter_configs([resource])[resource].result(WAIT_S)
    found = settings_of(admin, ResourceType.TOPIC, topic)
    assert {name: found[name].value for name in ("retention.ms", "cleanup.policy", "min.cleanable.dirty.ratio")} == {
        "retention.ms": "12345",
        "cleanup.policy": "compact,delete",
        "min.cleanable.dirty.ratio": "0.5",
    }
    assert (found["retention.ms"].source, found["retention.bytes"].source) == (1, 5)
    wrong = ConfigResource(ResourceType.TOPIC, topic)
    wrong.add_incremental_config(ConfigEntry("retention.ms", "soon", incremental_operation=AlterConfigOpType.SET))
    with pytest.raises(KafkaException, match=r"retention\.ms"):
        admin.incremental_alter_configs([wrong])[wrong].result(WAIT_S)


@pytest.mark.slow
def test_every_setting_of_a_topic_can_be_changed(cluster: ProcessCluster, admin: AdminClient) -> None:
    """To another valid value, one by one; clients see it at once."""
    topic = make_topic(cluster, admin, "changed", [[1, 2, 3]])
    values = {"compression.type": "zstd", "message.timestamp.type": "LogAppendTime", "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.25"}
    values |= dict.fromkeys(("leader.replication.throttled.replicas", "follower.replication.throttled.replicas"), "0:1,0:2")
    values |= {name: "RecordNameStrategy" for name in TOPIC_SETTINGS if name.endswith(".strategy")}
    values |= {"schema.validation.level": "content", "schema.validation.action": "warn", "chronik.retention.pause": "0-5"}
    values["errors.deadletterqueue.retention.hold.enable"] = "true"
    for name, definition in TOPIC_SETTINGS.items():
        value = values.get(name) or ("true" if definition.type is SettingType.BOOLEAN else "7" if "level" in name else "2000000")
        resource = ConfigResource(ResourceType.TOPIC, topic)
        resource.add_incremental_config(ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET))
        admin.incremental_alter_configs([resource])[resource].result(WAIT_S)
        assert settings_of(admin, ResourceType.TOPIC, topic)[name].value == value, name


def test_the_compression_level_of_a_topic_acts(cluster: ProcessCluster, admin: AdminClient) -> None:
    sizes = []
    for level in ("1", "9"):
        topic = make_topic(cluster, admin, f"packed-{level}", [[1, 2, 3]], **{"compression.type": "gzip", "compression.gzip.level": level})
        write(cluster, topic, [b" ".join(b"%d of %d" % (number, number * number) for number in range(5000))])
        with Wire(cluster.nodes[cluster.wait_leader(topic)].kafka) as wire:
            sizes.append(len(wire.fetch(topic)[1]))
    assert 0 < sizes[1] < sizes[0]


def test_a_changed_broker_setting_applies_to_topics_at_once(cluster: ProcessCluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, admin, "limits", [[1, 2, 3]])
    for node in cluster.nodes:
        one = ConfigResource(ResourceType.BROKER, str(node))
        one.add_incremental_config(ConfigEntry("message.max.bytes", "2000", incremental_operation=AlterConfigOpType.SET))
        admin.incremental_alter_configs([one])[one].result(WAIT_S)
        assert settings_of(admin, ResourceType.BROKER, str(node))["message.max.bytes"].value == "2000"
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **QUIET})
    codes: list[str] = []
    producer.produce(topic, b"x" * 5000, on_delivery=lambda error, _: codes.append(error.name() if error else ""))
    producer.flush(WAIT_S)
    assert codes == ["MSG_SIZE_TOO_LARGE"]
    for node in cluster.nodes:
        one = ConfigResource(ResourceType.BROKER, str(node))
        one.add_incremental_config(ConfigEntry("message.max.bytes", None, incremental_operation=AlterConfigOpType.DELETE))
        admin.incremental_alter_configs([one])[one].result(WAIT_S)
    write(cluster, topic, [b"x" * 5000])


def test_delete_records_then_consume(cluster: ProcessCluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, admin, "trimmed", [[1, 2, 3]])
    write(cluster, topic, [b"%d" % number for number in range(100)])
    place = TopicPartition(topic, 0, 60)
    assert admin.delete_records([place])[place].result(WAIT_S).low_watermark == 60
    assert [(offset, value) for _, offset, value in read_all(cluster, topic, 1, 40)] == [(number, b"%d" % number) for number in range(60, 100)]
    earliest = admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.earliest()})[TopicPartition(topic, 0)].result(WAIT_S)
    assert earliest.offset == 60
    beyond = TopicPartition(topic, 0, 101)
    with pytest.raises(KafkaException, match="OFFSET_OUT_OF_RANGE"):
        admin.delete_records([beyond])[beyond].result(WAIT_S)


def test_kafka_python_admin(kafka_admin: Any, cluster: ProcessCluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, admin, "described", [[2, 3, 4], [3, 4, 1]])
    write(cluster, topic, [b"x" * 1000] * 50, 1)
    quorum = kafka_admin.describe_metadata_quorum()
    (partition,) = quorum["topics"][0]["partitions"]
    assert partition["leader_id"] in cluster.nodes
    known = {one["replica_id"] for one in (*partition["current_voters"], *partition["observers"])}
    assert known == set(cluster.nodes)

    def replica_sizes() -> dict[tuple[int, int], int]:
        return {
            (place["partition_index"], broker["broker"]): place["partition_size"]
            for broker in kafka_admin.describe_log_dirs()
            for directory in broker["log_dirs"]
            for found in directory["topics"]
            if (found.get("name") or found.get("topic")) == topic
            for place in found["partitions"]
        }

    wait_until("the records on the third replica, too", lambda: sum(size > 50_000 for size in replica_sizes().values()) == 3)
    sizes = replica_sizes()
    assert set(sizes) == {(0, 2), (0, 3), (0, 4), (1, 3), (1, 4), (1, 1)}
    assert min(sizes[1, node] for node in (3, 4, 1)) > 50_000 > max(sizes[0, node] for node in (2, 3, 4))
    pages = kafka_admin.describe_topic_partitions([topic])
    assert topic in json.dumps(pages, default=str)
    assert "described" in json.dumps(kafka_admin.list_config_resources(), default=str)


@pytest.mark.slow
def test_command_line_of_kafka_python(cluster: ProcessCluster) -> None:
    def run(*arguments: str) -> str:
        program = [sys.executable, "-m", "kafka.admin", "-b", cluster.bootstrap.split(",")[0], "--format", "json"]
        return run_program(cluster, *program, *arguments)

    run("topics", "create", "-t", "from-cli", "--num-partitions", "2", "--replication-factor", "3")
    wait_applied(cluster)
    assert "from-cli" in run("topics", "list")
    assert "from-cli" in run("topics", "describe", "-t", "from-cli")
    assert '"node_id": 4' in run("cluster", "describe") or '"broker_id": 4' in run("cluster", "describe")
    assert "retention.ms" in run("configs", "describe", "-r", "topic", "-n", "from-cli")


def admin_after_kill(cluster: ProcessCluster) -> Any:
    """A new client, once a running node is the controller. kafka-python keeps using the controller that it knows, even after it was killed.

    The client is connected to a running node. Without a connection it asks any listed broker, and raises if that is the dead one.
    """
    running = [node for node in cluster.nodes.values() if node.running]

    def controllers() -> set[int | None]:
        return {(json.loads(node.get("/admin/cluster")[1])["leader"] or {}).get("node_id") for node in running}

    wait_until("a running controller", lambda: any(controllers() == {node.node} for node in running))
    client = KafkaAdminClient(bootstrap_servers=[f"{node.host}:{node.kafka}" for node in running])
    wait_until("a connection to a running node", client.describe_cluster)
    return contextlib.closing(client)


@pytest.mark.slow
def test_a_partition_moves_to_other_nodes_under_load(cluster: ProcessCluster, admin: AdminClient, kafka_admin: Any) -> None:
    topic = make_topic(cluster, admin, "moving", [[1, 2, 3], [2, 3, 1]])
    before = [b"before %d" % number for number in range(3000)]
    write(cluster, topic, before, 0)
    with BackgroundProducer(cluster, topic) as load:
        load.wait_for_more(500)
        kafka_admin.alter_partition_reassignments({Place(topic, 0): [2, 3, 4], Place(topic, 1): [4, 3, 2]})
        moving = kafka_admin.list_partition_reassignments()
        assert moving[Place(topic, 0)] == {"replicas": [2, 3, 4, 1], "adding_replicas": [4], "removing_replicas": [1]}
        wait_until("the end of the move", lambda: not kafka_admin.list_partition_reassignments())
        load.wait_for_more(500)
    partitions = {one["partition_index"]: one for one in kafka_admin.describe_topics([topic])[0]["partitions"]}
    assert [partitions[index]["replica_nodes"] for index in (0, 1)] == [[2, 3, 4], [4, 3, 2]]
    assert all(set(one["isr_nodes"]) == {2, 3, 4} for one in partitions.values())
    acked = load.acked + [(0, value) for value in before]
    found = read_all(cluster, topic, 2, len(acked))
    assert load.reports.problems(found) == []
    assert sorted((partition, value) for partition, _, value in found) == sorted(acked)  # no record lost or duplicated
    files = cluster.nodes[1].directory / "data" / "wal" / topic
    wait_until("the deletion of the old replicas' files", lambda: not any(files.glob("wal_*")))


@pytest.mark.slow
def test_a_move_continues_when_nodes_are_killed(cluster: ProcessCluster, admin: AdminClient, kafka_admin: Any) -> None:
    topic = make_topic(cluster, admin, "interrupted", [[1, 2, 3], [1, 2, 3]])
    write(cluster, topic, [b"x" * 1000] * 5000, 0)
    with BackgroundProducer(cluster, topic) as load:
        load.wait_for_more(300)
        kafka_admin.alter_partition_reassignments({Place(topic, 0): [4, 2, 3], Place(topic, 1): [4, 2, 3]})
        cluster.nodes[4].kill()  # the new replica's node
        load.wait_for_more(300)
        cluster.nodes[4].start()
        wait_until("the first step", lambda: "reassignment: add broker 4 as a learner" in cluster.nodes[1].log.read_text())
        cluster.nodes[1].kill()  # the leader, whose replica will be removed
        load.wait_for_more(300)
        with admin_after_kill(cluster) as client:
            wait_until("the end of the move", lambda: not client.list_partition_reassignments())
        cluster.nodes[1].start()
        cluster.wait_ready()
        load.wait_for_more(300)
    acked = load.acked + [(0, b"x" * 1000)] * 5000
    found = read_all(cluster, topic, 2, len(acked))
    assert load.reports.problems(found) == []
    assert sorted((partition, value) for partition, _, value in found) == sorted(acked)
    files = cluster.nodes[1].directory / "data" / "wal" / topic
    wait_until("the deletion of the old replicas' files", lambda: not any(files.glob("wal_*")))


@pytest.mark.slow
def test_a_broker_that_was_away_deletes_its_old_replica_when_it_comes_back(cluster: ProcessCluster, admin: AdminClient, kafka_admin: Any) -> None:
    topic = make_topic(cluster, admin, "left-behind", [[1, 2, 3]])
    write(cluster, topic, [b"%d" % number for number in range(200)])
    node = cluster.nodes[3]
    node.kill()
    with admin_after_kill(cluster) as client:
        client.alter_partition_reassignments({Place(topic, 0): [1, 2, 4]})
        wait_until("the end of the move", lambda: not client.list_partition_reassignments())
        answer = client.alter_partition_reassignments({Place(topic, 0): [1, 2, 3]})[Place(topic, 0)]
    assert answer is ReassignmentInProgressError  # the files of its former replica still exist
    node.start()
    cluster.wait_ready()
    wait_until("the deletion of the old replica", lambda: "left-behind-0: replica removed" in node.log.read_text())
    assert kafka_admin.alter_partition_reassignments({Place(topic, 0): [1, 2, 3]}) == {Place(topic, 0): None}
    wait_until("the end of the move back", lambda: not kafka_admin.list_partition_reassignments())
    assert len(read_all(cluster, topic, 1, 200)) == 200


@pytest.mark.slow
def test_a_move_can_be_undone_as_soon_as_it_has_ended(cluster, admin, kafka_admin):
    topic = make_topic(cluster, admin, "undone", [[1, 2, 3]] * 10)
    places = [Place(topic, number) for number in range(10)]
    for replicas in ([1, 2], [1, 2, 3]):
        assert kafka_admin.alter_partition_reassignments(dict.fromkeys(places, replicas)) == dict.fromkeys(places)
        wait_until("the end of the move", lambda: not kafka_admin.list_partition_reassignments())


@pytest.mark.slow
def test_a_move_can_be_cancelled(cluster: ProcessCluster, admin: AdminClient, kafka_admin: Any) -> None:
    topic = make_topic(cluster, admin, "undecided", [[1, 2, 3]])
    write(cluster, topic, [b"%d" % number for number in range(500)])
    kafka_admin.alter_partition_reassignments({Place(topic, 0): [4, 2, 3]})
    kafka_admin.alter_partition_reassignments({Place(topic, 0): None})
    assert not kafka_admin.list_partition_reassignments()
    wait_until(
        "the old replicas",
        lambda: set(kafka_admin.describe_topics([topic])[0]["partitions"][0]["isr_nodes"]) == {1, 2, 3},
    )
    assert len(read_all(cluster, topic, 1, 500)) == 500


@pytest.mark.slow
def test_elect_leaders_after_a_kill(cluster: ProcessCluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, admin, "elected", [[2, 3, 4]])
    place = TopicPartition(topic, 0)
    wait_until("the preferred leader", lambda: cluster.partition_leader(topic) == 2)
    cluster.nodes[2].kill()
    wait_until("another leader", lambda: cluster.partition_leader(topic) in (3, 4))
    # Node 2 may have been the controller, for which an idle librdkafka client would keep waiting.
    wait_until("a running controller", lambda: admin.list_topics(timeout=10).controller_id in (1, 3, 4))
    told = admin.elect_leaders(ElectionType.PREFERRED, [place]).result(WAIT_S)
    assert told[place] is not None and told[place].name() == "PREFERRED_LEADER_NOT_AVAILABLE"
    cluster.nodes[2].start()
    cluster.wait_ready()

    def elected() -> bool:
        answer = admin.elect_leaders(ElectionType.PREFERRED, [place]).result(30)[place]
        return answer is None or answer.name() == "ELECTION_NOT_NEEDED"

    wait_until("the election", elected)
    wait_until("all nodes to know the leader", lambda: cluster.partition_leader(topic) == 2)
    unclean = admin.elect_leaders(ElectionType.UNCLEAN, [place]).result(WAIT_S)[place]
    assert unclean.name() == "ELECTION_NOT_NEEDED"


def outcome(future: Any) -> Any:
    """The result, or the name of the error."""
    try:
        return future.result(30)
    except KafkaException as error:
        return error.args[0].name()


def test_admin_client_of_confluent_kafka(cluster: ProcessCluster, admin: AdminClient) -> None:
    """Compares the result of each method with that of Apache Kafka. Groups are in test_groups.py."""
    made = admin.create_topics(
        [NewTopic("told", 3, 3), NewTopic("bad!", 1, 1), NewTopic("nine", 1, 9), NewTopic("odd", 1, 3, config={"no.such": "1"})]
    )
    assert [outcome(made[name]) for name in ("told", "bad!", "nine", "odd")] == [
        None,
        "TOPIC_EXCEPTION",
        "INVALID_REPLICATION_FACTOR",
        "INVALID_CONFIG",
    ]
    assert outcome(admin.create_topics([NewTopic("told", 1, 1)], validate_only=True)["told"]) == "TOPIC_ALREADY_EXISTS"
    wait_applied(cluster)
    places = [TopicPartition("told", 0), TopicPartition("told", 1)]
    latest = admin.list_offsets(dict.fromkeys(places, OffsetSpec.latest()))  # without retries: every broker knows the leaders
    assert [outcome(latest[place]).offset for place in places] == [0, 0]
    write(cluster, "told", [b"%d" % number for number in range(10)])
    grown = admin.create_partitions([NewPartitions("told", 4), NewPartitions("nowhere", 2)])
    assert [outcome(grown[name]) for name in ("told", "nowhere")] == [None, "UNKNOWN_TOPIC_OR_PART"]
    assert outcome(admin.create_partitions([NewPartitions("told", 2)])["told"]) == "INVALID_PARTITIONS"
    wait_applied(cluster)
    described = admin.describe_topics(TopicCollection(["told", "nowhere"]), include_authorized_operations=True)
    assert len(outcome(described["told"]).partitions) == 4 and outcome(described["told"]).authorized_operations
    assert outcome(described["nowhere"]) == "UNKNOWN_TOPIC_OR_PART"
    whole = admin.describe_cluster(include_authorized_operations=True).result(WAIT_S)
    assert [node.id for node in sorted(whole.nodes, key=lambda node: node.id)] == [1, 2, 3, 4] and whole.controller.id in (1, 2, 3, 4)
    assert settings_of(admin, ResourceType.TOPIC, "told")["retention.ms"].value == "604800000"
    (unknown,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, "nowhere")]).values()
    assert outcome(unknown) == "UNKNOWN_TOPIC_OR_PART"
    read_only = ConfigResource(ResourceType.BROKER, "1")
    read_only.add_incremental_config(ConfigEntry("log.dirs", "/x", incremental_operation=AlterConfigOpType.SET))
    assert outcome(admin.incremental_alter_configs([read_only])[read_only]) == "INVALID_REQUEST"
    appended = ConfigResource(ResourceType.TOPIC, "told")
    appended.add_incremental_config(ConfigEntry("retention.ms", "5", incremental_operation=AlterConfigOpType.APPEND))
    assert outcome(admin.incremental_alter_configs([appended])[appended]) == "INVALID_CONFIG"
    trimmed = TopicPartition("told", 0, 4)
    assert outcome(admin.delete_records([trimmed])[trimmed]).low_watermark == 4
    for spec, offset in ((OffsetSpec.earliest(), 4), (OffsetSpec.latest(), 10), (OffsetSpec.for_timestamp(0), 4)):
        assert outcome(admin.list_offsets({places[0]: spec}, isolation_level=IsolationLevel.READ_COMMITTED)[places[0]]).offset == offset
    told = {
        place.partition: error.name()
        for place, error in admin.elect_leaders(ElectionType.PREFERRED, places).result(WAIT_S).items()
        if error is not None
    }
    assert set(told.values()) <= {"ELECTION_NOT_NEEDED"}
    deleted = admin.delete_topics(["told", "nowhere"])
    assert [outcome(deleted[name]) for name in ("told", "nowhere")] == [None, "UNKNOWN_TOPIC_OR_PART"]
    assert admin.describe_user_scram_credentials().result(WAIT_S) == {}
    allowed = AclBinding(ResourceType.TOPIC, "told", ResourcePatternType.LITERAL, "User:ann", "*", AclOperation.READ, AclPermissionType.ALLOW)
    assert outcome(admin.create_acls([allowed])[allowed]) == "SECURITY_DISABLED"


async def test_admin_client_of_aiokafka(cluster: ProcessCluster) -> None:
    from aiokafka import TopicPartition as AioPlace
    from aiokafka.admin import AIOKafkaAdminClient, RecordsToDelete
    from aiokafka.admin import NewPartitions as AioPartitions
    from aiokafka.admin import NewTopic as AioTopic
    from aiokafka.admin.config_resource import ConfigResource as AioResource
    from aiokafka.admin.config_resource import ConfigResourceType as AioType
    from aiokafka.errors import GroupCoordinatorNotAvailableError

    client = AIOKafkaAdminClient(bootstrap_servers=cluster.bootstrap)
    await client.start()
    try:
        for code in (0, 36):
            answer = await client.create_topics([AioTopic("aio-admin", 2, 3)])
            assert answer.topic_errors[0][1] == code
            await asyncio.to_thread(wait_known, cluster, "aio-admin")  # each of these calls may go to another broker
        assert "aio-admin" in await client.list_topics()
        (described,) = await client.describe_topics(["aio-admin"])
        assert [one["error_code"] for one in described["partitions"]] == [0, 0]
        assert {one["node_id"] for one in (await client.describe_cluster())["brokers"]} == {1, 2, 3, 4}
        await client.alter_configs([AioResource(AioType.TOPIC, "aio-admin", {"retention.ms": "77"})])
        told = None
        while told != ("retention.ms", "77"):  # the request may go to another broker, which learns of the topic a moment later
            (configs,) = await client.describe_configs([AioResource(AioType.TOPIC, "aio-admin", {"retention.ms": None})])
            told = configs.resources[0][4][0][:2]
        assert (await client.create_partitions({"aio-admin": AioPartitions(3)})).topic_errors[0][1] == 0
        write(cluster, "aio-admin", [b"x"] * 5)
        assert await client.delete_records({AioPlace("aio-admin", 0): RecordsToDelete(before_offset=3)}) == {AioPlace("aio-admin", 0): 3}
        found = 0
        while not found:
            with contextlib.suppress(GroupCoordinatorNotAvailableError):  # __consumer_offsets is being created
                found = await client.find_coordinator("aio-group")
        assert found in (1, 2, 3, 4)
        assert await client.list_consumer_group_offsets("aio-group") == {}
        (groups,) = await client.describe_consumer_groups(["aio-group"])
        assert groups.groups[0][2] == "Dead"
        assert (await client.delete_topics(["aio-admin"])).topic_error_codes[0][1] == 0
    finally:
        await client.close()
