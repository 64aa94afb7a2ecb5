"""The replicas, settings and readers of a restored topic."""

import pytest

from broker.backup.saved.topics import has_predecessor
from broker.metadata.builder import topic_image
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.records import EpochsRetired, PartitionSpec, TopicCreated
from broker.restores.plan.exposure import is_exposed
from broker.restores.plan.settings import define
from broker.settings import broker_settings
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource

FOREVER = {"log.retention.ms": "-1"}


def defined(configs, then=FOREVER, now=FOREVER, brokers=3, name="orders", replicas=(1, 2, 3), following=()):
    saved = topic_image(TopicCreated("orders", b"t" * 16, (PartitionSpec(replicas),), configs, following=following))
    image = MetadataImage(brokers={node: BrokerImage(node, "", 0, "") for node in range(1, brokers + 1)}, feature_level=FEATURE_LEVEL)
    return define(saved, name, broker_settings(then), broker_settings(now), image)


@pytest.mark.parametrize(
    ("saved", "follows_default", "brokers", "expected"),
    [((1,), True, 3, (3, True)), ((1,), False, 3, (1, False)), ((1, 2, 3), True, 1, (1, True)), ((1, 2, 3), False, 2, (2, False))],
)
def test_a_topic_that_followed_the_default_does_so_again(saved, follows_default, brokers, expected):
    found = defined({}, brokers=brokers, replicas=saved, following=(0,) if follows_default else ())
    assert (found.replicas, found.has_default_factor) == expected


def test_settings_stay_except_those_that_belong_to_the_original():
    configs = {"segment.ms": "5000", "leader.replication.throttled.replicas": "0:1", "chronik.retention.pause": "0-5"}
    assert defined(configs) == (3, {"segment.ms": "5000"}, [], False)


@pytest.mark.area("jobs")
def test_a_queue_names_its_group_only_under_its_own_name():
    configs = {"share.group.id": "workers"}
    assert defined(configs).configs == configs
    assert defined(configs, name="orders-before").configs == {}


def test_defaults_that_have_changed_become_settings_of_the_topic():
    found = defined({"segment.ms": "5000"}, {**FOREVER, "log.cleanup.policy": "compact"}, {"log.retention.hours": "1", "log.roll.ms": "7000"})
    assert found.configs == {"segment.ms": "5000", "cleanup.policy": "compact", "retention.ms": "-1"}
    assert found.remarks == ["it keeps these former defaults as its own settings: cleanup.policy=compact, retention.ms=-1"]


def test_a_smaller_cluster_gets_a_topic_that_accepts_writes():
    found = defined({"min.insync.replicas": "2"}, brokers=1)
    assert (found.replicas, found.configs, len(found.remarks)) == (1, {"min.insync.replicas": "1"}, 2)


def test_what_can_delete_records_is_named():
    remarks = defined({"retention.ms": "1000", "retention.bytes": "2000"}).remarks
    assert [remark.split()[0] for remark in remarks] == ["retention.ms=1000", "retention.bytes=2000"]


def test_a_value_that_this_version_refuses_is_named_and_left_out():
    found = defined({"segment.ms": "soon"})
    assert found.configs == {}
    assert found.remarks[0].startswith("segment.ms=soon is left out")


def test_a_topic_that_was_created_again_has_a_predecessor():
    topic = topic_image(TopicCreated("orders", b"t" * 16, (PartitionSpec((1,)),)))
    retired = [{}, {"orders": EpochsRetired("orders", topic.topic_id, 5)}, {"orders": EpochsRetired("orders", b"e" * 16, 5)}]
    assert [has_predecessor(MetadataImage(retired_epochs=one), topic) for one in retired] == [False, False, True]


@pytest.mark.parametrize(
    ("rules", "open_without_acls", "expected"),
    [
        ([], True, False),
        (["ALLOW LITERAL orders"], False, False),
        (["ALLOW LITERAL orders"], True, True),
        (["ALLOW PREFIXED orders"], True, False),
        (["ALLOW PREFIXED orders-"], False, True),
        (["ALLOW PREFIXED orders-"], True, False),
        (["DENY LITERAL orders"], False, False),
        (["ALLOW LITERAL *", "DENY LITERAL orders"], False, True),
        (["ALLOW LITERAL *", "DENY PREFIXED orders"], False, False),
        (["ALLOW LITERAL *", "DENY LITERAL orders", "DENY LITERAL orders-replaced"], False, False),
    ],
)
def test_another_name_that_more_users_can_read_is_noticed(rules, open_without_acls, expected):
    acls = {}
    for permission, pattern, name in map(str.split, rules):
        key = (Resource.TOPIC, Pattern[pattern], name)
        acls[key] = (Acl(Resource.TOPIC, name, Pattern[pattern], "User:ann", "*", Operation.READ, Permission[permission]),)
    assert is_exposed(acls, "orders", "orders-replaced", open_without_acls) is expected
