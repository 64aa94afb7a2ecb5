"""Deleted topics that can be restored: what clients see, what is kept, and when it ends."""

from __future__ import annotations

import pytest

from broker.metadata.builder import image_records
from broker.metadata.levels import FEATURE_LEVEL, TASKS, TRASH
from broker.metadata.operations import trash as trash_operations
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.operations import (
    ConfigChange,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    EmptyTrash,
    NewTopic,
    PartitionsSpec,
    RestoreTopic,
    SetConfigs,
    TopicKey,
    UnregisterBroker,
)
from broker.metadata.operations.upgrade import FinalizeUpgrade
from broker.partition.config import TopicConfig
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode
from tests.unit.metadata.clusters import cluster
from tests.unit.metadata.support import Replica, image_of, leading, topic_id

ONE, TWO, THREE = topic_id(1), topic_id(2), topic_id(3)


def keeping(nodes: int = 3) -> Replica:
    return leading(nodes, ControllerPolicy(keep_deleted_ms=lambda: 1_000, wall_time_ms=lambda: 77))


def create(replica: Replica, name: str, number: bytes, partitions: int = 2, factor: int = 3) -> int:
    topic = NewTopic(name, partitions, factor, configs={"retention.ms": "5"}, topic_id=number)
    return replica.run(CreateTopics((topic,))).items[0].error


def delete(replica: Replica, name: str) -> None:
    assert replica.run(DeleteTopics((TopicKey(name),))).items[0].error == 0


def test_a_deleted_topic_comes_back_as_it_was() -> None:
    replica = keeping()
    create(replica, "orders", ONE)
    before = replica.machine.image.topics["orders"]
    delete(replica, "orders")
    image = replica.machine.image
    assert image.topics == image.topics_by_id == image.deleting == {} and image.trash[ONE].deleted_ms == 77
    assert replica.run(CreatePartitions((PartitionsSpec("orders", 5),))).items[0].error == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert create(replica, "other", ONE) == ErrorCode.INVALID_REQUEST, "the id is in use"
    assert replica.run(RestoreTopic("orders")).error == 0
    assert replica.machine.image.topics == {"orders": before} and replica.machine.image.trash == {}
    assert replica.run(RestoreTopic("orders")).error == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_the_time_since_the_deletion_does_not_count_towards_retention() -> None:
    now_ms = 1_000_000
    replica = leading(3, ControllerPolicy(keep_deleted_ms=lambda: 1 << 40, wall_time_ms=lambda: now_ms))
    replica.run(FinalizeUpgrade(FEATURE_LEVEL))
    create(replica, "orders", ONE)
    for _ in range(2):
        delete(replica, "orders")
        now_ms += 3_600_000
        assert replica.run(RestoreTopic("orders")).error == 0
    pause = TopicConfig.parse(replica.machine.image.topics["orders"].configs).pause
    assert now_ms - pause.age_begins_ms(999_999) == 1


def test_topics_of_one_name_are_kept_beside_each_other() -> None:
    replica = keeping()
    for number in (ONE, TWO):
        assert create(replica, "orders", number) == 0
        delete(replica, "orders")
    assert create(replica, "orders", THREE) == 0
    assert replica.run(RestoreTopic("orders")).error == ErrorCode.TOPIC_ALREADY_EXISTS
    restored = image_of(*image_records(replica.machine.image), version=replica.machine.image.version)
    assert restored == replica.machine.image and list(restored.trash) == [ONE, TWO]
    delete(replica, "orders")
    assert replica.run(RestoreTopic("orders", ONE)).error == 0
    assert replica.machine.image.topics["orders"].topic_id == ONE and list(replica.machine.image.trash) == [TWO, THREE]
    assert create(replica, "orders", topic_id(4)) == ErrorCode.TOPIC_ALREADY_EXISTS


