"""Topics, settings and groups through API v3 of the REST proxy."""

import httpx
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from chronik.testing import Cluster
from tests.integration.support.rest import typed

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node():
    with Cluster() as made:
        yield made


@pytest.fixture
def http(node):
    """Its paths begin at the cluster."""
    with httpx.Client(timeout=90, trust_env=False) as made:
        made.base_url = made.get(f"{node.rest_proxy_urls[0]}/v3/clusters").json()["data"][0]["metadata"]["self"]
        yield made


def code(response):
    return response.json()["error_code"]


def test_a_topic_from_creation_to_deletion(node, http):
    wanted = {"topic_name": "life", "partitions_count": 2, "configs": [{"name": "retention.ms", "value": 5000}]}
    assert http.post("topics", json=wanted | {"validate_only": True}).status_code == 200
    assert code(http.get("topics/life")) == 40403
    created = http.post("topics", json=wanted)
    assert created.status_code == 201 and created.json() == http.get(created.headers["location"]).json()
    assert (created.json()["partitions_count"], created.json()["replication_factor"]) == (2, 1)
    assert code(http.post("topics", json=wanted)) == 40002
    assert http.get("topics/life/configs/retention.ms").json()["value"] == "5000"
    assert "DELETE" in http.get("topics/life?include_authorized_operations=true").json()["authorized_operations"]
    assert http.patch("topics/life", json={"partitions_count": 3}).json()["partitions_count"] == 3
    assert code(http.patch("topics/life", json={"partitions_count": 1})) == 40002
    node.produce("life", "a", "b", partition=2)
    assert http.get("topics/life/partitions/2/offset").json()["latest_offset"] == 2
    assert code(http.get("topics/life/partitions/3")) == 40402
    assert [http.delete("topics/life").status_code for _ in range(2)] == [204, 404]
    assert http.post("topics", json={"topic_name": "placed", "replicas_assignments": {"0": [1], "1": [1]}}).json()["partitions_count"] == 2


@pytest.mark.parametrize(
    "body", [{}, {"topic_name": "a/b"}, {"topic_name": "a", "partitions": 3}, {"topic_name": "a", "replication_factor": 1 << 20}]
)
def test_a_mistake_creates_no_topic(http, body):
    assert http.post("topics", json=body).status_code == 400
    assert http.get("topics/a").status_code == 404


@pytest.mark.parametrize(
    ("path", "name", "source"),
    [
        ("topics/set/configs", "retention.bytes", "DYNAMIC_TOPIC_CONFIG"),
        ("brokers/1/configs", "log.retention.bytes", "DYNAMIC_BROKER_CONFIG"),
        ("broker-configs", "log.retention.bytes", "DYNAMIC_DEFAULT_BROKER_CONFIG"),
    ],
)
def test_settings_are_set_and_reset(http, path, name, source):
    def own_value():
        return next((one["value"] for one in http.get(path).json()["data"] if (one["name"], one["source"]) == (name, source)), None)

    http.post("topics", json={"topic_name": "set"})
    assert http.put(f"{path}/{name}", json={"value": "1000000"}).status_code == 204
    assert own_value() == "1000000" and not http.get(f"{path}/{name}").json()["is_default"]
    assert [code(http.put(f"{path}/{name}", json=body)) for body in ({"value": "many"}, {})] == [40002, 400]
    assert http.post(f"/{path}:alter", json={"data": [{"name": name, "operation": "DELETE"}], "validate_only": True}).status_code == 204
    assert own_value() == "1000000"
    assert http.post(f"/{path}:alter", json={"data": [{"name": name, "value": 2000000}]}).status_code == 204
    assert own_value() == "2000000"
    assert http.delete(f"{path}/{name}").status_code == 204
    assert own_value() is None and code(http.get(f"{path}/no.such.setting")) == 404


def test_several_topics_are_changed_at_once(node, http):
    def alter(values, **more):
        data = [{"topic_name": topic, "configs": [{"name": "retention.ms", "value": value}]} for topic, value in values]
        return http.post("/topics/-/configs:alter", json={"data": data, **more})

    def retentions():
        return [http.get(f"topics/{topic}/configs/retention.ms").json()["value"] for topic in ("left", "right")]

    for topic in ("left", "right"):
        node.create_topic(topic)
    assert alter([("left", 1), ("right", 2)]).status_code == 204
    assert alter([("left", 3)], validate_only=True).status_code == 204
    assert code(alter([("left", 4), ("missing", 4)])) == 40403
    assert code(alter([("left", 5), ("right", None)])) == code(alter([("left", 6), ("left", 7)])) == 400
    assert retentions() == ["1", "2"]
    partly = alter([("left", "many"), ("right", 8)])
    assert (partly.status_code, [(one["topic_name"], one["error_code"]) for one in partly.json()["failures"]]) == (207, [("left", 40002)])
    assert retentions() == ["1", "8"]


