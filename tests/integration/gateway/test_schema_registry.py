"""The schema registry on real nodes, with real serializers."""

import json
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.longrunning.operations_proto_pb2 import Operation

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik.testing import Cluster
from cli.certificates import folder
from gateway.registry.errors import RegistryError
from gateway.registry.topic import Place, SchemasTopic
from tests.integration.support.commands import transcript
from tests.integration.support.pages import Runner
from tests.support.processes import ROOT, ProcessCluster, wait_until
from tests.unit.gateway.registry.harness import record, text
from tools.harness.ports import free_base
from wal.system import tls_context


def test_only_the_first_batch_for_an_offset_is_appended(kafka):
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        topic = SchemasTopic(client)
        assert topic.read(Place()).end == Place()
        topic.create(), topic.create()
        start = topic.read(Place()).end
        with kafka.lose_answer("Produce"):
            topic.append_at(start, [(b"a", b"1"), (b"b", b"1")])
        kafka.kill(), kafka.restart()
        for count in (1, 2, 3):
            topic.append_at(start, [(b"late", b"1")] * count)
        topic.append_at(topic.read(start).end, [(b"c", None)])
        topic.append_at(start._replace(offset=1), [(b"its producer is unknown, as after its expiry or a mirror's promotion", b"1")])
        assert [one.key for one in topic.read(start).records] == [b"a", b"b", b"c"]


def test_a_topic_with_retention_is_not_written(kafka):
    kafka.create_topic("_schemas")
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client, pytest.raises(RegistryError, match="policy=compact"):
        topic = SchemasTopic(client)
        topic.append_at(topic.read(Place()).end, [(b"a", b"1")])


def write_three_formats(kafka, round_name):
    registry = SchemaRegistryClient({"url": kafka.schema_registry_url, "timeout": 60})
    serializers = {
        "avro": (AvroSerializer(registry, text(record(name=("string", round_name)))), {"name": round_name}),
        "json": (JSONSerializer(text({"title": round_name, "properties": {"name": {"type": "string"}}}), registry), {"name": round_name}),
        "proto": (ProtobufSerializer(Operation, registry), Operation(name=round_name, error={"code": 5})),  # imports files with custom options
    }
    for topic, (serialize, value) in serializers.items():
        kafka.produce(topic, serialize(value, SerializationContext(topic, "value")))


def read_three_formats(kafka, url):
    registry = SchemaRegistryClient({"url": url, "timeout": 60})
    readers = {"avro": AvroDeserializer(registry), "json": JSONDeserializer(None, schema_registry_client=registry)}
    readers["proto"] = ProtobufDeserializer(Operation, schema_registry_client=registry)
    values = [read(one.value, SerializationContext(topic, "value")) for topic, read in readers.items() for one in kafka.records(topic)]
    return [one["name"] if isinstance(one, dict) else one.name for one in values]


@pytest.mark.slow
def test_serializers_and_racing_registrations_survive_a_killed_leader():
    with Cluster(3) as kafka, httpx.Client(timeout=90, trust_env=False) as http, ThreadPoolExecutor(6) as pool:
        urls, confirmed = kafka.schema_registry_url.split(","), {}
        unavailable = set()

        def register(number):
            body = {"schema": text(record(a=("int", number)))}
            try:
                response = http.post(f"{urls[number % 3]}/subjects/race/versions", json=body)
                is_unavailable = response.status_code == 503  # the gateway process outlives its killed node for a moment
            except httpx.TransportError:
                is_unavailable = True
            if is_unavailable:  # Confluent's client then tries the next node, too
                unavailable.add(number % 3 + 1)
                response = http.post(f"{urls[(number + 1) % 3]}/subjects/race/versions", json=body)
            assert response.is_success, response.text
            confirmed[number] = response.json()

        list(pool.map(register, range(12)))
        write_three_formats(kafka, "before")
        racing = pool.map(register, range(12, 60))
        kafka.wait_for(lambda: len(confirmed) > 15, 60)
        killed = kafka.kill(leader_of=("_schemas", 0))
        list(racing)
        assert unavailable <= {killed}
        write_three_formats(kafka, "after")
        assert read_three_formats(kafka, kafka.schema_registry_url) == ["before", "after"] * 3
        kafka.restart(killed)
        expected = sorted(confirmed.values(), key=lambda one: one["version"])
        assert len({one["id"] for one in expected}) == expected[-1]["version"] == 60
        assert [http.get(f"{url}/schemas?subjectPrefix=race").json() for url in urls] == [expected] * 3
        assert sum(b'"race"' in one.key for one in kafka.records("_schemas")) == 60
        row = json.loads(transcript("consume proto --decode -n 1 --format json", bootstrap_servers=kafka.bootstrap_servers, registry=urls[0]))
        assert (row["value"]["error"]["code"], row["value_message"]) == (5, "google.longrunning.Operation")


