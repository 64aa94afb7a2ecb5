"""Topics and Confluent's serializers read each other's records, and traces pass from senders to handlers."""

import asyncio
import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

import httpx
import pyarrow as pa
import pydantic
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

import chronik
from chronik._formats.registry import RegistryClient
from chronik._kafka.client.errors import UnreachableError
from chronik.testing import Schema
from tests.integration.jobs.topics.support import values

NOON = datetime(2027, 3, 1, 12, 0, 0, 123456, tzinfo=UTC)
AVRO = {
    "type": "record",
    "name": "Sale",
    "fields": [
        {"name": "number", "type": "long"},
        {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
    ],
}
PROTOBUF = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message Sale { int64 number = 1; string amount = 2; google.protobuf.Timestamp at = 3; }"""
AMOUNT = Decimal("12345678901234567890.10")


@dataclass
class Plain:
    number: int
    amount: Decimal
    at: datetime


class Model(pydantic.BaseModel):
    number: int
    amount: Decimal
    at: datetime


@pytest.mark.parametrize("kind", [Plain, Model])
def test_records_of_each_format_are_read_into_the_type(kafka, kind):
    as_json = {"number": 0, "amount": str(AMOUNT), "at": NOON.isoformat()}
    registry = SchemaRegistryClient(kafka.schema_registry_config())
    serializer = AvroSerializer(registry, json.dumps(AVRO))
    in_header = AvroSerializer(registry, json.dumps(AVRO), conf={"schema.id.serializer": header_schema_id_serializer})
    for one in (serializer, in_header):
        context = SerializationContext("avro", MessageField.VALUE, [])
        kafka.produce("sales", one({"number": 0, "amount": AMOUNT, "at": NOON}, context), headers=context.headers)
    kafka.produce("json", as_json, schema=Schema.json({"type": "object"}))
    kafka.produce("protobuf", as_json, schema=Schema.protobuf(PROTOBUF))
    kafka.produce("sales", *(kafka.records(topic)[0].value for topic in ("json", "protobuf")))
    sales, seen = chronik.Topic("sales", kind), []
    kafka.run(sales.handler(group="billing")(seen.append))
    assert seen == values(sales) == [kind(number=0, amount=AMOUNT, at=NOON)] * 4


class Upload(pydantic.BaseModel):
    size: int
    content: bytes


@pytest.mark.slow
def test_rest_and_loads_write_what_handlers_and_sql_read(kafka):
    avro = {"type": "record", "name": "Upload", "fields": [{"name": "size", "type": "long"}, {"name": "content", "type": "bytes"}]}
    protobuf = 'syntax = "proto3"; message Upload { int64 size = 1; bytes content = 2; }'
    upload = Upload(size=2**62 + 1, content=b"\xffa")
    for name, schema, content in (("avro", json.dumps(avro), "\xffa"), ("protobuf", protobuf, "/2E=")):
        kafka.create_topic(name)
        body = {"value_schema": schema, "records": [{"value": {"size": upload.size, "content": content}}]}
        headers = {"Content-Type": f"application/vnd.kafka.{name}.v2+json"}
        httpx.post(f"{kafka.rest_proxy_urls[0]}/topics/{name}", json=body, headers=headers, timeout=None).raise_for_status()
        rows = pa.Table.from_pylist([dict(upload)])
        chronik.write_topic(name, rows, bootstrap_servers=kafka.bootstrap_servers, registry=kafka.schema_registry_url)
        seen = []
        kafka.run(chronik.Topic(name, Upload).handler(group=name)(seen.append))
        assert seen == [upload] * 2
        assert kafka.sql(f"select size, content from {name}").fetchall() == [(upload.size, upload.content)] * 2


def test_a_missing_library_makes_no_dead_letter(kafka, monkeypatch):
    kafka.produce("sales", {"number": 7}, schema=Schema.protobuf('syntax = "proto3"; message Sale { int64 number = 1; }'))
    ask = RegistryClient.ask
    attempts = []

    def installing_later(*arguments):
        attempts.append(arguments)
        if len(attempts) == 3:
            del sys.modules["chronik._topics.protobuf"]
        return ask(*arguments)

    monkeypatch.setitem(sys.modules, "chronik._topics.protobuf", None)
    sales = chronik.Topic("sales", dict)
    with pytest.raises(chronik.TopicError, match=r"chronik\[protobuf\]"):
        list(sales.read(skip_invalid=True))
    monkeypatch.setattr(RegistryClient, "ask", installing_later)
    seen = []
    assert kafka.run(sales.handler(group="billing", attempts=1)(seen.append)) == []
    assert seen == [{"number": 7}]


def test_a_registry_that_is_away_makes_no_dead_letter(kafka, monkeypatch):
    kafka.produce("sales", {"number": 7}, schema=Schema.avro({"type": "record", "name": "Sale", "fields": AVRO["fields"][:1]}))
    failures, ask = [UnreachableError("away")] * 2, RegistryClient.ask

    def failing(*arguments):
        if failures:
            raise failures.pop()
        return ask(*arguments)

    monkeypatch.setattr(RegistryClient, "ask", failing)
    seen = []
    assert kafka.run(chronik.Topic("sales", dict).handler(group="billing", attempts=1)(seen.append)) == []
    assert seen == [{"number": 7}] and not failures


@pytest.mark.parametrize("kind", [Plain, Model])
def test_values_with_a_schema_pass_validation_and_confluents_deserializer(kafka, kind):
    registry = SchemaRegistryClient(kafka.schema_registry_config())
    kafka.produce("other", {}, schema=Schema.json({"type": "object"}))  # so that the id is not the version
    kafka.create_topic("sales", config={"confluent.value.schema.validation": True})
    sale = kind(number=1, amount=AMOUNT, at=NOON)
    with pytest.raises(chronik.SendError):
        chronik.Topic("sales", kind).send(sale)
    sales = chronik.Topic("sales", kind, schema=True)
    asyncio.run(sales.asend(sale))
    (stored,) = kafka.records("sales")
    found = JSONDeserializer(None, schema_registry_client=registry)(stored.value, SerializationContext("sales", MessageField.VALUE))
    assert found == {"number": 1, "amount": str(AMOUNT), "at": "2027-03-01T12:00:00.123456Z"}
    assert int.from_bytes(stored.value[:5]) == registry.get_latest_version("sales-value").schema_id == 2
    assert values(sales) == [sale]


@pytest.mark.parametrize("base", [Plain, Model])
def test_a_field_with_a_default_can_be_added_and_one_without_is_refused(kafka, base):
    def extended(**default):
        made = type("Sale", (base,), {"__annotations__": {"note": str | None}, **default})
        return dataclass(made) if base is Plain else made

    for kind in (base, extended(note=None)):
        chronik.Topic("sales", kind, schema=True).send(kind(number=1, amount=AMOUNT, at=NOON))
    strict = extended()
    with pytest.raises(chronik.SendError, match="only add fields with defaults"):
        chronik.Topic("sales", strict, schema=True).send(strict(number=1, amount=AMOUNT, at=NOON, note="a"))
    assert len(kafka.records("sales")) == 2


def test_the_span_of_a_handler_is_a_child_of_the_senders():
    """In a process of its own, because a tracer provider can be set only once."""
    program = """
import chronik
from chronik.testing import Cluster
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

trace.set_tracer_provider(TracerProvider())
ended = InMemorySpanExporter()
trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(ended))
texts, spans = chronik.Topic("texts", str), []
texts.handler(group="plain")(lambda text: spans.append(trace.get_current_span()))

@texts.handler(group="async")
async def handle(text, record):
    spans.append(trace.get_current_span())
    raise OSError if record.attempt == 1 else chronik.Retry(after=1)

with Cluster() as kafka:
    with trace.get_tracer("shop").start_as_current_span("request") as request:
        texts.send("a")
    kafka.run()
send = ended.get_finished_spans()[0]
assert (send.name, send.attributes["messaging.operation.name"], send.parent.span_id) == ("send texts", "send", request.context.span_id)
assert [(one.name, one.parent.span_id) for one in spans] == [("process texts", send.context.span_id)] * 3
assert [one.attributes["error.type"] for one in spans if not one.status.is_ok] == ["OSError"]
"""
    subprocess.run([sys.executable, "-c", program], check=True)
