"""Consumer groups of KIP-848 with confluent-kafka. `tests.conformance.consumer_groups` adds other clients and a killed coordinator."""

import pytest
from confluent_kafka import Consumer, Producer

from chronik._kafka.client.administration import group_members, groups
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.protocol._generated.describe_groups import DescribeGroupsRequest
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT

pytestmark = pytest.mark.smoke


class Application:
    """Consumers of the group "g", polled in turn. Fails if a partition has two owners, or is lost."""

    def __init__(self, kafka, client):
        self.kafka, self.client = kafka, client
        self.owned = {}
        self.values = []

    def start(self, topic="orders", protocol="consumer", **more):
        settings = {"bootstrap.servers": self.kafka.bootstrap_servers, "group.id": "g", "group.protocol": protocol, "auto.offset.reset": "earliest"}
        consumer = Consumer(settings | {name.replace("_", "."): value for name, value in more.items()})
        self.owned[consumer] = set()
        consumer.subscribe([topic], on_assign=self._assigned, on_revoke=self._revoked, on_lost=lambda *_: pytest.fail("partitions were lost"))
        return consumer

    def _assigned(self, consumer, partitions):
        places = {(one.topic, one.partition) for one in partitions}
        assert all(places.isdisjoint(owned) for owned in self.owned.values())
        self.owned[consumer] |= places

    def _revoked(self, consumer, partitions):
        self.owned[consumer] -= {(one.topic, one.partition) for one in partitions}

    def stop(self, consumer):
        consumer.close()
        del self.owned[consumer]

    def poll(self):
        for consumer in self.owned:
            self.values += [one.value() for one in consumer.consume(100, 0.01) if not one.error()]
        return self.values

    def settle(self, kind, shares):
        def settled():
            self.poll()
            if sorted(map(len, self.owned.values())) != shares:
                return None
            found = groups.describe(self.client, "g")
            return found if (found["type"], found["state"]) == (kind, "Stable") else None

        return self.kafka.wait_for(settled)


@pytest.fixture
def application(kafka):
    kafka.create_topic("orders", partitions=4)
    with Client(parse_servers(kafka.bootstrap_servers)) as client:
        running = Application(kafka, client)
        yield running
        for consumer in list(running.owned):
            running.stop(consumer)


def test_the_example_of_the_manual(kafka):
    example = (ROOT / "docs" / "guides" / "consumer-group-protocol.md").read_text().split("```python")[1].split("```")[0]
    exec(example + "test_billing(kafka)", {"kafka": kafka})


def test_pattern_lost_response_and_transaction(kafka, application):
    lost = kafka.lose_answer("ConsumerGroupHeartbeat")
    first, second = (application.start("^ord.*", enable_auto_commit=False) for _ in range(2))
    application.settle("consumer", [2, 2])
    kafka.create_topic("orders-2", partitions=2)
    described = application.settle("consumer", [3, 3])
    assert {row["member"] for row in described["partitions"]} == {first.memberid(), second.memberid()} and lost.hits == 1
    application.stop(second)
    application.settle("consumer", [6])
    kafka.produce("orders", b"espresso")
    assert kafka.wait_for(application.poll) == [b"espresso"]
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, "transactional.id": "t"})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    producer.send_offsets_to_transaction(first.position(first.assignment()), first.consumer_group_metadata(), WAIT_S)
    producer.commit_transaction(WAIT_S)
    assert sum(kafka.committed("g", "orders").values()) == 1


@pytest.mark.slow
def test_a_group_is_described_although_it_is_converted_between_two_requests(application, monkeypatch):
    application.start(protocol="classic", partition_assignment_strategy="range", heartbeat_interval_ms=100)
    application.settle("classic", [4])
    monkeypatch.setitem(group_members._DESCRIBERS, DescribeGroupsRequest.api_key, lambda *_: None)  # still a consumer group at the first one
    found = groups.describe(application.client, "g")
    assert (found["assignor"], len(found["members"])) == ("range", 1)


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_a_live_group_is_converted_in_both_directions(application, strategy):
    application.start(protocol="classic", partition_assignment_strategy=strategy, heartbeat_interval_ms=100)
    application.settle("classic", [4])
    new = application.start()
    assert {member["protocol"] for member in application.settle("consumer", [2, 2])["members"]} == {"classic", "consumer"}
    application.stop(new)
    assert application.settle("classic", [4])["assignor"] == strategy
