"""Races, compaction, and topics of other registries."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import md5
from uuid import UUID

import pytest

from gateway.registry import deletion, settings
from gateway.registry.errors import RegistryError
from gateway.registry.formats.avro import AvroSchema
from gateway.registry.formats.parsing import sketch
from gateway.registry.registration import Candidate
from gateway.registry.schema import Schema
from gateway.registry.store import Store
from tests.support.examples import examples
from tests.unit.gateway.registry.harness import Api, MemoryTopic, record, text


def test_the_loser_of_a_race_is_checked_against_the_winner():
    first = Api()
    second = Api(first.topic)
    first.topic.before_append.append(lambda: second.register("s", '"int"'))
    assert first.register("s", '"string"') == 409
    assert [one.key for one in first.topic.records] == [b'{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}']


@pytest.mark.parametrize("seed", range(examples(5)))
def test_racing_changes_give_one_state_with_and_without_compaction(seed, monkeypatch):
    monkeypatch.setattr("gateway.registry.store.BACKOFF_S", 0)
    chance, topic, texts = random.Random(seed), MemoryTopic(), {}
    stores = [Store(topic), Store(topic)]

    def change(store):
        subject, number, permanent = chance.choice("ab"), chance.randint(1, 4), chance.random() < 0.5
        schema = Schema(subject=subject, schema=text(record(a=("int", chance.randrange(20)))))
        plans = [
            lambda state: Candidate(state, store.parser, schema, False).register(lambda: state.last_id + 1),
            lambda state: deletion.delete_version(state, subject, number, permanent),
            lambda state: deletion.delete_subject(state, subject, permanent),
            lambda state: settings.set_config(state, subject, {"compatibility": settings.LEVELS[number]}),
        ]
        with suppress(RegistryError):
            if isinstance(result := store.write(chance.choice(plans)), Schema):
                assert texts.setdefault(result.id, result.schema) == result.schema

    for _ in range(200):
        chance.shuffle(stores)
        topic.before_append = [lambda: change(stores[1])]
        change(stores[0])
        with stores[0].reading() as whole, Store(topic.compacted()).reading() as compacted:
            assert (whole.subjects, whole.settings, whole.last_id) == (compacted.subjects, compacted.settings, compacted.last_id)
    assert len(texts) > 20


def test_a_deletion_is_noticed_although_compaction_has_removed_its_tombstone():
    first = Api()
    second = Api(first.topic)
    first.register("deleted", '"int"')
    assert second("GET /subjects") == ["deleted"]
    first("DELETE /subjects/deleted")
    first("DELETE /subjects/deleted?permanent=true")
    first.register("kept", '"long"')
    first.topic.records = first.topic.compacted().records
    assert second("GET /subjects") == ["kept"]


def foreign(subject, version, schema_id, schema, **more):
    key = {"subject": subject, "version": version, "magic": 1, "keytype": "SCHEMA"}
    value = {"subject": subject, "version": version, "id": schema_id, "schema": text(schema), "deleted": False, "references": None, **more}
    return json.dumps(key).encode(), json.dumps(value).encode()


def test_the_topic_of_another_registry_is_taken_over():
    api, wrong_default = Api(), record(a=("int", None))
    api.topic.add(
        (b'{"keytype":"NOOP","magic":0}', None),
        (b'{"keytype":"CONFIG","subject":null,"magic":0}', b'{"compatibilityLevel":"FULL"}'),
        (b'{"keytype":"CONTEXT","tenant":"default","context":".test","magic":0}', b"{}"),
        (None, b"\xff"),
        foreign("broken", 1, "x", '"int"'),
        foreign("s", 1, 7, wrong_default),
        foreign(":.test:s", 1, 7, '"long"'),
        foreign("old", 1, 9, '"int"'),
        (b'{"keytype":"DELETE_SUBJECT","subject":"old","magic":0}', b'{"subject":"old","version":1}'),
    )
    assert (api("GET /subjects"), api("GET /config")) == ([":.test:s", "s"], {"compatibilityLevel": "FULL"})
    assert (api("GET /schemas/ids/7/schema"), api("GET /schemas/ids/7/schema?subject=:.test:s")) == (wrong_default, "long")
    assert api("GET /schemas/ids/9")["guid"] == str(UUID(bytes=md5(b'"int"').digest()))
    assert api.register("s", json.dumps(wrong_default, indent=1)) == (7, 1)
    api("DELETE /subjects/old?permanent=true"), api("DELETE /config")
    later = Api(api.topic.compacted())
    assert (later("GET /schemas/ids/9"), later("GET /config")) == (40403, {"compatibilityLevel": "BACKWARD"})
    assert later.register("s", record(a="long")) == (10, 2)


def test_the_id_that_another_registry_has_deleted_is_kept_by_the_next_write():
    api = Api()
    key, value = foreign("s", 1, 9, '"int"')
    api.topic.add((key, value), (key, None))
    api("PUT /config", compatibility="FULL")
    assert Api(api.topic.compacted()).register("s", '"long"') == (10, 1)


def test_without_a_leader_only_known_ids_are_answered():
    api = Api()
    api.register("s", '"int"')
    api.topic.down = True
    assert [api("GET /schemas/ids/1/schema"), api("GET /schemas/ids/2"), api("GET /subjects")] == ["int", 50001, 50001]


@pytest.mark.parametrize("step", ["__init__", "check_new", "problems_reading"])
def test_other_requests_overtake_a_slow_schema_which_is_checked_once(step, monkeypatch):
    api, original, calls = Api(), getattr(AvroSchema, step), []
    api.register("slow", '"int"')

    def slow(parsed, *arguments):
        calls.append(parsed)
        if len(calls) == 1:
            assert pool.submit(api.register, "quick", '"string"').result(60) == (2, 1)
        return original(parsed, *arguments)

    monkeypatch.setattr(AvroSchema, step, slow)
    with ThreadPoolExecutor(1) as pool:
        assert api.register("slow", '"long"') == (3, 2)
    assert [one.text for one in calls].count('"long"') == 1


def test_the_schemas_of_other_tenants_need_not_be_parsed():
    spellings = [record("a.Value"), record("Value") | {"namespace": "a"}, record("b.Value")]
    first, same, other = (sketch(Schema(schema=text(one))) for one in spellings)
    assert first == same != other
    assert len({sketch(Schema(schema_type="JSON", schema=text({"title": name}))) for name in ("a.Value", "b.Value")}) == 2


def test_a_stored_hash_is_the_guid():
    api = Api()
    api.topic.add(foreign("s", 1, 9, '"int"', md5="A" * 21 + "Q=="))
    assert api(f"GET /schemas/guids/{UUID(int=1)}")["id"] == 9