@pytest.mark.slow
def test_commands_encode_and_decode(kafka):
    def run(line, stdin=""):
        return transcript(line, stdin, bootstrap_servers=kafka.bootstrap_servers, registry=kafka.schema_registry_url)

    kafka.produce("t", "plain", b"\0\0\0\0\x63")
    kafka.create_topic("copy")
    assert run("schema register t-value -", text(record(n="long"))) == "t-value: version 1, id 1\n"
    assert run("schema register t-key -", '"string"') == "t-key: version 1, id 2\n"
    assert run("schema check t-value -", text(record(n="int"))).startswith("exit 1: incompatible")
    assert "line 2: the value does not match schema 1: $.n" in run("produce t --value-schema 1", '\n{"n": "x"}\n')
    run("produce t --value-schema latest --key-schema t-key:1 --key-separator =", '"k"={"n": 9007199254740993}\n')
    warning, *lines = run("consume t --decode --show key").splitlines()
    assert ("Schema 99 not found" in warning, lines[0], lines[2]) == (True, "null\tplain", '"k"\t{"n":9007199254740993}')
    assert run("produce copy --json --value-schema 1 --key-schema 2", run("consume t --decode --last 1 --format json")).startswith("1 record")
    assert kafka.records("copy")[0][3:] == kafka.records("t")[2][3:]
    assert run("schema get missing").startswith("exit 4")


@pytest.mark.slow
def test_tls_logins_and_acls_are_those_of_the_cluster(tmp_path):
    files, port = tmp_path / "certificates", free_base(range(1))
    folder.create(files, ["node1"], 1)
    keys = {"SCHEMA_REGISTRY_PORT": port, "ADMIN_TLS_CERT_FILE": files / "nodes/node1/node.pem", "ADMIN_TRUST_LOOPBACK": "true"}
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
        assert http.get("/subjects").status_code == http.get("/subjects", auth=("ann", "wrong")).status_code == 401
        assert http.post("/subjects/pay-value/versions", json={"schema": '"int"'}, headers={"Authorization": "Bearer secret-token"}).is_success
        assert transcript("schema register orders-value -", '"long"', registry=url, tls_ca=files / "ca.pem", user="ann", password="secret").endswith(
            "id 2\n"
        )
        assert http.get("/subjects", auth=("ann", "secret")).json() == ["orders-value"]
        assert http.get("/schemas/ids/1", auth=("ann", "secret")).json()["error_code"] == 40301


@pytest.mark.slow
def test_the_registry_asks_its_node_for_the_level_and_reports_to_its_health(tmp_path):
    port = free_base(range(1))
    with ProcessCluster(tmp_path, 1, {"CHRONIK_SCHEMA_REGISTRY_PORT": str(port)}) as cluster:
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as http:
            body = {"schemaType": "PROTOBUF", "schema": "message M { optional confluent.type.Decimal needs_finalize = 1; }"}
            assert http.post("/subjects/s/versions", json=body).json()["id"] == 1
            with Client(parse_servers(cluster.bootstrap), 60) as client:
                topic = SchemasTopic(client)
                topic.append_at(topic.read(Place()).end, [(b"no JSON", b"1")])
            assert http.get("/subjects").json() == ["s"]
        wait_until("health shows the record", lambda: "schema_record_skipped" in cluster.nodes[1].get("/health")[1])


@pytest.mark.long
def test_the_commands_of_the_page(tmp_path, request):
    port = free_base(range(1))

    class RegistryRunner(Runner):
        def _environment(self):
            return super()._environment() | {"CHRONIKCTL_REGISTRY": f"127.0.0.1:{port}"}

    with ProcessCluster(tmp_path / "chronik-dev", 1, {"CHRONIK_SCHEMA_REGISTRY_PORT": str(port)}) as cluster:
        rewrite = request.config.getoption("--rewrite-golden", default=False)
        RegistryRunner(cluster, tmp_path, {}, rewrite, installed=False).run(ROOT / "docs" / "guides" / "schema-registry.md")
