"""`chronik.read_topic` with `after` and `schema`, against a real node."""

import json
import pickle
import random
from dataclasses import replace
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import polars
import pyarrow as pa
import pyarrow.compute as pc
import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions

import chronik
from chronik._sql.position import Position
from chronik.testing import Cluster, Schema
from tests.support.conditions import WAIT_S


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def read(node, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return lambda *given, **more: chronik.read_topic(*given, bootstrap_servers=node.bootstrap_servers, registry=node.schema_registry_url, **more)


def numbers(start, stop):
    return [json.dumps({"n": n}) for n in range(start, stop)]


def end_of(reader):
    reader.read_all()
    return reader.position


@pytest.mark.parametrize("seed", range(2))
def test_reads_that_stop_anywhere_return_each_committed_record_once(node, read, seed):
    chance = random.Random(seed)
    topic = f"steps-{seed}"
    node.create_topic(topic, 2)
    admin = AdminClient(node.confluent_config())
    transactional = Producer({**node.confluent_config(), "transactional.id": topic})
    transactional.init_transactions(WAIT_S)
    partitions, written, seen, position = 2, [], [], None
    schema = pa.schema({"n": pa.int64()})
    for step in range(25):
        action = chance.choice(("write", "write", "abort", "grow", "read", "read", "look"))
        if action == "write":
            count = chance.choice((1, 700, 1500))
            for start in range(len(written), len(written) + count, 500):
                node.produce(topic, *numbers(start, min(start + 500, len(written) + count)), partition=chance.randrange(partitions))
            written += range(len(written), len(written) + count)
        elif action == "abort":
            transactional.begin_transaction()
            transactional.produce(topic, b'{"n": -1}', partition=0)
            transactional.flush()
            transactional.abort_transaction(WAIT_S)
        elif action == "grow":
            partitions += 1
            admin.create_partitions([NewPartitions(topic, partitions)])[topic].result()
        else:
            reader = read(topic, after=position, schema=schema, where=pc.field("n") != 3)
            taken = [n for _, batch in zip(range(step % 4), reader, strict=False) for n in batch["n"].to_pylist()]
            if action == "read":
                seen += taken
                position = reader.position
    transactional.close()
    wanted = [n for n in written if n != 3]

    def is_whole():
        return sorted(seen + read(topic, after=position, schema=schema, where=pc.field("n") != 3).read_all()["n"].to_pylist()) == wanted

    node.wait_for(is_whole)  # the marker of an abort is written after its response


def test_it_is_a_reader_for_arrow_polars_and_duckdb(node, read):
    node.produce("kinds", *numbers(0, 5))
    readers = [read("kinds", ["n"]) for _ in range(3)]
    assert isinstance(readers[0], pa.RecordBatchReader)
    assert pa.table(readers[0]).num_rows == len(polars.DataFrame(readers[1])) == len(duckdb.from_arrow(readers[2]).fetchall()) == 5
    assert {Position.parse(one.position).offsets for one in readers} == {(5,)}


def test_the_first_read_may_have_a_window(node, read):
    node.create_topic("window", 2)
    node.produce("window", *numbers(0, 3), partition=0, timestamp=1000)
    node.produce("window", *numbers(3, 6), partition=1)
    reader = read("window", since="1h")
    assert read("window", after=reader.position).read_all()["n"].to_pylist() == [3, 4, 5]
    with pytest.raises(chronik.SqlError, match="neither since nor last"):
        read("window", after=reader.position, since="1h")


def delete_below(node, topic, offset):
    """The client ends here. In a test, the exception that a failed reader keeps would hold it for ever."""
    admin = AdminClient(node.confluent_config())
    for deletion in admin.delete_records([TopicPartition(topic, 0, offset)]).values():
        deletion.result()


def test_deleted_records_are_a_gap_only_if_they_were_not_read(node, read):
    node.produce("deleted", *numbers(0, 5))
    position = end_of(read("deleted"))
    node.produce("deleted", *numbers(5, 10))
    delete_below(node, "deleted", 5)
    assert read("deleted", after=position).read_all().num_rows == 5
    reader = read("deleted", after=position)
    delete_below(node, "deleted", 8)
    with pytest.raises(chronik.GapError, match="offsets 5 to 7 of partition 0") as caught:
        read("deleted", after=position)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    for _ in range(2):
        with pytest.raises(chronik.SqlError, match="deleted"):
            reader.read_all()
    assert reader.position == position


def test_a_position_of_another_log_is_refused(node, read):
    node.produce("again", *numbers(0, 5))
    node.produce("other", *numbers(0, 5))
    position = end_of(read("again"))
    parsed = Position.parse(position)
    refused = {
        "is one of topic other": end_of(read("other")),
        "no position": position[:-1],
        "another cluster": str(replace(parsed, cluster=parsed.cluster ^ 1)),
        "lost records.*offsets 5 to 8": str(replace(parsed, offsets=(9,))),
    }
    for text, given in refused.items():
        with pytest.raises(chronik.SqlError, match=text):
            read("again", after=given)
    node.delete_topic("again")
    node.produce("again", *numbers(0, 50))
    with pytest.raises(chronik.GapError, match=r"created again or restored.*partition 0 before offset 5"):
        read("again", after=position)


@pytest.mark.filterwarnings("ignore::chronik.SqlWarning")
def test_a_schema_fixes_names_types_and_order(node, read):
    good = '{"n": 1, "total": 10.5, "at": "2026-03-01T10:00:00+01:00", "day": "2026-03-01", "to": {"tags": ["a"]}}'
    node.produce("fixed", good, '{"n": 1.5, "at": "2026-03-01T10:00:00"}', '{"n": 3, "new": true}', key="k", timestamp=1000)
    fields = {"total": pa.decimal128(9, 2), "_timestamp": pa.timestamp("us", "UTC"), "n": pa.int32(), "at": pa.timestamp("us", "UTC")}
    fields |= {"day": pa.date32(), "to": pa.struct({"tags": pa.large_list(pa.large_string())}), "_key": pa.binary(), "_error": pa.large_string()}
    found = read("fixed", schema=pa.schema(fields)).read_all()
    assert found.schema == pa.schema(fields)
    first, second, third = found.to_pylist()
    times = datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC), 1, datetime(2026, 3, 1, 9, tzinfo=UTC), date(2026, 3, 1)
    assert tuple(first.values()) == (Decimal("10.50"), *times, {"tags": ["a"]}, b"k", None)
    assert (second["n"], second["at"], "1.5 does not fit" in second["_error"]) == (None, None, True)
    assert (third["n"], third["_error"]) == (3, "value.new: there is no column for this field")


def test_the_schema_of_an_earlier_reader_gives_the_same_rows(node, read):
    fields = [{"name": "id", "type": "int"}, {"name": "pay", "type": ["string", "long"]}, {"name": "m", "type": {"type": "map", "values": "int"}}]
    node.produce("earlier-avro", {"id": 1, "pay": 7, "m": {"a": 1}}, schema=Schema.avro({"type": "record", "name": "Order", "fields": fields}))
    node.produce("earlier-json", '{"id": 1, "ID": 2, "_key": 3, "any": [1, "a"], "in": {"a": 1, "A": 2}}')
    node.produce("earlier-text", "plain", None)
    for topic in ("earlier-avro", "earlier-json", "earlier-text"):
        first = read(topic).read_all()
        assert read(topic, schema=first.schema).read_all().to_pylist() == first.to_pylist()
