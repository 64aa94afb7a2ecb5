"""The committed modules are up to date, and the generator refuses unsupported definitions."""

from __future__ import annotations

import json

import pytest

from chronik._kafka.protocol.api_keys import APIS, ApiKey
from tests.unit.protocol.oracles import catalogue
from tools.codec import kafka_json
from tools.codec.__main__ import FOLDER, main
from tools.codec.catalogue import served_keys
from tools.codec.module import write_module
from tools.codec.schema import NEVER, NO_LAST, SchemaError, Versions, layout_of, min_size, snake


@pytest.mark.slow
def test_committed_modules_are_up_to_date():
    assert main(["--check"]) == 0


@pytest.mark.slow
def test_check_detects_changed_missing_and_stale_files(tmp_path):
    assert main(["--output", str(tmp_path)]) == 0
    assert main(["--check", "--output", str(tmp_path)]) == 0
    (tmp_path / "_generated/metadata.py").write_text("changed")
    assert main(["--check", "--output", str(tmp_path)]) == 1
    (tmp_path / "_generated/metadata.py").unlink()
    assert main(["--check", "--output", str(tmp_path)]) == 1
    (tmp_path / "_generated/stale.py").write_text("")
    assert main(["--output", str(tmp_path)]) == 0
    assert sorted(path.name for path in (tmp_path / "_generated").iterdir()) == sorted(path.name for path in (FOLDER / "_generated").glob("*.py"))


@pytest.mark.slow
def test_the_names_of_the_handlers_decide_what_is_generated(tmp_path):
    for name in ("__init__", "update_features", "fetch"):
        (tmp_path / f"{name}.py").write_text("import a_codec_that_is_not_generated_yet")
    assert served_keys(catalogue(), tmp_path) == [1, 57]
    (tmp_path / "shared.py").touch()
    with pytest.raises(SchemaError, match=r"shared\.py is not named after a Kafka API"):
        served_keys(catalogue(), tmp_path)


def test_a_version_outside_the_schema_is_refused():
    with pytest.raises(SchemaError, match="Metadata"):
        write_module(catalogue()[3], Versions(0, 99))


def definition(**field):
    return json.dumps(
        {
            "apiKey": 999,
            "type": "request",
            "name": "OddRequest",
            "validVersions": "0",
            "flexibleVersions": "none",
            "fields": [{"name": "Odd", "versions": "0+", **field}],
        }
    )


def test_unknown_types_and_defaults_are_refused():
    with pytest.raises(SchemaError, match=r"OddRequest\.Odd.*int128"):
        kafka_json.parse(definition(type="int128"))
    with pytest.raises(SchemaError, match=r"OddRequest\.Odd"):
        kafka_json.parse(definition(type="[]int32", default="7"))
    schema = kafka_json.parse(definition(type="[]bytes"))
    with pytest.raises((SchemaError, KeyError)):
        write_module([schema], Versions(0, 0))


def test_minimum_size_of_an_empty_struct_is_1():
    schema = kafka_json.parse(definition(type="[]Nothing", fields=[{"name": "Later", "type": "int32", "versions": "5+"}]))
    nested = layout_of(schema.root, 0, False).fields[0].struct
    assert nested is not None and not nested.fields and min_size(nested) == 1


@pytest.mark.parametrize(
    ("text", "versions"), [("3", Versions(3, 3)), ("0-5", Versions(0, 5)), ("2+", Versions(2, NO_LAST)), ("none", NEVER), (None, NEVER), ("", NEVER)]
)
def test_version_ranges(text, versions):
    assert Versions.parse(text) == versions
    assert 1 not in NEVER


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("AllowAutoTopicCreation", "allow_auto_topic_creation"),
        ("timeoutMs", "timeout_ms"),
        ("TTLMs", "ttl_ms"),
        ("V3AndBelowTopics", "v3_and_below_topics"),
    ],
)
def test_field_names(name, expected):
    assert snake(name) == expected


def test_sources_agree_where_both_have_a_message():
    """Checks the conversion of kio's classes, which replace missing definitions of kafka-python."""
    from tools.codec import kio_source

    for package in ("metadata", "create_topics", "describe_topic_partitions", "find_coordinator", "offset_fetch"):
        for merged in kio_source.of_package(package):
            written = next(schema for schema in catalogue()[merged.api_key] if schema.name == merged.name)
            for version in range(written.versions.first, written.versions.last + 1):
                assert shape(layout_of(merged.root, version, version in merged.flexible)) == shape(
                    layout_of(written.root, version, version in written.flexible)
                )


def shape(layout):
    return [
        (item.field.name, item.field.type, item.field.array, item.nullable, item.tag, item.flexible, item.struct and shape(item.struct))
        for item in layout.fields
    ]


def test_api_keys():
    assert ApiKey.PRODUCE == 0 and ApiKey.API_VERSIONS == 18 and ApiKey.OFFSET_FOR_LEADER_EPOCH == 23
    assert APIS[ApiKey.METADATA] == ("Metadata", 0, 13, 9)
    assert APIS[ApiKey.SASL_HANDSHAKE].first_flexible_version == APIS[ApiKey.OFFSET_DELETE].first_flexible_version == 32767
    assert APIS[1].name == "Fetch"
