"""Consumer instances of the REST proxy in groups: rebalances, commits, other clients, and faults."""

import random
import threading
from contextlib import closing

import confluent_kafka
import httpx
import pytest
from kafka import KafkaConsumer

from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse
from chronik.testing import Cluster
from tests.integration.support.rest import group_on, typed

pytestmark = pytest.mark.slow


class Instance:
    def __init__(self, http, group, topic=None, automatic=False, reset="earliest", isolation="read_uncommitted"):
        self.http = http
        settings = {"format": "json", "auto.offset.reset": reset, "auto.commit.enable": automatic, "isolation.level": isolation}
        self.url = http.post(f"/consumers/{group}", json=settings).json()["base_uri"]
        if topic:
            assert self.post("subscription", topics=[topic]).status_code == 204

    def post(self, path, **body):
        return self.http.post(f"{self.url}/{path}", json=body)

    def poll(self, timeout=50, **more):
        response = self.http.get(f"{self.url}/records", params={"timeout": timeout, **more})
        assert response.status_code == 200, response.text
        return response.json()

    def values(self, count):
        found = []
        while len(found) < count:
            rows = self.poll(30_000)
            assert rows, found
            found += [row["value"] for row in rows]
        return sorted(found)

    def partitions(self):
        return {one["partition"] for one in self.http.get(f"{self.url}/assignments").json()["partitions"]}

    def delete(self):
        assert self.http.delete(self.url).status_code == 204


@pytest.fixture(scope="module")
def node():
    with Cluster() as made:
        yield made


@pytest.fixture
def http(node):
    with httpx.Client(base_url=node.rest_proxy_urls[0], timeout=90, trust_env=False) as made:
        yield made


@pytest.fixture
def client(node):
    with Client(parse_servers(node.bootstrap_servers), 60) as made:
        yield made


def write(http, topic, values, partitions=2):
    records = [{"value": one, "partition": one % partitions} for one in values]
    assert not any(one["error"] for one in http.post(f"/topics/{topic}", headers=typed("json"), json={"records": records}).json()["offsets"])


def state(client, group):
    return describe_members(client, group)["state"]


def wait_for_shares(node, instances, count):
    """Poll until the instances have divided `count` partitions. There must be no records."""

    def is_divided():
        assert [row for one in instances for row in one.poll()] == []
        shares = [one.partitions() for one in instances]
        return all(shares) and sum(map(len, shares)) == len(set().union(*shares)) == count

    node.wait_for(is_divided, 60)


def test_a_rebalance_waits_for_the_next_poll_and_the_commit_before_it(node, http, client):
    node.create_topic("jobs", 2)
    write(http, "jobs", range(20))
    first = Instance(http, "jobs", "jobs")
    assert first.values(20) == list(range(20))
    second = Instance(http, "jobs", "jobs")
    node.wait_for(lambda: state(client, "jobs") == "PreparingRebalance")
    assert second.poll(200) == []  # and not after the five minutes for which the group would wait
    assert first.partitions() == {0, 1}
    assert first.post("offsets").status_code == 200
    assert node.committed("jobs", "jobs") == {0: 10, 1: 10}
    wait_for_shares(node, [first, second], 2)
    third = Instance(http, "jobs", "jobs")
    node.wait_for(lambda: state(client, "jobs") == "PreparingRebalance")
    for one in (third, first, second):
        one.delete()
    node.wait_for(lambda: state(client, "jobs") == "Empty", 20)  # sooner than a session expires


def test_a_commit_says_that_a_rebalance_has_taken_returned_records(node, http):
    node.create_topic("taken", 2)
    write(http, "taken", range(4))
    first = Instance(http, "taken", "taken")
    first.values(4)
    second = Instance(http, "taken", "taken")
    node.wait_for(lambda: first.poll() == [] and len(first.partitions()) == 1)
    (kept,) = first.partitions()
    refusal = first.post("offsets").json()
    assert refusal["error_code"] == 40903 and f"taken-{1 - kept}" in refusal["message"]
    assert node.committed("taken", "taken") == {kept: 2}
    assert first.post("offsets").status_code == 200
    assert second.values(2) == [1 - kept, 3 - kept]
    first.delete(), second.delete()


