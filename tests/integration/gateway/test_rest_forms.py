"""The values and rules of Confluent's REST proxy, and the key that brings back those of 0.3.0."""

import gzip
import json
from base64 import b64decode, b64encode

import httpx
import pytest

from tests.integration.support.rest import produce, typed
from tests.support.processes import ProcessCluster
from tests.unit.gateway.registry.harness import record, text
from tools.harness.ports import free_base

pytestmark = pytest.mark.slow

PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}


class Proxy(httpx.Client):
    is_old = False

    def create_topic(self, name, partitions=1, **configs):
        cluster = self.get("/v3/clusters").json()["data"][0]
        wanted = {"topic_name": name, "partitions_count": partitions, "configs": [{"name": key, "value": one} for key, one in configs.items()]}
        assert self.post(cluster["topics"]["related"], json=wanted).status_code == 201
        return f"{cluster['topics']['related']}/{name}/records"

    def reader(self, topic, form, **settings):
        url = self.post(f"/consumers/{topic}", json={"format": form, "auto.commit.enable": False, **settings}).json()["base_uri"]
        place = {"topic": topic, "partition": 0}
        self.post(f"{url}/assignments", json={"partitions": [place]})
        self.post(f"{url}/positions/beginning", json={"partitions": [place]})
        return url

    def values(self, topic, form):
        return [one["value"] for one in self.get(self.reader(topic, form) + "/records?timeout=30000").json()]


@pytest.fixture(scope="module", params=["confluent", "0.3.0"])
def http(request, tmp_path_factory):
    port = free_base(range(1))
    keys = {"CHRONIK_REST_PROXY_PORT": str(port), "CHRONIK_REST_PROXY_FORMS": request.param}
    with ProcessCluster(tmp_path_factory.mktemp("node"), 1, keys), Proxy(base_url=f"http://127.0.0.1:{port}", timeout=90, trust_env=False) as made:
        made.is_old = request.param == "0.3.0"
        yield made


def test_avro_decimals(http):
    produce(http, "prices", "avro", {"p": "12", "o": "a"}, value_schema=text(record(p=PRICE, o=["null", "string"])))
    assert int.from_bytes(b64decode(http.values("prices", "binary")[0])[6:8]) == (1200 if http.is_old else 12594)
    assert http.values("prices", "avro") == [{"p": "12.00" if http.is_old else "12", "o": {"string": "a"}}]


def test_protobuf_names(http):
    produce(http, "names", "protobuf", {"firstName": "Ada"}, value_schema='syntax = "proto3"; message M { string first_name = 1; }')
    assert http.values("names", "protobuf") == [{"first_name" if http.is_old else "firstName": "Ada"}]


def test_computed_floats(http):
    found = produce(http, "floats", "avro", (70 - 32) / 1.8, value_schema='"float"')
    assert found.get("error_code") == (42203 if http.is_old else None)


def test_the_schema_id_of_another_subject(http):
    own, other = (produce(http, name, "avro", 1, value_schema=f'"{name}"')["value_schema_id"] for name in ("int", "long"))
    refusal = None if http.is_old else 42207
    assert produce(http, "int", "avro", 1, value_schema_id=own)["offsets"][0]["offset"] == 1
    assert produce(http, "int", "avro", 1, value_schema_id=other).get("error_code") == refusal
    assert produce(http, "absent", "avro", 1, value_schema_id=other).get("error_code") == refusal
    assert produce(http, "int", "avro", 1, value_schema_id=9999)["error_code"] == (42203 if http.is_old else 42207)
    url = http.create_topic("third")
    assert http.post(url, json={"value": {"schema_id": own, "data": 1}}).status_code == (200 if http.is_old else 400)
    assert http.post(url, json={"value": {"schema_id": own, "subject": "int-value", "data": 1}}).json()["value"]["subject"] == "int-value"


def test_a_topic_that_validates_by_record_names_takes_their_ids(http):
    url = http.create_topic("by-name", **{"confluent.value.schema.validation": True, "confluent.value.subject.name.strategy": "RecordNameStrategy"})
    stored = http.post(url, json={"value": {"type": "AVRO", "schema": '"string"', "subject_name_strategy": "RECORD_NAME", "data": "a"}}).json()
    assert (stored["error_code"], stored["value"]["subject"]) == (200, "string")
    assert produce(http, "by-name", "avro", "b", value_schema_id=stored["value"]["schema_id"])["offsets"][0]["offset"] == 1


def test_the_partition_of_a_record_and_that_of_the_path(http):
    http.create_topic("parts", 2)
    found = http.post("/topics/parts/partitions/1", headers=typed("json"), json={"records": [{"value": 1, "partition": 0}, {"value": 2}]}).json()
    assert [one["partition"] for one in found["offsets"]] == [1 if http.is_old else 0, 1]


def test_base64_needs_no_padding(http):
    assert [produce(http, "padding", "binary", one).get("error_code") for one in ("YQ", "YWI", "Y", "Y=Q")] == [None, None, 42203, 42203]
    assert http.values("padding", "binary")[0] == "YQ=="


def test_positions_by_time_and_confluents_other_spellings(http):
    url = http.create_topic("times")
    for day in (1, 2, 3):
        http.post(url, json={"value": {"type": "JSON", "data": day}, "timestamp": f"2024-01-0{day}T00:00:00Z"})
    reader = http.reader("times", "json", requestWaitMs=30_000, responseMinBytes=-1)
    for moment, expected in (("2024-01-01T12:00:00Z", [2, 3]), (1_704_240_000, [3])):
        assert http.post(f"{reader}/positions", json={"timestamps": [{"topic": "times", "partition": 0, "timestamp": moment}]}).status_code == 204
        assert [one["value"] for one in http.get(f"{reader}/records", params={"timeout": -1 if http.is_old else 0}).json()] == expected
    assert http.post(f"{reader}/subscription", json={"topics": []}).status_code == 204
    assert http.get(f"{reader}/assignments").json() == {"partitions": []}
    assert http.post("/").json() == {}


