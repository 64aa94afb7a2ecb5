"""The REST proxy and schema validation, on real nodes."""

import json
from base64 import b64encode

import httpx
import kafka_rest
import pytest
from confluent_kafka import KafkaError, Producer

from chronik.testing import Cluster
from cli.certificates import folder
from tests.integration.support.commands import transcript
from tests.integration.support.rest import group_on, produce, typed
from tests.support.processes import ProcessCluster
from tests.unit.gateway.registry.harness import record, text
from tools.harness.ports import free_base
from wal.system import tls_context

pytestmark = pytest.mark.smoke


@pytest.fixture(scope="module")
def node():
    with Cluster() as made:
        yield made


@pytest.fixture
def http(node):
    with httpx.Client(base_url=node.rest_proxy_urls[0], timeout=90, trust_env=False) as made:
        yield made


def subscribe(http, topic, form):
    uri = http.post(f"/consumers/{topic}", json={"format": form, "auto.offset.reset": "earliest", "auto.commit.enable": "false"}).json()["base_uri"]
    assert http.post(f"{uri}/subscription", json={"topics": [topic]}).status_code == 204
    return uri


@pytest.mark.slow
def test_a_client_library_continues_when_another_node_is_killed():
    with Cluster(3) as kafka:
        topic = "jobs-response"  # the library's consumer adds this suffix
        kafka.create_topic(topic, 6)
        producer = kafka_rest.Producer(kafka_rest_api_url=kafka.rest_proxy_urls[0], topic_id=topic)
        group = kafka.wait_for(lambda: group_on(kafka, 2), 60)
        with kafka_rest.Consumer(kafka_rest_api_url=kafka.rest_proxy_urls[0], topic_id="jobs", consumer_group=group) as consumer:
            seen = []
            for step in range(4):
                if step == 2:
                    kafka.kill(2)
                producer.produce(range(50), "work")
                kafka.wait_for(lambda: seen.extend(one["key"] for one in consumer.consume_earliest()) or set(seen) >= set(producer.key_history), 60)
        assert sorted(json.loads(one.key) for one in kafka.records(topic)) == sorted(producer.key_history) == sorted(set(seen))
        assert kafka.lag(consumer.consumer_group) == 0


@pytest.mark.parametrize(
    ("form", "value", "schema"),
    [
        ("binary", "AP8=", None),
        ("avro", {"n": {"long": 1 << 62}}, text(record(n=["null", "long"]))),
        ("jsonschema", {"n": 1}, '{"type": "object"}'),
        ("protobuf", {"n": 1}, 'syntax = "proto3"; message R { int32 n = 1; }'),
    ],
)
def test_each_format_returns_in_the_first_poll(http, form, value, schema):
    assert produce(http, form, form, value, 1.5, value_schema=schema)["error_code"] == 42203
    assert [one["offset"] for one in produce(http, form, form, value, None, value_schema=schema)["offsets"]] == [0, 1]
    assert [one["value"] for one in http.get(subscribe(http, form, form) + "/records?timeout=30000").json()] == [value, None]