def test_data_is_deleted_only_when_the_time_is_over() -> None:
    replica = keeping()
    create(replica, "orders", ONE)
    delete(replica, "orders")
    create(replica, "orders", TWO)
    assert replica.run(EmptyTrash((ONE, TWO))).error == 0
    image = replica.machine.image
    assert list(image.deleting) == [ONE] and image.trash == {} and image.topics["orders"].topic_id == TWO
    assert create(replica, "orders", THREE) == ErrorCode.TOPIC_ALREADY_EXISTS


def test_the_oldest_topics_make_room() -> None:
    replica = keeping()
    limit = trash_operations.KEPT_PARTITIONS_MAX
    sizes = {"a": limit // 2, "b": limit // 2, "c": 10}
    for number, (name, size) in enumerate(sizes.items(), 1):
        assert create(replica, name, topic_id(number), size, 1) == 0
        delete(replica, name)
    assert [one.topic.name for one in replica.machine.image.trash.values()] == ["b", "c"] and list(replica.machine.image.deleting) == [ONE]
    assert create(replica, "large", topic_id(9), limit + 1, 1) == 0
    delete(replica, "large")
    assert len(replica.machine.image.trash) == 2 and topic_id(9) in replica.machine.image.deleting


def test_it_comes_back_although_a_partition_has_lost_its_replicas() -> None:
    """The others are complete, and would be deleted otherwise."""
    replica = keeping(3)
    create(replica, "orders", ONE, 3, 1)
    before = replica.machine.image.topics["orders"]
    delete(replica, "orders")
    assert replica.run(UnregisterBroker(1)).error == 0
    assert replica.run(RestoreTopic("orders")).error == 0 and replica.machine.image.topics["orders"] == before


def test_older_nodes_and_no_time_delete_at_once() -> None:
    for replica in (cluster(level=TASKS), cluster(level=TRASH)):
        keep_ms = 1_000 if replica.machine.image.brokers[1].feature_level == TASKS else 0
        replica.machine.policy = ControllerPolicy(keep_deleted_ms=lambda keep_ms=keep_ms: keep_ms)
        delete(replica, "orders")
        assert replica.machine.image.trash == {} and list(replica.machine.image.deleting) == [ONE]


def test_the_time_is_set_for_the_whole_cluster() -> None:
    replica = keeping()
    refused = replica.run(SetConfigs(4, "1", (ConfigChange(KEEP_DELETED, "5"),)))
    assert refused.error == ErrorCode.INVALID_CONFIG and "chronik config set broker all" in refused.message
    assert replica.run(SetConfigs(4, "", (ConfigChange(KEEP_DELETED, "5"),))).error == 0


def test_a_restored_topic_takes_the_place_of_a_new_one_in_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Producers that still run make a new one as soon as the name is free."""
    monkeypatch.setattr(trash_operations, "KEPT_PARTITIONS_MAX", 3)
    replica = keeping()
    create(replica, "orders", ONE)
    delete(replica, "orders")
    create(replica, "orders", TWO)
    assert replica.run(RestoreTopic("orders")).error == ErrorCode.TOPIC_ALREADY_EXISTS
    assert replica.run(RestoreTopic("orders", replace=True)).error == 0
    image = replica.machine.image
    assert image.topics["orders"].topic_id == ONE and list(image.trash) == [TWO] and image.deleting == {}
    assert create(replica, "Orders", THREE) == 0 and create(replica, "orders", THREE) != 0


def test_the_time_cannot_be_set_while_an_older_node_would_prevent_it() -> None:
    """Otherwise topics would be deleted at once, although the command has succeeded."""
    change = (ConfigChange(KEEP_DELETED, "5"),)
    refused = cluster(level=TASKS).run(SetConfigs(4, "", change))
    assert refused.error == ErrorCode.UNSUPPORTED_VERSION and "upgrade all nodes first" in refused.message
    replica = cluster(level=TRASH)
    assert replica.run(SetConfigs(4, "", change)).error == 0 and replica.machine.image.feature_level == TRASH