def test_lags_are_sorted_and_leave_out_open_transactions_and_deleted_topics():
    with Cluster() as kafka, httpx.Client(timeout=90, trust_env=False) as http:
        kafka.create_topic("orders", 3)
        kafka.create_topic("old")
        for partition, count in enumerate((1, 5, 1)):
            kafka.produce("orders", *["tea"] * count, partition=partition)
        consumer = Consumer({**kafka.confluent_config(), "group.id": "billing"})
        consumer.commit(offsets=[TopicPartition("old", 0, 0), *(TopicPartition("orders", one, 0) for one in range(3))], asynchronous=False)
        consumer.close()
        producer = Producer({**kafka.confluent_config(), "transactional.id": "shop"})
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("orders", b"open", partition=2)
        assert producer.flush(60) == 0
        group = http.get(f"{kafka.rest_proxy_urls[0]}/v3/clusters").json()["data"][0]["consumer_groups"]["related"] + "/billing"
        kafka.delete_topic("old")
        lags = http.get(f"{group}/lags").json()["data"]
        assert [(one["partition_id"], one["log_end_offset"], one["lag"]) for one in lags] == [(1, 5, 5), (0, 1, 1), (2, 1, 1)]
        assert http.get(f"{group}/lag-summary").json()["total_lag"] == 7
        producer.abort_transaction(60)


def test_a_group_shows_its_members_and_lag_and_every_link_leads_to_its_resource(node, http):
    proxy, group = node.rest_proxy_urls[0], "a group:ä"
    node.create_topic("lagging", 2)
    http.post(f"{proxy}/topics/lagging", headers=typed("json"), json={"records": [{"value": n, "partition": n % 2} for n in range(10)]})
    member, simple = (http.post(f"{proxy}/consumers/{name}", json={"auto.commit.enable": False}).json()["base_uri"] for name in (group, "simple"))
    http.post(f"{member}/subscription", json={"topics": ["lagging"]})
    node.wait_for(lambda: http.get(f"{member}/assignments").json()["partitions"])
    assert code(http.get(f"consumer-groups/{group}/lags")) == code(http.get("consumer-groups/none")) == 404
    for one in (member, simple):
        http.post(f"{one}/offsets", json={"offsets": [{"topic": "lagging", "partition": n, "offset": 3 - 2 * n} for n in (0, 1)]})
    listed = {
        one["consumer_group_id"]: (one["state"], one["is_simple"], one["partition_assignor"]) for one in http.get("consumer-groups").json()["data"]
    }
    assert listed == {group: ("STABLE", False, "range"), "simple": ("EMPTY", True, "")}
    assert [http.get(f"consumer-groups/{name}").json() for name in listed] == http.get("consumer-groups").json()["data"]
    summary = http.get(f"consumer-groups/{group}/lag-summary").json()
    assert (summary["total_lag"], summary["max_lag"], summary["max_lag_partition_id"]) == (4, 3, 1)
    assert summary["max_lag_consumer_id"] == http.get(f"consumer-groups/{group}/consumers").json()["data"][0]["consumer_id"]

    kinds, seen = set(), set()
    waiting = [str(http.base_url.join(path)).rstrip("/") for path in ("", "topics/-/configs", "brokers/-/configs")]
    while waiting:
        url = waiting.pop()
        if url in seen or url.endswith(("/acls", "/reassignment", "/consumers/")):  # not served; no member
            continue
        seen.add(url)
        found = http.get(url).json()
        assert found["metadata"]["self"] == url
        kinds.add(found["kind"].removesuffix("List"))
        waiting += [one["related"] for one in found.values() if isinstance(one, dict) and "related" in one]
        waiting += [one["metadata"]["self"] for one in found.get("data", [])[:2]]
    names = "Cluster Broker BrokerConfig ClusterConfig Topic TopicConfig Partition Replica ConsumerGroup Consumer ConsumerAssignment ConsumerLag"
    assert kinds == {f"Kafka{name}" for name in (*names.split(), "ConsumerGroupLagSummary")}


def test_without_logins_another_machine_may_read_but_not_change(node, http):
    node.create_topic("guarded")
    outside = {"X-Forwarded-For": "203.0.113.7"}
    refused = [
        http.delete("topics/guarded", headers=outside),
        http.put("topics/guarded/configs/retention.ms", json={"value": "1"}, headers=outside),
        http.post("topics", json={"topic_name": "unwanted"}, headers=outside),
    ]
    assert [(one.status_code, "admin.token" in one.text) for one in refused] == [(403, True)] * 3
    assert http.get("topics/guarded", headers=outside).status_code == 200


def test_another_cluster_is_not_found(node, http):
    assert code(http.delete(f"{node.rest_proxy_urls[0]}/v3/clusters/other/topics/set")) == 404