@pytest.mark.parametrize("most", [1, "2"])
def test_a_poll_returns_at_most_max_poll_records(http, most):
    topic = f"few-{most}"
    produce(http, topic, "json", *range(4))
    assert "max.poll.records" in http.post(f"/consumers/{topic}", json={"max.poll.records": 0}).json()["message"]
    uri = http.post(f"/consumers/{topic}", json={"format": "json", "auto.offset.reset": "earliest", "max.poll.records": most}).json()["base_uri"]
    http.post(f"{uri}/subscription", json={"topics": [topic]})
    polls = [[one["value"] for one in http.get(f"{uri}/records?timeout=30000").json()] for _ in range(4 // int(most))]
    assert polls == ([[0], [1], [2], [3]] if most == 1 else [[0, 1], [2, 3]])
    http.delete(uri)


def test_a_consumer_skips_nothing(node, http):
    http.post("/topics/exact", headers=typed("json"), content='{"records": [{"value": 1.123456789012345678}, {"value": 2}]}')
    node.produce("exact", "no JSON", "4")
    uri, place = subscribe(http, "exact", "json"), {"topic": "exact", "partition": 0}
    poll = f"{uri}/records?timeout=30000"
    assert [one["value"] for one in http.get(poll + "&max_bytes=1").json(parse_float=str)] == ["1.123456789012345678"]
    assert [one["value"] for one in http.get(poll).json()] == [2]
    assert http.get(poll).json()["error_code"] == http.get(poll).json()["error_code"] == 42203
    http.post(f"{uri}/positions", json={"offsets": [place | {"offset": 3}]})
    assert [one["value"] for one in http.get(poll).json()] == [4]
    http.post(f"{uri}/offsets", json={"offsets": [place | {"offset": 1}]})
    assert http.request("GET", f"{uri}/offsets", json={"partitions": [place]}).json()["offsets"][0]["offset"] == 2
    http.delete(f"{uri}/subscription"), http.post(f"{uri}/assignments", json={"partitions": [place]})
    assert http.post(f"{uri}/positions/beginning", json={"partitions": [place]}).status_code == 204
    assert http.get(poll).json()[0]["offset"] == 0
    assert http.delete(uri).status_code == 204 and http.get(poll).json()["error_code"] == 40403
    assert http.get("/topics/exact/partitions/0/offsets").json() == {"beginning_offset": 0, "end_offset": 4}
    assert http.get("/topics/exact").json()["configs"]["cleanup.policy"] == "delete"


def test_web_pages_cannot_write(http):
    for headers, status in (({"Origin": "null"}, 403), ({"Sec-Fetch-Site": "cross-site"}, 403), ({"Content-Type": "text/plain"}, 415)):
        assert http.post("/topics/page", headers=headers, json={"records": [{"value": ""}]}).status_code == status
    assert http.get("/topics/page").json()["error_code"] == 40401


def test_a_topic_enforces_its_schema_for_streams_and_kafka_clients(node, http):
    node.create_topic("strict", config={"confluent.value.schema.validation": True, "schema.validation.level": "content"})
    path = f"/v3/clusters/{http.get('/v3/clusters').json()['data'][0]['cluster_id']}/topics/strict/records"
    bodies = [
        {"value": {"type": "AVRO", "schema": '"long"', "data": 1}, "headers": [{"name": "a", "value": b64encode(b"b").decode()}]},
        {"value": {"type": "STRING", "data": "}"}},
        {"value": {"data": 2}, "timestamp": "2024-01-01T00:00:00.123Z"},
    ]
    lines = http.post(path, headers={"Content-Type": "application/json"}, content=(json.dumps(one).encode() for one in bodies)).iter_lines()
    assert [json.loads(one)["error_code"] for one in lines] == [200, 400, 200]
    assert "no schema id" in http.post(path, json=bodies[1]).json()["message"]
    first, second = node.records("strict")
    assert dict(first.headers) == {"a": b"b"} and second.timestamp == 1_704_067_200_123
    producer, errors = Producer({"bootstrap.servers": node.bootstrap_servers}), []
    for value in (first.value[:5], first.value):
        producer.produce("strict", value, on_delivery=lambda error, _: errors.append(error and error.code()))
        producer.flush(60)
    assert errors == [KafkaError.INVALID_RECORD, None]


@pytest.mark.long
def test_logins_acls_and_tls_apply(tmp_path):
    files, port = tmp_path / "certificates", free_base(range(1))
    folder.create(files, ["node1"], 1)
    keys = {"REST_PROXY_PORT": port, "ADMIN_TLS_CERT_FILE": files / "nodes/node1/node.pem", "ADMIN_TRUST_LOOPBACK": "true"}
    keys |= {"ADMIN_TOKEN": "secret-token", "KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512"}
    cluster = ProcessCluster(tmp_path, 1, {f"CHRONIK_{name}": str(value) for name, value in keys.items()})
    url = f"https://127.0.0.1:{port}"
    with cluster, httpx.Client(base_url=url, verify=tls_context(ca_file=files / "ca.pem"), timeout=60, trust_env=False) as http:
        for user in ("admin", "ann"):
            assert transcript(f"user create {user}", "secret", admin=f"127.0.0.1:{cluster.nodes[1].admin}").startswith("created")
        for line in (
            "config set broker all super.users=User:admin authorizer.class.name=StandardAuthorizer",
            "acl add ann --operation write --topic orders",
        ):
            assert not transcript(line, bootstrap_servers=cluster.bootstrap, user="admin", password="secret").startswith("exit")
        assert http.get("/topics").status_code == http.get("/topics", auth=("ann", "wrong")).status_code == 401
        for agent, schemes in (("Java/17", ["Basic", "Bearer"]), ("Mozilla/5.0 PowerShell/7", ["Basic", "Bearer"]), ("Mozilla/5.0", ["Bearer"])):
            assert [one.split()[0] for one in http.get("/", headers={"User-Agent": agent}).headers.get_list("www-authenticate")] == schemes
        http.auth = "admin", "secret"
        assert produce(http, "orders", "json", 1)["offsets"][0]["offset"] == 0
        uri = subscribe(http, "orders", "json")
        http.auth = "ann", "secret"
        assert produce(http, "orders", "json", 1)["offsets"][0]["error"] is None
        assert produce(http, "pay", "json", 1)["error_code"] == 40301
        assert http.get(f"{uri}/records").json()["error_code"] == 40403
        assert http.get(subscribe(http, "orders", "json") + "/records").json()["error_code"] == 40301
        cluster = http.get("/v3/clusters").json()["data"][0]["metadata"]["self"]
        assert [one["topic_name"] for one in http.get(f"{cluster}/topics").json()["data"]] == ["orders"]
        assert http.get(f"{cluster}/consumer-groups").json()["data"] == []
        for method, path, body in (
            ("POST", "topics", {"topic_name": "new"}),
            ("DELETE", "topics/orders", None),
            ("PATCH", "topics/orders", {"partitions_count": 9}),
            ("GET", "topics/orders/configs", None),
            ("PUT", "topics/orders/configs/retention.ms", {"value": "1"}),
            ("PUT", "broker-configs/super.users", {"value": "User:ann"}),
            ("GET", "consumer-groups/orders/lags", None),
        ):
            assert http.request(method, f"{cluster}/{path}", json=body).json()["error_code"] == 40301, path