@pytest.mark.parametrize("form", ["json", "avro"])
def test_keys_of_plain_text_beside_values_with_a_format(http, form):
    topic = f"text-keys-{form}"
    schema_id = produce(http, topic, "avro", 1, value_schema='"int"')["value_schema_id"] if form == "avro" else None
    value = schema_id.to_bytes(5) + b"\2" if schema_id else b"1"
    keys = ["d5f8-Zoë 1".encode(), b"", b"\xff\1"]
    records = [{"key": b64encode(key).decode(), "value": b64encode(value).decode()} for key in keys]
    first = http.post(f"/topics/{topic}", headers=typed("binary"), json={"records": records}).json()["offsets"][0]["offset"]
    reader = http.reader(topic, form)
    http.post(f"{reader}/positions", json={"offsets": [{"topic": topic, "partition": 0, "offset": first}]})
    if not http.is_old:
        assert [(one["key"], one["value"]) for one in http.get(f"{reader}/records?timeout=30000").json()] == [("d5f8-Zoë 1", 1), ("", 1)]
    refusal = http.get(f"{reader}/records?timeout=30000").json()
    assert refusal["error_code"] == 42203 and refusal["message"].startswith(f"Offset {first if http.is_old else first + 2} of")


def test_compressed_requests(http):
    url = http.create_topic("zipped")
    headers = typed("json") | {"Content-Encoding": "gzip"}
    found = http.post("/topics/zipped", headers=headers, content=gzip.compress(b'{"records": [{"value": 1}]}')).json()
    assert found.get("error_code") == (400 if http.is_old else None)
    if not http.is_old:
        members = (gzip.compress(json.dumps({"value": {"type": "JSON", "data": number}}).encode()) for number in (2, 3))
        assert [json.loads(line)["offset"] for line in http.post(url, headers=headers, content=members).text.splitlines()] == [1, 2]
        assert http.post("/topics/zipped", headers=headers, content=gzip.compress(bytes(17 << 20), 1)).status_code == 413
        assert http.values("zipped", "json") == [1, 2, 3]


def test_the_examples_of_confluents_reference(http):
    http.create_topic("reference", 2)
    generic = {"Content-Type": "application/octet-stream", "Accept": "application/vnd.kafka.v2+json; q=0.9, application/json; q=0.5"}
    assert http.post("/topics/reference/partitions/0", headers=generic, json={"records": [{"key": "a2V5", "value": "a2Fma2E="}]}).json() == {
        "offsets": [{"partition": 0, "offset": 0, "error_code": None, "error": None}],
        "key_schema_id": None,
        "value_schema_id": None,
    }
    assert produce(http, "named-int", "avro", 12, value_schema='{"name":"int","type": "int"}')["offsets"][0]["offset"] == 0
    partition = {"partition": 1, "leader": 1, "replicas": [{"broker": 1, "leader": True, "in_sync": True}]}
    assert http.get("/topics/reference/partitions/1").json() == http.get("/topics/reference").json()["partitions"][1] == partition
    settings = {"name": "one", "format": "binary", "auto.offset.reset": "earliest", "auto.commit.enable": "false"}
    created = http.post("/consumers/reference/", json=settings).json()
    url, place = created["base_uri"], {"topic": "reference", "partition": 0}
    assert created["instance_id"] == "one" and url.endswith("/consumers/reference/instances/one")
    assert http.post(f"{url}/assignments", json={"partitions": [place]}).status_code == 204
    assert http.get(f"{url}/records?timeout=30000&max_bytes=300000").json() == [{**place, "key": "a2V5", "value": "a2Fma2E=", "offset": 0}]
    assert http.post(f"{url}/offsets", json={"offsets": [{**place, "offset": 20}]}).status_code == 200
    assert http.request("GET", f"{url}/offsets", json={"partitions": [place]}).json() == {"offsets": [{**place, "offset": 21, "metadata": ""}]}
    refusals = [
        (40401, http.get("/topics/none/partitions")),
        (40402, http.get("/topics/reference/partitions/2")),
        (40402, http.post("/topics/reference/partitions/2", json={"records": [{"value": ""}]})),
        (422, http.post("/topics/reference", json={"records": []})),
        (42201, http.post("/topics/reference", headers=typed("avro"), json={"records": [{"key": 1}]})),
        (42202, http.post("/topics/reference", headers=typed("avro"), json={"records": [{"value": 1}]})),
        (42205, http.post("/topics/reference", headers=typed("avro"), json={"value_schema": "{", "records": [{"value": 1}]})),
        (40902, http.post("/consumers/reference", json=settings)),
        (42204, http.post("/consumers/reference", json={"auto.offset.reset": "first"})),
        (40903, http.post(f"{url}/subscription", json={"topics": ["reference"]})),
        (40601, http.get(f"{url}/records", headers={"Accept": "application/vnd.kafka.avro.v2+json"})),
        (422 if http.is_old else 40402, http.get(f"{url}/offsets")),
        (40403, http.delete(f"{url}-none")),
    ]
    assert [(one.json()["error_code"], one.status_code) for _, one in refusals] == [(code, int(str(code)[:3])) for code, _ in refusals]
