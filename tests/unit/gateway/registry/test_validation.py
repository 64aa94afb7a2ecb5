"""Schema validation from a partition's queue to the registry, and the splitter of the REST proxy."""

import json
import random
from types import SimpleNamespace
from uuid import UUID

import pytest

from broker.metadata.image import MetadataImage
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.preparing import Preparer
from broker.partition.schemas import SchemaChecks
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from gateway.registry.store import Store
from gateway.rest.bodies import Splitter
from gateway.validation import Validator
from tests.support.examples import examples
from tests.unit.gateway.registry.harness import Api, record
from wal.troubles import Troubles


class Leader:
    def __init__(self, settings):
        self.api, self.troubles, self.now_ms, self.questions, self.results = Api(), Troubles(), 0, [], []
        self.validator = Validator(Store(self.api.topic))
        self.config = TopicConfig.parse({"redpanda.value.schema.id.validation": "true", **settings})
        checks = SchemaChecks(lambda: self.now_ms, self.troubles)
        checks.ask = lambda *question: self.questions.append(question)
        self.preparer = Preparer(PartitionContext(SimpleNamespace(now_ms=int), int, bool, schemas=checks), "a-b-0")

    def enter(self, records, codec=0):
        self.preparer.enter(memoryview(build_batch(records, codec)), self.config, lambda _, refusal: self.results.append(refusal))

    def answer(self):
        while self.questions:
            question, then = self.questions.pop(0)
            then(self.validator.judge(question))

    def error(self, value):
        self.enter([Record(0, 0, None, value)]), self.answer()
        return self.results[-1] and self.results[-1].error


@pytest.mark.parametrize("seed", range(examples(3)))
def test_random_batches_are_judged_in_order_as_by_a_plain_model(seed):
    draw, leader, expected = random.Random(seed), Leader({"confluent.key.schema.validation": "true"}), []
    leader.api.register("a-b-key", '"int"'), leader.api.register("a-b-value", '"long"')
    guid = b"\1" + UUID(leader.api("GET /subjects/a-b-value/versions/1")["guid"]).bytes

    def field(number):
        return draw.choices([number.to_bytes(5) + bytes(draw.choice([0, 70, 9000])), None, b"", (3 - number).to_bytes(5)], [20, 4, 1, 1])[0]

    def valid(one):
        value_fits = one.value is None or one.value[:5] == b"\0\0\0\0\2" or "__value_schema_id" in dict(one.headers)
        return value_fits and (one.key is None or one.key[:5] == b"\0\0\0\0\1")

    for _ in range(100):
        headers = [(), (), [("x", None)], [("x", b"y"), ("__value_schema_id", guid)]]
        records = [Record(0, draw.randrange(99_999), field(1), field(2), draw.choice(headers)) for _ in range(draw.choice([1, 3, 70]))]
        leader.enter(records, draw.choice([0, 0, 4]))
        expected.append([place for place, one in enumerate(records) if not valid(one)])
        leader.now_ms += draw.randrange(5_000)
        if draw.random() < 0.6:
            leader.answer()
    leader.answer()
    assert [[problem.place for problem in one.problems] if one else [] for one in leader.results] == expected


def test_an_outage_is_retriable_and_a_new_schema_counts_at_once():
    leader, value = Leader({}), b"\0\0\0\0\1\2"
    assert leader.error(value) == ErrorCode.INVALID_RECORD
    leader.api.register("a-b-value", '"long"')
    leader.api.topic.down = True
    assert leader.error(value) == ErrorCode.NOT_ENOUGH_REPLICAS
    leader.api.topic.down, leader.now_ms = False, 1_000
    assert leader.error(value) is None


def test_a_topic_that_warns_stores_and_counts():
    leader = Leader({"schema.validation.action": "warn"})
    assert leader.error(b"text") is None and leader.troubles.counts() == {"schema_violations": 1}