def test_a_removed_member_cannot_commit_and_joins_again(node, http, client):
    node.create_topic("removed", 2)
    write(http, "removed", range(2))
    one = Instance(http, "removed", "removed")
    one.values(2)
    member = describe_members(client, "removed")["members"][0]["member"]
    client.coordinator("removed").ask(LeaveGroupRequest(group_id="removed", member_id=member), LeaveGroupResponse, 2)
    assert one.post("offsets").json()["error_code"] == 40903
    assert not node.committed("removed", "removed")
    assert one.values(2) == [0, 1]
    one.delete()


@pytest.mark.parametrize("automatic", [False, True])
def test_a_deleted_topic_holds_up_nothing_and_its_successor_is_read_from_the_start(node, http, client, automatic):
    gone, stays = f"gone-{automatic}", f"stays-{automatic}"
    for name in (gone, stays):
        node.create_topic(name, 2)
    write(http, gone, range(4))
    one = Instance(http, gone, automatic=automatic)
    one.post("subscription", topics=[gone, stays])
    one.values(4)
    topics.delete(client, [gone])
    assert one.post("offsets", offsets=[{"topic": gone, "partition": 0, "offset": 0}]).json()["error_code"] == 40401
    write(http, stays, [7])
    assert one.values(1) == [7]
    node.create_topic(gone, 3)
    write(http, gone, range(10, 22), 3)
    one.post("offsets")
    assert not any(node.committed(gone, gone).values())
    assert one.values(12) == list(range(10, 22))
    topics.delete(client, [gone])
    one.delete()
    assert gone not in http.get("/topics").json()


def test_latest_means_the_time_of_the_subscription_and_commits_need_no_poll(node, http):
    one = Instance(http, "latest", "created-by-subscription", automatic=True, reset="latest")
    node.wait_for(one.partitions)
    node.wait_for(lambda: node.committed("latest", "created-by-subscription"))
    write(http, "created-by-subscription", [1], 1)
    assert one.values(1) == [1]
    node.wait_for(lambda: node.committed("latest", "created-by-subscription") == {0: 1})
    one.delete()


def test_a_pattern_finds_whole_names_and_new_topics(node, http):
    for name in ("in-1", "in-1-not"):
        write(http, name, [len(name)], 1)
    one = Instance(http, "pattern")
    assert one.post("subscription", topic_pattern="(").status_code == 422
    one.post("subscription", topic_pattern=r"in-\d")
    assert one.values(1) == [4]
    assert one.post("assignments", partitions=[{"topic": "in-1", "partition": 0}]).json()["error_code"] == 40903
    write(http, "in-2", [2], 1)
    assert one.values(1) == [2]
    assert http.get(f"{one.url}/subscription").json() == {"topics": ["in-1", "in-2"]}
    one.delete()


def test_offsets_that_do_not_exist_follow_auto_offset_reset(node, http):
    write(http, "reset", [1, 2], 1)
    place = {"topic": "reset", "partition": 0}
    strict, lenient = Instance(http, "strict", "reset", reset="none"), Instance(http, "lenient", "reset")
    assert "no committed offset" in http.get(f"{strict.url}/records?timeout=30000").json()["message"]
    for one in (strict, lenient):
        node.wait_for(one.partitions)
        one.post("positions", offsets=[place | {"offset": 99}])
    assert "no offset 99" in http.get(f"{strict.url}/records?timeout=30000").json()["message"]
    strict.post("positions", offsets=[place | {"offset": 1}])
    assert (strict.values(1), lenient.values(2)) == ([2], [1, 2])
    strict.delete(), lenient.delete()


