"""Rows become records: JSON, batches, schemas and files, without a cluster."""

import gzip
import json
import random
import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from io import BytesIO
from uuid import UUID
from zoneinfo import ZoneInfo

import duckdb
import fastavro
import msgspec
import numpy
import pandas
import polars
import pyarrow as pa
import pytest

from chronik._kafka.client.producing.partitioner import partition_of
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._sql.errors import SqlError
from chronik._sql.loading import csv_rows
from chronik._sql.loading.encoding import Encoder
from chronik._sql.loading.files import Files, Selection
from chronik._sql.loading.frames import table_of
from chronik._sql.loading.inputs import input_of, of_relation
from chronik._sql.loading.json_text import json_texts
from chronik._sql.loading.packing import BYTES, PARTS, encode_headers, pack, partitions_of
from chronik._sql.loading.subjects import find_subject
from tests.support.memory_source import MemorySource

pytestmark = pytest.mark.medium

exact = msgspec.json.Decoder(float_hook=Decimal).decode


def values_of(table, subject=None):
    rows = table.combine_chunks().to_batches()[0]
    return Encoder(rows.schema, (), None, subject).encode(rows, 0)["value"].to_pylist()


# -- batches ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(20))
def test_partitions_and_batches_are_those_of_the_plain_functions(seed):
    chance = random.Random(seed)

    def field(longest):
        return None if chance.random() < 0.1 else chance.randbytes(chance.randrange(longest))

    longest = chance.choice((1, 6, 40, 400))
    records = [
        Record(0, chance.choice((5, 1 << 41, chance.randrange(1000))), field(longest), field(9000), [("é", field(9))] * chance.randrange(3))
        for _ in range(chance.randrange(2, 200))
    ]
    rows = [
        {"key": key, "value": value, "headers": encode_headers(headers) if headers else None, "timestamp": ms}
        for _, ms, key, value, headers in records
    ]
    parts = pa.RecordBatch.from_pylist(rows, PARTS)[1:]
    records = records[1:]
    assert partitions_of(parts["key"], 7, 3).to_pylist() == [3 if one.key is None else partition_of(one.key, 7) for one in records]
    for packed in pack(parts, [len(parts) // 2, len(parts)], 20_000, 0):
        assert packed.batch((1, 2, 3)) == build_batch(records[: packed.length], producer=(1, 2, 3))
        assert len(packed.value) < 20_100
        records = records[packed.length :]
    assert not records
    assert partitions_of(pa.array([b""], BYTES), 7, 3).to_pylist() == [partition_of(b"", 7)]


# -- JSON ---------------------------------------------------------------------------------------------------------


def random_column(chance, depth=0):
    """A type, and a function that makes its values."""
    kind = chance.choice(("int", "float", "text", "bool", "decimal", *(("list", "struct", "map") if depth < 3 else ())))
    inner, item = random_column(chance, depth + 1) if kind in ("list", "struct", "map") else (None, None)

    def text():
        return "".join(chance.choices('ab"\\\n\0\x1f\x7fé😀', k=chance.randrange(4)))

    found, make = {
        "int": lambda: (pa.int64(), lambda: chance.randrange(-(1 << 63), 1 << 63)),
        "float": lambda: (pa.float64(), lambda: chance.choice((0.0, 3.0, chance.random() * 10.0 ** chance.randrange(-300, 300)))),
        "text": lambda: (chance.choice((pa.string(), pa.large_string(), pa.string_view())), text),
        "bool": lambda: (pa.bool_(), lambda: chance.random() < 0.5),
        "decimal": lambda: (pa.decimal128(38, 12), lambda: Decimal(f"{chance.randrange(10 ** chance.randrange(38))}e-12")),
        "list": lambda: (chance.choice((pa.list_, pa.large_list))(inner), lambda: [item() for _ in range(chance.randrange(3))]),
        "struct": lambda: (pa.struct({'a"': inner, "b": inner}), lambda: {'a"': item(), "b": item()}),
        "map": lambda: (pa.map_(pa.string(), inner), lambda: {text(): item() for _ in range(chance.randrange(3))}),
    }[kind]()
    return found, lambda: None if chance.random() < 0.2 else make()


def test_json_has_the_values_of_any_nesting():
    for seed in range(400):
        chance = random.Random(seed)
        kind, make = random_column(chance)
        values = [make() for _ in range(6)]
        wanted = exact(msgspec.json.Encoder(decimal_format="number").encode(values[2:]))
        assert list(map(exact, json_texts(pa.array(values, kind)[2:]).to_pylist())) == wanted, seed


@pytest.mark.parametrize(
    ("array", "text"),
    [
        (pa.array([1_000_000_001], pa.timestamp("ns", "Europe/Berlin")), '"1970-01-01T00:00:01.000000001Z"'),
        (pa.array([datetime(2026, 3, 1, 9, 30)], pa.timestamp("s")), '"2026-03-01T09:30:00"'),
        (pa.array([date(2026, 3, 1)]), '"2026-03-01"'),
        (pa.array([time(9, 30)]), '"09:30:00.000000"'),
        (pa.array([-timedelta(seconds=1.5)]), '"-PT1.500000S"'),
        (pa.array([b"\xff"]), '"/w=="'),
        (pa.array([0.1], pa.float32()), "0.1"),
        (pa.array([2.0]), "2.0"),
        (pa.array([(1 << 64) - 1], pa.uint64()), "18446744073709551615"),
        (pa.array(["a"]).dictionary_encode(), '"a"'),
        (pa.array([UUID(int=1).bytes], pa.uuid()), f'"{UUID(int=1)}"'),
        (pa.array([[1, 2]], pa.list_(pa.int8(), 2)), "[1,2]"),
        (pa.array([{1: True}], pa.map_(pa.int8(), pa.bool_())), '{"1":true}'),
    ],
)
def test_json_of_a_type(array, text):
    assert json_texts(array).to_pylist() == [text]


def test_json_of_duckdb_stays_json_with_all_digits():
    query = """select '{"a": 1.00000000000000000001}'::json j, [{x: '[1]'::json}] l, '[1]' t, sum(1) s"""
    assert values_of(of_relation(duckdb.sql(query)).read_all()) == [b'{"j":{"a": 1.00000000000000000001},"l":[{"x":[1]}],"t":"[1]","s":1}']


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("select {x: unnest([1, 2, 'nan'::double, 4])} s", "row 3, column s.x: JSON has no NaN"),
        ("select 'infinity'::date d", "row 1, column d: a date is infinite"),
        *((f"select ['{sign}infinity'::timestamp_ns] t", "row 1, column t.*: a date is infinite") for sign in ("", "-")),
        ("select '[NaN]'::json j", "is not JSON"),
        ("select 1 a, 2 a", "two columns have the name a"),
        ("select 1 _value, 2 a", "_value is the whole value"),
        ("select 1 a, unnest([null, 'value.a: no']) _error", "row 2: it lacks what did not fit"),
        ("select 1 a, timestamp '2026-01-01' _timestamp", "needs a time with a zone"),
        ("select 1 a, timestamptz '2026-01-01 00:00:00.0001Z' _timestamp", "column _timestamp"),
        *((f"select [{{a: {value}}}] c", "column c has the type") for value in ("1::variant", "'10:00:00+02'::timetz", "1::uhugeint", "'1'::bit")),
        ("select 1 _offset", "no column is left"),
    ],
)
def test_what_would_not_read_back_is_refused(query, text):
    with pytest.raises(SqlError, match=text):
        values_of(of_relation(duckdb.sql(query)).read_all())


