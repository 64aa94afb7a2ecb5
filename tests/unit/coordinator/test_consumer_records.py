"""The records of consumer groups, and the subscriptions of their classic members."""

from types import SimpleNamespace

import pytest
from kafka.protocol.consumer.metadata import ConsumerProtocolSubscription

from broker.coordinator.groups.consumer import records
from broker.coordinator.groups.consumer.conversion import read_subscription
from broker.coordinator.groups.consumer.member import Classic, Current, Details, Progress
from broker.coordinator.groups.members import JoinRequest, Protocol
from broker.coordinator.runtime.reader import Reader
from tests.unit.coordinator.support import TOPIC_ID, read_damaged

CLASSIC = Classic(6000, (Protocol("range", bytes(200)),))
VALUES = [
    ("details", Details()),
    ("details", Details("ü", "rack", "client", "/host", frozenset("ab"), "a.*", 1000, "range", CLASSIC)),
    ("target", frozenset((TOPIC_ID, number) for number in range(130))),
    ("current", Current(7, 5, Progress.REVOKING, {(TOPIC_ID, 1): 3, (bytes(16), 0): 7}, {(TOPIC_ID, 0): 2})),
]


@pytest.mark.parametrize(("name", "value"), VALUES)
def test_values_are_read_back_and_damage_is_a_format_error(name, value):
    def read(data):
        return getattr(records, f"read_{name}")(Reader(data, flexible=True))

    data = bytes(getattr(records, f"write_{name}")(value).data)
    assert read(data) == value
    read_damaged(read, data)


@pytest.mark.parametrize("version", range(4))
def test_subscriptions_of_kafka_python(version):
    def read(data):
        image = SimpleNamespace(topics={"t": SimpleNamespace(topic_id=TOPIC_ID, partitions=range(2))})
        return read_subscription(JoinRequest("g", "", None, "", "", 1, 1, "consumer", [Protocol("range", data)], True, True), image)

    message = ConsumerProtocolSubscription(version=version, topics=["t"], user_data=b"own", owned_partitions=[("t", [1, 9])], rack_id="a")
    details, owned = read(data := bytes(message.encode()))
    assert (details.topics, details.rack_id, owned) == ({"t"}, "a" if version >= 3 else None, {(TOPIC_ID, 1)} if version else set())
    read_damaged(read, data)