@pytest.mark.parametrize(("level", "expected"), [("read_committed", [2]), ("read_uncommitted", [1, 2])])
def test_the_isolation_level_applies_and_a_commit_passes_the_markers(node, http, level, expected):
    producer = confluent_kafka.Producer({"bootstrap.servers": node.bootstrap_servers, "transactional.id": level})
    node.create_topic(level)
    producer.init_transactions(60)
    for value, end in (("1", producer.abort_transaction), ("2", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(level, value)
        producer.flush(60)
        end(60)
    one = Instance(http, level, level, isolation=level)
    assert one.values(len(expected)) == expected
    node.wait_for(lambda: one.poll() == [] and one.post("offsets").is_success and node.committed(level, level) == {0: 4})
    one.delete()


def librdkafka(servers, name, **more):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": servers, "group.id": name, **more})
    consumer.subscribe([name])
    return consumer, lambda: consumer.poll(0.1)


def kafka_python(servers, name):
    consumer = KafkaConsumer(name, bootstrap_servers=servers, group_id=name, heartbeat_interval_ms=200)
    # Metadata that arrives later starts a second join, which can leave the library outside the group (docs/reference/client-issues.md).
    assert name in consumer.topics()
    return consumer, lambda: consumer.poll(100)


NATIVE = {
    "librdkafka": lambda *where: librdkafka(*where, **{"heartbeat.interval.ms": 200}),
    "roundrobin": lambda *where: librdkafka(*where, **{"heartbeat.interval.ms": 200, "partition.assignment.strategy": "roundrobin"}),
    "new-protocol": lambda *where: librdkafka(*where, **{"group.protocol": "consumer"}),
    "kafka-python": kafka_python,
}


@pytest.mark.parametrize("leader", ["native", "instance"])
@pytest.mark.parametrize("kind", NATIVE)
def test_instances_share_a_group_with_another_client(node, http, client, kind, leader):
    name, stopped, owned = f"{kind}-{leader}", threading.Event(), set()
    node.create_topic(name, 6)

    def run_native():
        nonlocal owned
        consumer, poll = NATIVE[kind](node.bootstrap_servers, name)
        with closing(consumer):
            while not stopped.is_set():
                poll()
                owned = {one.partition for one in consumer.assignment()}

    instances = [Instance(http, name, name)] if leader == "instance" else []
    thread = threading.Thread(target=run_native)
    thread.start()
    try:
        node.wait_for(lambda: owned, 60)
        instances += [Instance(http, name, name) for _ in range(2 - len(instances))]

        def is_divided():
            shares = [one.poll() or one.partitions() for one in instances] + [owned]
            return [len(one) for one in shares] == [2, 2, 2] and len(set().union(*shares)) == 6 and state(client, name) == "Stable"

        node.wait_for(is_divided, 60)
        write(http, name, range(6), 6)
        for one in instances:
            assert one.values(2) == sorted(one.partitions())
            assert one.post("offsets").status_code == 200
        assert is_divided()
    finally:
        stopped.set()
        thread.join()
        for one in instances:
            one.delete()


class Model:
    """What a user can know of one group: each instance continues a partition at its own position or at the committed one."""

    def __init__(self, node, http, name, automatic):
        self.node, self.http, self.name, self.automatic = node, http, name, automatic
        self.ends = [0, 0, 0]
        self.seen = set()
        self.positions = {}
        """By instance and partition."""
        self.uncommitted = {}
        self.starts = [{0}, {0}, {0}]
        """The offsets that the group may have, by partition."""

    def add(self):
        if len(self.positions) < 3:
            one = Instance(self.http, self.name, self.name, self.automatic)
            self.positions[one], self.uncommitted[one] = {}, {}

    def produce(self, number, count):
        first = self.ends[number]
        write(self.http, self.name, [3 * offset + number for offset in range(first, first + count)], 3)
        self.ends[number] += count

    def poll(self, one, **limits):
        for row in one.poll(**limits):
            number, offset = row["partition"], row["offset"]
            assert row["value"] == 3 * offset + number
            assert offset == self.positions[one].get(number) or offset in self.starts[number]
            assert not (self.automatic and (number, offset) in self.seen), "automatic commits must prevent duplicates"
            self.seen.add((number, offset))
            self.positions[one][number] = self.uncommitted[one][number] = offset + 1
            if self.automatic:
                self.starts[number].add(offset + 1)

    def commit(self, one):
        response = one.post("offsets")
        stored = self.node.committed(self.name, self.name)
        if response.status_code == 200:
            assert all(stored.get(number, 0) >= offset for number, offset in self.uncommitted[one].items())
            self.uncommitted[one] = {}
        else:
            assert response.json()["error_code"] == 40903 and not self.automatic
            named = response.json()["message"]
            self.uncommitted[one] = {number: offset for number, offset in self.uncommitted[one].items() if f"{self.name}-{number}" not in named}
        for number, offset in stored.items():
            assert all((number, earlier) in self.seen for earlier in range(offset))
            self.starts[number].add(offset)

    def resubscribe(self, one):
        assert self.http.delete(f"{one.url}/subscription").status_code == 204
        assert one.post("subscription", topics=[self.name]).status_code == 204
        self.positions[one], self.uncommitted[one] = {}, {}

    def delete(self, one):
        one.delete()
        del self.positions[one]

    def drain(self):
        for one in self.positions:
            self.poll(one)
        return len(self.seen) == sum(self.ends)


@pytest.mark.parametrize(("seed", "automatic"), [(1, False), (2, True), (3, False), (4, True)])
def test_random_steps_of_a_group_match_a_model(node, http, client, seed, automatic):
    chance, name = random.Random(seed), f"model{seed}"
    node.create_topic(name, 3)
    model = Model(node, http, name, automatic)
    weights = {"produce": 8, "poll": 8, "poll all": 10, "commit": 3, "add": 2, "delete": 1, "resubscribe": 1, "subscribe twice": 1}
    for step in chance.choices(list(weights), list(weights.values()), k=120):
        if step == "add" or not model.positions:
            model.add()
            continue
        one = chance.choice(list(model.positions))
        if step == "produce":
            model.produce(chance.randrange(3), chance.randint(1, 5))
        elif step == "poll":
            model.poll(one, timeout=chance.choice([1, 50]), max_bytes=chance.choice([1, 5, 1000]))
        elif step == "poll all":
            model.drain()
        elif step == "subscribe twice":
            assert one.post("subscription", topics=[name]).status_code == 204
        else:
            getattr(model, step)(one)
    model.add()
    node.wait_for(model.drain, 60)

    def is_committed():
        model.drain()
        for one in model.positions:
            model.commit(one)
        return not any(row["lag"] for row in groups.describe(client, name)["partitions"]) and sum(node.committed(name, name).values()) == len(
            model.seen
        )

    node.wait_for(is_committed, 60)
    for one in list(model.positions):
        model.delete(one)


@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.long)])
def test_a_group_outlasts_its_coordinator_and_a_leader(fault):
    with Cluster(3) as kafka, httpx.Client(base_url=kafka.rest_proxy_urls[0], timeout=90, trust_env=False) as http:
        kafka.create_topic("t", 6)
        group = kafka.wait_for(lambda: group_on(kafka, 2), 60)
        instances = [Instance(http, group, "t") for _ in range(2)]
        wait_for_shares(kafka, instances, 6)
        assert 2 in {one["leader"] for one in http.get("/topics/t/partitions").json()}
        write(http, "t", range(6), 6)
        assert sorted(value for one in instances for value in one.values(3)) == list(range(6))
        getattr(kafka, fault)(2)
        assert [one.poll() for one in instances] == [[], []]
        assert [one.post("offsets").status_code for one in instances] == [200, 200]
        write(http, "t", range(6, 12), 6)
        assert sorted(value for one in instances for value in one.values(3)) == list(range(6, 12))
        assert instances[1].post("offsets").status_code == instances[0].post("offsets").status_code == 200
        instances.pop().delete()
        wait_for_shares(kafka, instances, 6)
        if fault == "pause":
            kafka.resume(2)
        assert kafka.committed(group, "t") == dict.fromkeys(range(6), 2)