# -- schemas ------------------------------------------------------------------------------------------------------


def subject_of(source, kind, schema):
    schema_id = source.register("t-value", kind, schema)

    class Registry:
        def get(self, *_, **__):
            return {"id": schema_id, "version": 1, "schemaType": kind, "schema": source.schema(schema_id).text}

    return find_subject(Registry(), "t-value")


def record(**fields):
    return {"type": "record", "name": "R", "namespace": "n", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


AVRO = record(
    id="long",
    price=logical("bytes", "decimal", precision=9, scale=2),
    at=logical("long", "timestamp-micros"),
    day=logical("int", "date"),
    clock=logical("int", "time-millis"),
    state={"type": "enum", "name": "State", "symbols": ["new", "paid"]},
    again=["null", "State"],
    either=["null", "string", "long"],
    parts={"type": "array", "items": {"type": "map", "values": "float"}},
    raw={"type": "fixed", "name": "Two", "size": 2},
)
AVRO_ROW = {"id": -(1 << 63), "price": Decimal("-1.28"), "at": datetime(1969, 3, 1, 9, 30, 0, 123456, UTC), "day": date(2026, 3, 1)}
AVRO_ROW |= {"clock": time(9, 30, 0, 5000), "state": "paid", "again": "new", "either": 7, "parts": [{"a": 0.5}], "raw": b"\0\xff"}
PROTOBUF = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto"; import "google/protobuf/wrappers.proto";
message M { uint64 id = 1; google.protobuf.Timestamp at = 2; repeated N parts = 3; map<int32, bytes> m = 4; optional float f = 5; State state = 6;
  google.protobuf.Duration d = 7; google.protobuf.Struct any = 8; google.protobuf.Int64Value w = 9;
  message N { string text = 1; } enum State { NEW = 0; PAID = 1; } }"""
PROTOBUF_ROW = {"id": str((1 << 64) - 1), "at": "2026-03-01T09:30:00.123456Z", "parts": [{"text": "é"}], "m": {"1": "/w=="}, "f": 0.1}
PROTOBUF_ROW |= {"state": "PAID", "d": "1.500s", "any": {"a": [1.5, "x"]}, "w": "5"}


def test_avro_is_what_fastavro_reads():
    (data,) = values_of(pa.Table.from_pylist([AVRO_ROW]), subject_of(MemorySource(), "AVRO", AVRO))
    assert data[:5] == b"\0\0\0\0\1"
    assert fastavro.schemaless_reader(BytesIO(data[5:]), AVRO) == AVRO_ROW


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
def test_the_rows_of_a_query_are_written_as_they_were_read(kind):
    source = MemorySource()
    subject = subject_of(source, kind, AVRO if kind == "AVRO" else PROTOBUF)
    first = values_of(pa.Table.from_pylist([AVRO_ROW]), subject)[0] if kind == "AVRO" else source.codec.encode(PROTOBUF_ROW, 1)
    source.produce("t", first, None)
    engine = source.engine()
    with engine.running():
        rows = of_relation(engine.sql("from t")).read_all()
    again, tombstone = values_of(rows, subject)
    assert (source.codec.decode(again).value, tombstone) == (source.codec.decode(first).value, None)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        ("int", 1 << 31, "32 bits"),
        ("long", 1.5, "a whole number"),
        ("long", "007", "a number"),
        ("long", None, "null is not"),
        ("double", (1 << 53) + 1, "too many digits"),
        ("float", 0.123456789012, "too many digits"),
        ("string", Decimal("1.50"), "text=COLUMN"),
        (logical("bytes", "decimal", precision=4, scale=2), Decimal("1.005"), "2 digits after the point"),
        (logical("bytes", "decimal", precision=4, scale=2), 100, "4 digits"),
        (logical("int", "date"), "01/02/2026", "strptime"),
        (logical("long", "timestamp-millis"), datetime(2026, 3, 1), "with its zone"),
        (logical("long", "timestamp-millis"), "2026-03-01T00:00:00.0001Z", "at most 3 digits"),
        (["null", "long", "boolean"], "a", "one of the types long, boolean"),
    ],
)
def test_avro_rounds_nothing(kind, value, text):
    with pytest.raises(SqlError, match=f"row 1, column a: .*{text}.*version 1 of subject t-value"):
        values_of(pa.table({"a": [value]}), subject_of(MemorySource(), "AVRO", record(a=kind)))


def test_a_field_without_a_column_needs_a_default_and_a_column_needs_a_field():
    schema = record(a="long", b="string")
    with pytest.raises(SqlError, match="column b: the schema requires this column"):
        values_of(pa.table({"a": [1]}), subject_of(MemorySource(), "AVRO", schema))
    schema["fields"][1]["default"] = "x"
    subject = subject_of(MemorySource(), "AVRO", schema)
    assert values_of(pa.table({"a": [1.0]}), subject)[0][5:] == b"\x02\x02x"
    for one in (subject, subject_of(MemorySource(), "PROTOBUF", 'syntax = "proto3"; message M { int32 a = 1; }')):
        with pytest.raises(SqlError, match=r"column c: .* has no such field"):
            values_of(pa.table({"a": [1], "c": [1]}), one)


def test_json_schema_is_checked_and_an_optional_null_is_left_out():
    schema = {"type": "object", "properties": {"a": {"type": "integer", "minimum": 0}, "b": {"type": "string"}}, "required": ["a"]}
    subject = subject_of(MemorySource(), "JSON", schema)
    assert [one[5:] for one in values_of(pa.table({"a": [1.0, 2.0], "b": ["x", None]}), subject)] == [b'{"a":1,"b":"x"}', b'{"a":2}']
    with pytest.raises(SqlError, match="row 2, column a: -1 is less than the minimum"):
        values_of(pa.table({"a": [1, -1]}), subject)


# -- files --------------------------------------------------------------------------------------------------------


def table_in(files, pattern):
    contents = files.read(Selection([str(pattern)]))
    return files.store(contents.schema, contents.batches)


@pytest.fixture
def loaded(tmp_path):
    def load(content, name="a.csv", **options):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        load.notes = []
        with Files(options, load.notes.append) as files:
            return list(map(exact, values_of(table_in(files, tmp_path / name))))

    return load


CLEAN = [{"zip": "01067", "name": "Öz", "total": Decimal("1234.5")}, {"zip": "80331", "name": None, "total": -2}]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        ("zip,name,total\n01067,Öz,1234.5\n80331,,-2", {}),
        ("\ufeffzip;name;total\r\n01067;Öz;1234,5\r\n;;\r\n80331;;-2\r\n\r\n", {}),
        ("sep=;\nzip;name;total;\n01067;Öz;1.234,50;\n80331;;-2;\n", {}),
        ("zip\tname\ttotal\r01067\tÖz\t1 234,5\r80331\t\t-2\r".encode("utf-16"), {}),
        ('zip, name, total\n01067, "Öz", "1,234.50"\n80331, , -2\n', {}),
        ("zip,name,total\n01067,Öz,1234.5\n80331,N/A,-2".encode("cp1252"), {"encoding": "cp1252", "null": "N/A"}),
        ("Orders,,\n\nzip,name,total\n01067,Öz,1234.5\n80331,,-2\nTotal,,1232.5", {"skip": 2, "footer": 1}),
        ("01067|Öz|1234.5\n80331||-2", {"names": "zip,name,total"}),
    ],
)
def test_csv_as_spreadsheets_save_it(loaded, content, options):
    assert loaded(content, **options) == CLEAN


@pytest.mark.parametrize(
    ("cells", "wanted"),
    [
        (["1"] * 5000 + ["007"], ["1"] * 5000 + ["007"]),
        (["12345678901234567890", "1"], None),
        (["+4930123", "4930"], None),
        (["01/02/2026", "03/04/2026"], None),
        (["2026-03-01 09:30", "2026-03-01T09:30:00+01:00"], None),
        (["123456789012345678"], [123456789012345678]),
        (["0.1234567890123456789", "1"], [Decimal("0.1234567890123456789"), 1]),
        (["1.234", "2"], [Decimal("1.234"), 2]),
        (["1e-05", "0.30000000000000004"], [Decimal("0.00001"), Decimal("0.30000000000000004")]),
        (["TRUE", "false"], [True, False]),
        (["yes", "no", " a "], None),
    ],
)
def test_a_csv_column_keeps_its_values(loaded, cells, wanted):
    assert [row["a"] for row in loaded("k,a\n" + "".join(f"x,{cell}\n" for cell in cells))] == (wanted or cells)


def test_one_column_with_decimal_commas_is_not_two(loaded):
    assert loaded("a\n1,5\n2\n") == [{"a": Decimal("1.5")}, {"a": 2}]
    assert loaded.notes == ["column a has numbers such as 1,5, which is read as 1.5"]


def test_a_number_that_may_be_a_date_stays_and_is_reported(loaded):
    assert loaded("day,total\n46082,46082\n") == [{"day": 46082, "total": 46082}]
    assert [note.partition(" has")[0] for note in loaded.notes] == ["column day"]


@pytest.mark.parametrize(("decimal", "wanted"), [("comma", 1234), ("point", Decimal("1.234"))])
def test_an_option_settles_a_separator(loaded, decimal, wanted):
    assert loaded("k;a\nx;1.234\n", decimal=decimal)[0]["a"] == wanted


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("k;a\nx;1\ny;1.234\n", "line 3, column a: '1.234' can be read in more than one way"),
        ('k,a\nx,"1,234"\n', "decimal=point or decimal=comma"),
        ("k;a\nx;1.5\ny;2.5\nz;2,5\n", "line 4, column a: '2,5' is no number with a decimal point"),
        ("k,a\nx,1e-50\ny,0.12345678901234567891\n", "neither a double nor 38 digits"),
        ("k,a\n" + "x,1\n" * 200 + 'x,"1"2\n', "line 202: a quote is not closed, or text follows it"),
        ("k,a\nx,1.23457E+17\n", "a spreadsheet has rounded"),
        ("k,a\nx,1\ny,#DIV/0!\nz,2\n", "missing=#DIV/0!"),
        ("k,a\nx,1\ny,(5)\nz,2\n", "line 3, column a: '(5)' is no plain number"),
        ("Orders\n\nk,a\nx,1\n", "skip=2"),
        ("Orders,\nk,a\nx,1\n", "skip=1"),
        ("x,1\ny,2\n", "no header"),
        ("k,a\nx,1\nTotal,1\n", "line 3: this seems to be a row of totals"),
        ("k,a\nx,1\nk,a\ny,2\n", "line 3: the header is repeated"),
        ("k,a\nx,1\ny", "line 3: this row has 1 values"),
        ('k,a\nx,"open\ny,2\n', "a quote is not closed"),
        ("k,k\nx,y\n", "two columns have the name k"),
        ("k,a\nx,1\nÖ,2\n".encode("cp1252"), "line 3: it is not UTF-8 text"),
        (b"PK\x03\x04", "workbook"),
        ("", "no header and no rows"),
    ],
)
def test_an_unclear_csv_names_its_cause(loaded, content, text):
    with pytest.raises(SqlError, match=re.escape(text)):
        loaded(content)


def test_any_texts_survive_a_csv_file(loaded, monkeypatch):
    for seed in range(60):
        chance = random.Random(seed)
        monkeypatch.setattr(csv_rows, "BLOCK_CHARS", chance.choice((1, 50, 1000)))
        delimiter = chance.choice(",;\t|")
        rows = [{name: "x" + "".join(chance.choices('a1 ,;\t|"\n\ré', k=chance.randrange(6))) for name in "abc"} for _ in range(5)]
        lines = [delimiter.join("abc"), *(delimiter.join('"' + cell.replace('"', '""') + '"' for cell in row.values()) for row in rows)]
        assert loaded(chance.choice(("\n", "\r\n")).join(lines)) == rows, seed


ITEMS = ['{"id": 123456789012345678901234567890, "a": 0.1000000000000000000001, "day": "2026-03-01", "x": "1", "in": {"a": 1, "A": 2}}']
ITEMS += ['{"id": 1, "a": 2, "day": "01-02-03", "x": 1, "in": null}']


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.jsonl", "\ufeff" + "\r\n\r\n".join(ITEMS)),
        ("a.json", f"[{','.join(ITEMS)}]"),
        ("a.JSON", ("[\n" + ",\n".join(ITEMS) + "\n]").encode("utf-16")),
        ("a.ndjson.gz", gzip.compress("\n".join(ITEMS).encode(), mtime=0)),
    ],
    ids=["lines", "array", "utf-16", "gzip"],
)
def test_a_json_file_keeps_its_values(loaded, name, content):
    assert loaded(content, name) == list(map(exact, ITEMS))


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ('{"a": 1}\n{"a": NaN}\n', "line 2: JSON has no NaN"),
        ('{"a": 1}\n\n{"a": 1, "a": 2}\n', "line 3: an object has the name a twice"),
        ('{"a": 1}\n{"a": \n', "line 2: it is not JSON"),
        ('[\n{"a": 1},\n]', "it is not JSON"),
        ("\n", "is empty"),
    ],
)
def test_a_wrong_json_file_names_its_line(loaded, content, text):
    with pytest.raises(SqlError, match=text):
        loaded(content, "a.json")


def test_names_that_sql_cannot_tell_apart_stay(loaded):
    assert loaded(json.dumps({"id": 1, "ID": 2}), "a.json") == [{"id": 1, "ID": 2}]


NOON = datetime(2026, 1, 1, 12)
NESTINGS = [lambda one: one, lambda one: [one, None], lambda one: {"x": [{"y": one}]}, lambda one: numpy.array([one], object)]


@pytest.mark.parametrize(
    "values",
    [
        [NOON.date(), NOON],
        [NOON, NOON.replace(tzinfo=UTC)],
        [NOON.replace(tzinfo=UTC), NOON],
        [NOON, 5],
        [pandas.Timestamp("2026-01-01 00:00:00.000000001")],
        [pandas.Timedelta(1)],
        [time(12, tzinfo=UTC)],
        ["text", b"bytes"],
        [1.5, True],
    ],
)
def test_python_objects_in_a_frame_are_not_changed_to_fit(values):
    for nested in NESTINGS:
        with pytest.raises(SqlError, match=r"column a has .*astype"):
            table_of(pandas.DataFrame({"a": pandas.Series([None, *map(nested, values)], dtype=object)}))


@pytest.mark.parametrize(
    "values",
    [
        [NOON.date(), pandas.NaT],
        [NOON, pandas.Timestamp(NOON), numpy.nan],
        [NOON.replace(tzinfo=UTC), datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))],
        [Decimal("1.5"), 2],
        [1.5, 2, pandas.NA],
        [True, numpy.nan],
        ["text", pandas.NaT],
        [time(12)],
        [timedelta(1)],
        [numpy.ones(2), numpy.nan],
    ],
)
def test_python_objects_that_keep_their_values_are_taken(values):
    for nested in NESTINGS[:3]:
        column = pandas.Series([None, *map(nested, values)], dtype=object)
        assert table_of(pandas.DataFrame({"a": column}))["a"].chunk(0) == pa.array(column, from_pandas=True)


def test_only_an_index_that_says_nothing_is_left_out():
    frame = pandas.DataFrame({"k": ["b", "a"], "n": [2, 1]})
    assert table_of(frame.sort_values("n")).column_names == ["k", "n"]
    assert table_of(frame.set_index("k", drop=False)).column_names == ["k", "n"]
    assert table_of(frame.set_axis(pandas.date_range(NOON, periods=2)))["index"].to_pylist() == [NOON, NOON + timedelta(1)]
    assert table_of(pandas.concat({"x": frame})).to_pylist()[0] == {"level_0": "x", "k": "b", "n": 2}
    with pytest.raises(SqlError, match="two columns have the name k"):
        values_of(table_of(frame.groupby("k").agg({"k": "count"})))


@pytest.mark.filterwarnings("ignore::polars.exceptions.PolarsInefficientMapWarning")
def test_python_objects_of_polars_are_refused():
    frame = polars.DataFrame({"a": polars.Series([UUID(int=1)], dtype=polars.Object)})
    for data in (frame, frame.lazy()):
        with pytest.raises(SqlError, match="column a has Python objects"):
            input_of(data, None, (), False)
    converted = frame.select(polars.col("a").map_elements(str, polars.String))
    assert input_of(converted, None, (), False).batches.read_all().to_pylist() == [{"a": str(UUID(int=1))}]


def test_columns_in_the_names_of_folders_are_kept_or_reported(tmp_path):
    rows = [{"n": 1, "zip": "01067"}, {"n": 2, "zip": "a/b c"}, {"n": 3, "zip": None}]
    pandas.DataFrame(rows).to_parquet(tmp_path / "pandas", partition_cols=["zip"])
    polars.DataFrame(rows).write_parquet(tmp_path / "polars", partition_by="n")
    (tmp_path / "zip=1").mkdir()
    (tmp_path / "zip=1" / "a.csv").write_text("n\n1\n")
    notes = []
    with Files({}, notes.append) as files:
        for maker in ("pandas", "polars"):
            assert table_in(files, f"{tmp_path}/{maker}/**/*.parquet").sort_by("n").to_pylist() == rows
        assert table_in(files, f"{tmp_path}/*/*.csv").to_pylist() == [{"n": 1, "zip": "1"}]
        assert table_in(files, f"{tmp_path}/zip=1/*.csv").to_pylist() == [{"n": 1}]
    assert len(notes) == 1
    assert "the rows get no column zip" in notes[0]


def test_what_pandas_would_hide_is_refused(tmp_path):
    frame = pandas.DataFrame({"n": [5, None]}, index=pandas.RangeIndex(10, 12, name="id"))
    frame.to_parquet(tmp_path / "a.parquet")
    with Files({}, print) as files, pytest.raises(SqlError, match="has id only as an index of pandas"):
        table_in(files, f"{tmp_path}/a.parquet")
    with pytest.raises(SqlError, match="the key n has floats"):
        Encoder(table_of(frame).schema, ["n"], None, None)
    for series in (frame["n"], polars.Series([1])):
        with pytest.raises(TypeError, match="to_frame"):
            input_of(series, None, (), False)


@pytest.mark.parametrize("value", ["t", "[t]", "{'a': t}", "map {t: 1}", "t::time_ns"])
def test_the_end_of_a_day_is_an_error_and_no_remark_of_arrow(load, value):
    times = "(values (time '23:59:59.999999'), (time '24:00:00')) as times(t)"
    with pytest.raises(SqlError, match=r"row 2, column v.*: a time of day is 24:00:00 or later.*cast the column to text"):
        load.query(f"select {value} as v from {times}")
    assert load.query(f"select t::text as v from {times}") == [{"v": "23:59:59.999999"}, {"v": "24:00:00"}]


@pytest.mark.parametrize("name", ["v", "_key", "_value"])
@pytest.mark.parametrize("array", [pa.array([-1], pa.time32("s")), pa.array([1], pa.decimal128(38, 0)).view(pa.decimal128(38, 50))])
def test_a_value_that_arrow_cannot_print_is_an_error(load, name, array):
    with pytest.raises(SqlError, match=f"row 1, column {name}: "):
        load(pa.table({name: array, "_tombstone": [False]}))
