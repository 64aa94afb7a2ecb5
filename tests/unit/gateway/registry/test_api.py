"""The REST API."""

import json

import pytest

from tests.unit.gateway.registry.harness import Api, record, text

pytestmark = pytest.mark.medium

ONE, TWO = record(a="int"), record(a="int", b=("string", ""))


@pytest.fixture
def api():
    return Api()


def test_reads_and_refusals_do_not_create_the_topic(api):
    assert (api("GET /subjects"), api("GET /config"), api("GET /mode/")) == ([], {"compatibilityLevel": "BACKWARD"}, {"mode": "READWRITE"})
    assert api.register("s", "{") == 42201
    assert api.topic.end.topic_id is None


def test_a_schema_has_one_id_in_all_subjects_and_spellings(api):
    assert [api.register("s", ONE), api.register("s", TWO, unknown=1, references=None)] == [(1, 1), (2, 2)]
    assert api.register("s", json.dumps(record(a={"type": "int"}), indent=2, sort_keys=True)) == (1, 1)
    assert api.register("a/b%2F.proto", TWO) == (2, 1)
    assert api("GET /schemas/ids/2/versions") == [{"subject": "a/b%2F.proto", "version": 1}, {"subject": "s", "version": 2}]
    latest = api("GET /subjects/s/versions/latest")
    assert api(f"GET /schemas/guids/{latest['guid']}")["id"] == api("POST /subjects/s", schema=text(TWO))["id"] == 2
    assert api("GET /subjects/s/versions/1/schema") == ONE
    assert api("GET /schemas?latestOnly=true&subjectPrefix=s") == api("GET /schemas?offset=2&limit=1") == [latest]
    assert api.register("s", record(a="int", b=("string", "other default"))) == (3, 3)


def test_errors(api):
    api.register("s", ONE)
    paths = {"/associations/resources/-/t": 404, "/subjects/t/versions": 40401, "/subjects/s/versions/2": 40402, "/schemas/ids/9": 40403}
    paths |= {"/subjects/s/versions/0": 42202, "/config/s": 40408, "/mode/s": 40409, "/subjects/%00/versions": 42208, "/subjects?limit=x": 400}
    assert {path: api(f"GET {path}") for path in paths} == paths
    assert [api("PUT /config", compatibility="x"), api("PUT /config", alias="x"), api("PUT /mode", mode=1)] == [42203, 42203, 42204]
    assert [api("POST /subjects/s/versions", schema=ONE), api("POST /subjects/s/versions")] == [42201, 400]
    assert [api.register("t", ONE | {"doc": "x" * size}) for size in (10**6, 5 << 20)] == [42209, 413]
    assert [api.register("t", '{"not":' * depth + "{}" + "}" * depth, schemaType="JSON") for depth in (101, 100_000)] == [42201, 42201]
    form = api.http.post("/subjects/t/versions", content=json.dumps({"schema": '"int"'}), headers={"Origin": "null", "Content-Type": "text/plain"})
    assert form.status_code == 415


@pytest.mark.parametrize(
    ("level", "accepted"),
    [
        ("NONE", "int long float double string"),
        ("BACKWARD", "long float double"),
        ("BACKWARD_TRANSITIVE", "float double"),
        ("FORWARD", "int long"),
        ("FORWARD_TRANSITIVE", "int"),
        ("FULL", "long"),
        ("FULL_TRANSITIVE", ""),
    ],
)
def test_levels(api, level, accepted):
    api("PUT /config", compatibility="NONE")
    for kind in ("int", "float", "long"):
        api.register("s", record(a=kind))
    assert api("PUT /config/s", compatibility=level.lower()) == {"compatibility": level}
    kinds = ("int", "long", "float", "double", "string")
    assert [one for one in kinds if api("POST /compatibility/subjects/s/versions", schema=text(record(a=one)))["is_compatible"]] == accepted.split()


def test_a_refusal_names_the_field(api):
    api.register("s", ONE)
    assert api.register("s", record(a="int", total="long")) == 409
    assert "the new schema cannot read version 1: R.total" in api.message


def test_soft_then_permanent_deletion(api):
    api.register("s", ONE), api.register("s", TWO)
    assert [api(f"DELETE /subjects/s/versions/2{query}") for query in ("?permanent=true", "", "")] == [40407, 2, 40406]
    assert [api(f"GET /subjects/s/versions{query}") for query in ("", "?deleted=true", "?deletedOnly=true")] == [[1], [1, 2], [2]]
    assert api("GET /schemas/ids/2/schema") == TWO
    assert api.register("s", TWO) == (2, 3)
    assert [api(f"DELETE /subjects/s{query}") for query in ("?permanent=true", "", "", "?permanent=true", "")] == [
        40405,
        [1, 3],
        40404,
        [1, 2, 3],
        40401,
    ]
    assert api("GET /schemas/ids/2") == 40403
    assert Api(api.topic.compacted()).register("s", ONE) == (3, 1)