@pytest.mark.parametrize(
    ("value", "reason"),
    [(b"secret", "value: it has no schema id"), (b"\0\0\0\0\2", "no schema 2"), (b'\0\0\0\0\1"secret"', "does not fit schema 1")],
)
def test_a_warning_gives_the_reason_but_not_the_record(value, reason):
    leader = Leader({"schema.validation.action": "warn", "schema.validation.level": "content"})
    leader.api.register("a-b-value", {"type": "integer"}, schemaType="JSON")
    assert leader.error(value) is None
    ((shown,),) = leader.troubles.shown().values()
    assert reason in shown and "secret" not in shown


@pytest.mark.parametrize("level", ["id", "content"])
@pytest.mark.parametrize(
    ("kind", "schema", "position", "body"), [("AVRO", '"long"', b"", b"\2"), ("PROTOBUF", "message M { optional int32 n = 1; }", b"\0", b"\10\1")]
)
def test_a_schema_header_is_read_as_consumers_read_it(level, kind, schema, position, body):
    leader = Leader({"schema.validation.level": level})
    leader.api.register("a-b-value", schema, schemaType=kind)
    guid = b"\1" + UUID(leader.api("GET /subjects/a-b-value/versions/1")["guid"]).bytes + position
    prefix = b"\0\0\0\0\1" + position
    valid = [([], prefix + body), ([None], prefix + body), ([guid], body), ([prefix], body), ([guid, guid], body)]
    split = [([whole[:at]], whole[at:] + body) for whole in (guid, prefix) for at in range(len(whole))]
    repeated = [([b"other", guid], body), ([guid, None], prefix + body), ([None, guid], body)]
    invalid = [*split, *repeated, ([guid + body], b""), ([], guid + body)]
    for headers, value in valid + invalid:  # the leader remembers the valid ones
        leader.enter([Record(0, 0, None, value, [("__value_schema_id", one) for one in headers])]), leader.answer()
    assert [one and one.error for one in leader.results] == [None] * len(valid) + [ErrorCode.INVALID_RECORD] * len(invalid)


def test_subjects_by_the_name_of_the_record():
    leader = Leader({"confluent.value.subject.name.strategy": "io.confluent.kafka.serializers.subject.RecordNameStrategy"})
    leader.api.register("p.B", 'syntax = "proto3"; package p; message A {} message B {}', schemaType="PROTOBUF")
    leader.api.register("n.R", record() | {"namespace": "n"})
    assert [leader.error(b"\0\0\0\0" + one) for one in (b"\1\2\2", b"\1\0", b"\2")] == [None, ErrorCode.INVALID_RECORD, None]


@pytest.mark.parametrize("size", [1, 2, 7, 1000])
def test_a_stream_is_split_wherever_its_pieces_end(size):
    draw, splitter = random.Random(size), Splitter()
    objects = [{"a": {"b": "".join(draw.choices('{}"\\ä', k=6))}} for _ in range(50)]
    data = "\n".join(map(json.dumps, objects)).encode()
    assert [json.loads(one) for at in range(0, len(data), size) for one in splitter.feed(data[at : at + size])] == objects


def test_the_settings_wait_for_the_end_of_an_upgrade():
    with pytest.raises(KafkaError, match="finalize"):
        Draft(MetadataImage(), ControllerPolicy()).check_topic_features({"confluent.key.schema.validation": "true"})


@pytest.mark.parametrize(("strategy", "prefix"), [("RecordNameStrategy", ""), ("TopicRecordNameStrategy", "a-b-")])
@pytest.mark.parametrize(
    ("schema", "name"),
    [('"string"', "string"), ({"type": "bytes"}, "bytes"), ({"type": "array", "items": "int"}, "array"), (record("x.R"), "x.R"), (["null"], None)],
)
def test_an_avro_type_without_a_name_has_the_subject_of_its_kind(strategy, prefix, schema, name):
    leader = Leader({"confluent.value.subject.name.strategy": strategy})
    leader.api.register(f"{prefix}{name}", schema)
    assert leader.error(b"\0\0\0\0\1\0") == (None if name else ErrorCode.INVALID_RECORD)