def test_references_are_pinned_and_protected(api):
    outer, references = record("Outer", inner="R"), [{"name": "R", "subject": "s", "version": -1}]
    assert api.register("t", outer) == api.register("t", outer, references=references) == 42201
    api.register("s", ONE)
    assert api.register("t", outer, references=references) == (2, 1)
    assert api("GET /subjects/s/versions/1/referencedby") == [2]
    assert api("DELETE /subjects/s") == 42206
    assert [api("DELETE /subjects/t"), api("DELETE /subjects/s"), api("DELETE /subjects/s?permanent=true")] == [[1], [1], 42206]


def test_modes(api):
    assert api.register("s", ONE, id=70) == 42205
    api("PUT /mode", mode="IMPORT")
    assert api.register("s", ONE, id=70, version=5) == api.register("s", ONE, id=70, version=5) == (70, 5)
    assert api.register("t", TWO, id=70) == api.register("t", TWO) == api.register("s", TWO, id=71, version=5) == 42205
    api("PUT /mode", mode="READONLY")
    assert api.register("s", TWO) == api("DELETE /subjects/s") == api("PUT /mode", mode="IMPORT") == 42205
    assert api.register("s", ONE) == (70, 5)
    api("PUT /mode/s", mode="READWRITE")
    assert api.register("s", TWO) == (71, 6)
    api("PUT /mode", mode="READONLY_OVERRIDE")
    assert api("DELETE /subjects/s") == 42205


def test_normalisation_ignores_the_order_of_protobuf_fields(api):
    first, second = (f'syntax = "proto3"; message M {{ {fields} }}' for fields in ("bool b = 2; bool a = 1;", "bool a = 1; bool b = 2;"))
    assert api.register("s", first, schemaType="PROTOBUF") == api.register("s", second, "?normalize=true", schemaType="PROTOBUF") == (1, 1)
    assert api.register("s", second, schemaType="PROTOBUF") == (2, 2)


def test_metadata_is_inherited_and_forms_groups(api):
    api("PUT /config", compatibilityGroup="major")
    assert api.register("s", ONE, metadata={"properties": {"major": "1"}}) == api.register("s", ONE) == (1, 1)
    assert [api.register("s", TWO), api.register("s", '"int"')] == [(2, 2), 409]
    assert api.register("s", '"int"', metadata={"properties": {"major": "2"}}) == (3, 3)
    assert api("GET /subjects/s/metadata?key=major&value=1")["version"] == 2


def test_subjects_follow_the_rights_of_their_topics(api):
    api.register("pay-value", ONE)
    app = Api(api.topic, {("DESCRIBE", "orders"), ("WRITE", "orders")})
    assert app.register("orders-value", TWO) == (2, 1)
    assert app("GET /subjects") == [one["subject"] for one in app("GET /schemas")] == ["orders-value"]
    denied = ["GET /schemas/ids/1", "GET /subjects/pay-value/versions/1", "DELETE /subjects/orders-value", "PUT /config", "PUT /mode/orders-value"]
    assert {app(request, mode="IMPORT") for request in denied} == {40301}
    assert app.register("orders-key", '"R"', references=[{"name": "R", "subject": "pay-value", "version": 1}]) == 40301
    reader = Api(api.topic, {("READ", "_schemas")})
    assert (len(reader("GET /subjects")), reader.register("pay-value", TWO)) == (2, 40301)


def test_a_generated_avro_class_finds_the_version_with_references():
    api, money = Api(), record("shop.Money", cents="long")
    api.register("money", money)
    references = [{"name": "shop.Money", "subject": "money", "version": 1}]
    assert api.register("s", record("shop.Order", net=["null", "Money"], tax="Money"), references=references) == (2, 1)
    whole = record("shop.Order", net=["null", money], tax="shop.Money")
    assert api("POST /subjects/s", schema=text(whole))["id"] == 2
    assert api.register("s", whole) == (2, 1)
    assert api("GET /schemas/ids/2/schema?format=resolved") == whole
    assert api("POST /subjects/s", schema=text(whole).replace("long", "int")) == 40403


@pytest.mark.parametrize("odd", [{"scale": 127}, {"scale": -127}, {"scale": "2"}, {"type": "fixed", "name": "F", "size": 2}])
def test_an_invalid_decimal_is_stored_unchanged(odd):
    api, schema = Api(), record(a=["null", {"type": "bytes", "logicalType": "decimal", "precision": 64} | odd])
    assert api.register("s", schema) == (1, 1)
    assert api("GET /schemas/ids/1/schema") == schema
