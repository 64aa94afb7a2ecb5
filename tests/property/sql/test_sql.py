"""The scanner against the registry's codec and the plain record reader, and queries with push-down against the same without."""

import json
import random
from base64 import b64encode
from contextlib import suppress
from decimal import Decimal

import pyarrow as pa
import pytest

from chronik._formats import exact_json
from chronik._kafka.records.batch import LOG_APPEND_TIME_BIT
from chronik._kafka.records.builder import build_batch, seal
from chronik._kafka.records.reader import Record, RecordError, read_batch
from chronik._sql import columns, flat_avro
from chronik._sql.link import Link
from chronik._sql.records import BatchError, Chunk, read_headers
from chronik._sql.report import Report
from chronik._sql.table import Table
from chronik._sql.window import Window
from gateway.registry.errors import DataError
from tests.support.examples import examples
from tests.support.memory_source import MemorySource

pytestmark = pytest.mark.medium

TEXTS = ["", "a", "007", "zwölf 🦆", 'a "b"\n', "x" * 200]


def integer(rng, bits):
    return rng.choice([0, -1, 64, rng.randrange(-(1 << bits - 1), 1 << bits - 1), (1 << bits - 1) - 1, -(1 << bits - 1)])


def scan(source, names=None, **window):
    return Table(Link(source), Report(), "t", Window(**window)).reader(names).read_all()


@pytest.mark.parametrize("seed", range(examples(100)))
def test_records_are_those_of_the_plain_reader(seed):
    rng = random.Random(seed)

    def data():
        return rng.choice([None, b"", rng.randbytes(rng.choice([1, 63, 64, 65, 8191, 8192, 9000]))])

    times = [rng.choice([-1, 0, 63, 64, 8192, 1 << 41]) + rng.randrange(2) for _ in range(rng.choice([1, 5, 70]))]
    written = [Record(0, time, data(), data(), tuple((rng.choice(TEXTS), data()) for _ in range(rng.randrange(3)))) for time in times]
    written += [Record(0, 5, None, b"")] * rng.choice([0] * 9 + [9000])
    chunk = Chunk()
    wanted = []
    for partition in range(rng.choice([1, 3])):
        rng.shuffle(written)
        batch = build_batch(written, rng.randrange(5), base_offset=100, attributes=rng.choice([0, LOG_APPEND_TIME_BIT]))
        span = range(100 + rng.randrange(3), 100 + len(written) - rng.randrange(3))
        chunk.add(partition, memoryview(batch), span.start, span.stop)
        wanted += [(partition, one) for one in read_batch(batch) if one.offset in span]
    assert unpacked(chunk) == wanted


def unpacked(chunk):
    found = chunk.unpack()
    records = map(Record, found.offsets.to_pylist(), found.timestamps.to_pylist(), found.keys, found.values, map(read_headers, found.headers))
    return list(zip(found.partitions.to_pylist(), records, strict=True))


@pytest.mark.parametrize("seed", range(examples(300)))
def test_a_malformed_batch_is_refused_or_read_as_by_the_plain_reader(seed):
    rng = random.Random(seed)
    batch = build_batch([Record(0, 5, b"k", b"value", (("h", b"v"),)), Record(0, 7, None, b"x" * 70), Record(0, 6, b"", None)])
    at = rng.randrange(57, len(batch))
    damage = rng.choice([rng.randbytes(1), b"\0", b"\xff" * 9 + b"\1"])[: len(batch) - at]
    batch[at : at + len(damage)] = damage
    seal(batch)
    chunk = Chunk()
    try:
        chunk.add(0, memoryview(batch), 0, 3)
        found = unpacked(chunk)
    except BatchError:
        return
    with suppress(RecordError):  # it also refuses spare bytes in a record
        assert [one[2:] for _, one in found] == [one[2:] for one in read_batch(batch)]


# -- Avro ---------------------------------------------------------------------------------------------------------


def avro_type(rng, name, depth=0):
    """A type, a function that makes its values for the codec, and one that turns the codec's value into the column's."""
    same = lambda value: value  # noqa: E731
    kind = rng.choice(["int", "long", "double", "string", "boolean", "bytes", "enum", "decimal", *["null", "array", "map", "record"][depth * 2 :]])
    if kind in ("int", "long"):
        return kind, lambda: integer(rng, 32 if kind == "int" else 64), same
    if kind == "double":
        return kind, lambda: rng.choice([0.0, 0.1, rng.random() * 1e300, 5e-324]), same
    if kind in ("string", "boolean"):
        return kind, lambda: rng.choice(TEXTS if kind == "string" else [True, False]), same
    if kind == "bytes":
        return kind, lambda: rng.randbytes(rng.choice([0, 3, 70])).decode("latin-1"), lambda value: value.encode("latin-1")
    if kind == "enum":
        return {"type": kind, "name": name, "symbols": [f"S{one}" for one in range(70)]}, lambda: f"S{rng.randrange(70)}", same
    if kind == "decimal":
        return {"type": "bytes", "logicalType": kind, "precision": 38, "scale": 9}, lambda: Decimal(f"{integer(rng, 120)}e-9"), Decimal
    if kind == "record":
        return avro_record(name, {f"{name}_{index}": avro_type(rng, f"{name}_{index}", depth + 1) for index in range(rng.randint(1, 3))})
    inner, make, wanted = avro_type(rng, f"{name}_item", 2 if kind == "null" else depth + 1)
    if kind == "null":
        return rng.sample(["null", inner], 2), lambda: rng.choice([None, make()]), lambda value: None if value is None else wanted(value)
    if kind == "array":
        return {"type": kind, "items": inner}, lambda: [make() for _ in range(rng.randrange(3))], lambda value: list(map(wanted, value))
    pairs = lambda value: [(key, wanted(one)) for key, one in value.items()]  # noqa: E731
    return {"type": kind, "values": inner}, lambda: {key: make() for key in rng.sample(TEXTS, rng.randrange(3))}, pairs


def avro_record(name, fields):
    schema = {"type": "record", "name": name, "fields": [{"name": name, "type": one[0]} for name, one in fields.items()]}
    return schema, lambda: {name: one[1]() for name, one in fields.items()}, lambda value: {name: one[2](value[name]) for name, one in fields.items()}


def damaged(rng, data):
    at = rng.randrange(5, len(data) + 1)
    return rng.choice([data[:at], data + b"\0", data[:at] + rng.randbytes(1) + data[at + 1 :]])


@pytest.mark.parametrize("seed", range(examples(100)))
def test_evolving_avro_is_decoded_as_by_the_codec(seed):
    """Versions add and drop fields, and promote one. A damaged record has an error exactly if the codec refuses it."""
    rng = random.Random(seed)
    source = MemorySource()
    fields = {f"f{index}": avro_type(rng, f"T{index}") for index in range(6)}
    versions = {}
    for bits in rng.choices([32, 64], k=3):
        promoted = {"n": ("int" if bits == 32 else "long", lambda bits=bits: integer(rng, bits), int)}
        schema, make, wanted = avro_record("R", dict(rng.sample(sorted(fields.items()), 4)) | promoted)
        versions[source.register("t-value", "AVRO", schema)] = make, wanted
    datas = [source.codec.encode(versions[one][0](), one) for one in rng.choices(list(versions), k=40)]
    datas[5:35] = [rng.choice([one, one, None, damaged(rng, one)]) for one in datas[5:35]]
    source.produce("t", *datas)
    table = scan(source, sample=4)
    names = [name for name in table.column_names if not name.startswith("_")]
    for data, row in zip(datas, table.to_pylist(), strict=True):
        try:
            decoded = source.codec.decode(data)
        except DataError:
            assert (row["_error"] is not None, row["_raw"]["value"]) == (True, data)
            continue
        if row["_error"]:  # damage can make a decimal exceed its precision
            assert "does not fit the type DECIMAL(38,9)" in row["_error"]
        elif "NaN" not in str(decoded) and "Infinity" not in str(decoded):
            wanted = versions[decoded.schema.id][1](decoded.value) if decoded else {}
            assert {name: row[name] for name in names} == dict.fromkeys(names) | wanted
    some = rng.sample(names, 2)
    assert str(scan(source, some, sample=4).to_pylist()) == str(table.select(some).to_pylist())


FLAT_TYPES = {
    "i": ("int", lambda rng: integer(rng, 32)),
    "l": ("long", lambda rng: integer(rng, 64)),
    "f": ("float", lambda rng: rng.randrange(100) / 4),
    "d": ("double", lambda rng: rng.random()),
    "b": ("boolean", lambda rng: rng.random() < 0.5),
    "s": ("string", lambda rng: rng.choice(TEXTS)),
    "y": ("bytes", lambda rng: rng.choice(["", "\xff\0"])),
    "e": ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, lambda rng: rng.choice("AB")),
    "t": ({"type": "long", "logicalType": "timestamp-millis"}, lambda rng: rng.randrange(1 << 41)),
    "a": ({"type": "int", "logicalType": "date"}, lambda rng: rng.randrange(-9, 30_000)),
}


@pytest.mark.parametrize("seed", range(examples(200)))
def test_flat_avro_is_read_as_value_by_value(seed, monkeypatch):
    rng = random.Random(seed)
    source = MemorySource()
    kinds = {name: rng.choice([kind, ["null", kind], [kind, "null"]]) for name, (kind, _) in rng.sample(sorted(FLAT_TYPES.items()), 6)}
    schema_id = source.register("t-value", "AVRO", avro_record("R", {name: (kind,) for name, kind in kinds.items()})[0])

    def value(name):
        return None if isinstance(kinds[name], list) and rng.random() < 0.4 else FLAT_TYPES[name][1](rng)

    datas = [source.codec.encode({name: value(name) for name in kinds}, schema_id) for _ in range(rng.choice([1, 8]))]
    is_damaged = rng.random() < 0.7
    datas.insert(rng.randrange(len(datas) + 1), damaged(rng, datas[0]) if is_damaged else datas[0])
    source.produce("t", *datas)
    names = rng.choice([None, rng.sample(sorted(kinds), 2)])
    results = []
    read = flat_avro.maybe_read
    monkeypatch.setattr(flat_avro, "maybe_read", lambda *arguments: results.append(read(*arguments)) or results[-1])
    fast = scan(source, names)
    assert is_damaged or results[0] is not None
    monkeypatch.setattr(flat_avro, "maybe_read", lambda *_: None)
    assert str(fast.to_pylist()) == str(scan(source, names).to_pylist())


# -- Protobuf -----------------------------------------------------------------------------------------------------


PROTO_FIELDS = {
    "sint32 a = 1": lambda rng: integer(rng, 32),
    "optional int64 b = 2": lambda rng: integer(rng, 64),
    "fixed64 c = 3": lambda rng: rng.randrange(1 << 64),
    "double d = 4": lambda rng: rng.random(),
    "repeated string e = 5": lambda rng: rng.sample(TEXTS, 2),
    "bytes f = 6": lambda rng: b64encode(rng.randbytes(3)).decode(),
    "Color g = 7": lambda rng: rng.choice(["RED", "BLUE"]),
    "Inner h = 8": lambda rng: {"on": rng.random() < 0.5},
    "map<string, sint32> i = 9": lambda rng: {rng.choice(TEXTS): integer(rng, 32)},
}
PROTO_COLUMNS = {"b": int, "c": int, "i": lambda value: list(value.items())}


@pytest.mark.parametrize("seed", range(examples(10)))
def test_evolving_protobuf_is_decoded_as_by_the_codec(seed):
    rng = random.Random(seed)
    source = MemorySource()
    datas = []
    for fields in (rng.sample(sorted(PROTO_FIELDS), 7), rng.sample(sorted(PROTO_FIELDS), 7)):
        text = f'syntax = "proto3"; message M {{ {"; ".join(fields)}; }} enum Color {{ RED = 0; BLUE = 1; }} message Inner {{ bool on = 1; }}'
        schema_id = source.register("t-value", "PROTOBUF", text)
        values = [{one.split()[-3]: PROTO_FIELDS[one](rng) for one in fields if rng.random() < 0.7} for _ in range(50)]
        datas += [source.codec.encode(one, schema_id) for one in values]
    rng.shuffle(datas)
    source.produce("t", *datas)
    for data, row in zip(datas, scan(source, sample=2).to_pylist(), strict=True):
        wanted = {name: PROTO_COLUMNS.get(name, lambda value: value)(value) for name, value in source.codec.decode(data).value.items()}
        found = {name: b64encode(value).decode() if name == "f" else value for name, value in row.items() if name[0] != "_" and value is not None}
        assert (found, row["_error"]) == (wanted, None)


# -- JSON ---------------------------------------------------------------------------------------------------------

LITERALS = [
    ["1", "-7", "9223372036854775807"],
    ["1", "0.1", "2.50", "1e21", "0.30000000000000004"],
    ["9007199254740993", "18446744073709551616", "1e2"],
    ["0.1234567890123456789012", "12.5", "3"],
    ["1e400", "1e-400", "-0.0", "1" * 50],
    ['"1"', '"\\u00e9"', '""'],
    ["true", "false"],
]


def json_maker(rng, depth=0):
    """Makes texts of mostly one type."""
    kind = rng.choice(["scalar", "scalar", "array", "object"][: 4 if depth < 2 else 1])
    literals = rng.choice(LITERALS)
    inner = [] if kind == "scalar" else [json_maker(rng, depth + 1) for _ in range(3)]

    def make():
        if rng.random() < 0.04:
            return rng.choice(["null", "[]", '{"late": 1}', rng.choice(rng.choice(LITERALS))])
        if kind == "array":
            return f"[{','.join(inner[0]() for _ in range(rng.randrange(3)))}]"
        if kind == "object":
            return "{" + ",".join(f'"k{index}":{one()}' for index, one in enumerate(inner) if rng.random() < 0.9) + "}"
        return rng.choice(literals)

    return make


def exact(value, kind=None):
    """Numbers as the decimals that they are printed as. A field that is null equals one that is missing."""
    if value is not None and kind == pa.json_():
        return exact(exact_json.loads(value))
    if isinstance(value, dict):
        found = {name: exact(one, kind and kind.field(name).type) for name, one in value.items()}
        return {name: one for name, one in found.items() if one is not None}
    if isinstance(value, list):
        return [exact(one, kind and kind.value_type) for one in value]
    if value == "1":
        return Decimal(value)  # a column of decimals takes such a text
    return (type(value), value) if isinstance(value, bool) else Decimal(repr(value)) if isinstance(value, float) else value


@pytest.mark.parametrize("seed", range(examples(100)))
def test_a_row_of_json_is_exact_or_has_an_error(seed):
    rng = random.Random(seed)
    source = MemorySource()
    makers = [json_maker(rng) for _ in range(4)]
    texts = [("{" + ",".join(f'"f{index}":{make()}' for index, make in enumerate(makers)) + "}").encode() for _ in range(60)]
    schema_id = source.register("t-value", "JSON", {"type": "object"})
    datas = [rng.choice([b"", b"\0" + schema_id.to_bytes(4)]) + one for one in texts]
    source.produce("t", *datas)
    for sample in (6, None):
        table = scan(source, sample=sample)
        kind = pa.struct([one for one in table.schema if one.name[0] != "_"])
        for text, data, row in zip(texts, datas, table.to_pylist(), strict=True):
            wanted = exact(source.codec.decode(data).value if data != text else exact_json.loads(text))
            is_exact = exact({name: row[name] for name in kind.names}, kind) == wanted
            assert is_exact == (row["_error"] is None), (text, row)
            assert is_exact or (sample is not None and row["_raw"]["value"] == data), (text, row)


IRREGULAR = [
    [None],
    [b""],
    [b'{"a":1}{"a":2}'],
    [b'{"a":1}\n{"a":2}', b'{"b":{"c":1}', b'{"a":3}}'],
    [b'{"a":1}\n{"a":2}', b'{"b":"}', b'{"}'],
    [b'{"a":1}\n{"a":2}', b'{"b":', b"{}}"],
    [b'{"a":1,"b":"\xff"}'],
    [b'{"a":1,"b":"\xed\xa0\x80"}'],
    [b'{"a":1,"b":NaN}'],
    [b'{"a":1,\n"a":2}'],
]


@pytest.mark.parametrize("seed", range(examples(200)))
def test_json_is_read_in_lines_as_value_by_value(seed, monkeypatch):
    rng = random.Random(seed)
    source = MemorySource()
    makers = {name: json_maker(rng) for name in "ab"}
    datas = [("{" + ",".join(f'"{name}":{make()}' for name, make in makers.items()) + "}").encode() for _ in range(20)]
    irregular = IRREGULAR[seed // 2 % len(IRREGULAR)] if seed % 2 else []
    at = rng.randrange(len(datas) + 1)
    source.produce("t", *datas[:at], *irregular, *datas[at:])
    results = []
    read = columns.maybe_json_lines
    monkeypatch.setattr(columns, "maybe_json_lines", lambda *arguments: results.append(read(*arguments)) or results[-1])
    fast = [scan(source, names, sample=6).to_pylist() for names in (None, ["a"], ["b", "a"])]
    assert irregular or results[0] is not None
    monkeypatch.setattr(columns, "maybe_json_lines", lambda *_: None)
    assert fast == [scan(source, names, sample=6).to_pylist() for names in (None, ["a"], ["b", "a"])]


# -- push-down ----------------------------------------------------------------------------------------------------


def random_log(rng):
    """Returns the source, and its records as rows. It has aborted batches, gaps of compaction, deleted starts, and timestamps out of order."""
    source = MemorySource()
    source.create("t", 3)
    for step in range(40):
        times = [rng.choice([-1, rng.randrange(4000), *[step * 100 + rng.randrange(150)] * 30]) for _ in range(rng.randint(1, 12))]
        values = [rng.choice([None, *[json.dumps({"n": rng.randrange(9), "s": rng.choice("ab"), "pad": "x" * 2000}).encode()] * 9]) for _ in times]
        records = [Record(0, time, rng.choice("klmn").encode(), value) for time, value in zip(times, values, strict=True)]
        partition = rng.randrange(3)
        source.append("t", records, partition, rng.randrange(5), aborted=rng.random() < 0.15)
        source.partitions["t"][partition].end += rng.choice([0, 0, 0, 7]) * (step < 39)
    rows = []
    for number, log in enumerate(source.partitions["t"]):
        log.end = log.batches[-1][0]
        log.start = rng.choice([0, 5])
        for one in log.records():
            fields = json.loads(one.value or "{}")
            row = {"_partition": number, "_offset": one.offset, "ms": None if one.timestamp < 0 else one.timestamp, "_key": one.key.decode()}
            rows.append(row | {"n": fields.get("n"), "s": fields.get("s"), "_tombstone": one.value is None})
    return source, rows


def condition(rng, depth=0):
    if depth < 2 and rng.random() < 0.6:
        return f"{rng.choice(['', '', '', 'not'])} ({condition(rng, depth + 1)} {rng.choice(['and', 'and', 'or'])} {condition(rng, depth + 1)})"
    constants = {
        "_partition": lambda: rng.randrange(4),
        "_offset": lambda: rng.randrange(-1, 130),
        "_timestamp": lambda: f"to_timestamp({rng.randrange(-1000, 42_000) / 10_000})",
        "n": lambda: rng.randrange(9),
        "s": lambda: rng.choice(["'a'", "'_offset'"]),
        "_key": lambda: "'l'",
    }
    column = rng.choice([*constants, "_offset", "_timestamp", "_timestamp"])
    one, other = constants[column](), constants[column]()
    tests = [f"{operator} {one}" for operator in ("=", "!=", "<", "<=", ">", ">", ">=")]
    return f"{column} " + rng.choice([*tests, f"between {one} and {other}", f"in ({one}, {other})", f"not in ({one}, {other})", "is null"])


@pytest.mark.parametrize("seed", range(examples(30)))
def test_push_down_changes_no_result(seed):
    rng = random.Random(seed)
    source, rows = random_log(rng)
    since_ms = rng.choice([None, rng.randrange(1, 4000)])
    engine = source.engine(since_ms=since_ms)
    engine.add_table("rows", pa.Table.from_pylist(rows))
    columns = "_partition, _offset, epoch_ms(_timestamp), _key, n, s, _tombstone"
    with engine.running():
        engine.sql(
            f"create table plain as select *, epoch_ms(ms)::timestamptz _timestamp from rows where {f'ms >= {since_ms}' if since_ms else True}"
        )
        for where in ["true", *(condition(rng) for _ in range(25))]:
            found, wanted = (engine.sql(f"select {columns} from {table} where {where} order by all").fetchall() for table in ("t", "plain"))
            assert found == wanted, where


@pytest.mark.parametrize("seed", range(examples(20)))
def test_last_and_latest_are_those_of_a_model(seed):
    rng = random.Random(seed)
    source, rows = random_log(rng)
    left = [[row for row in rows if row["_partition"] == number] for number in range(3)]
    count = rng.choice([0, 1, 10, 1000])
    newest = []
    while any(left) and len(newest) < count:
        newest.append(max(filter(None, left), key=lambda log: (-1 if log[-1]["ms"] is None else log[-1]["ms"], log[-1]["_partition"])).pop())
    assert source.rows("select _partition, _offset from t order by all", last=count) == sorted((row["_partition"], row["_offset"]) for row in newest)

    by_partition = {(row["_key"], row["_partition"]): row for row in rows}.values()
    by_key = {row["_key"]: row for row in sorted(by_partition, key=lambda row: (-1 if row["ms"] is None else row["ms"], row["_partition"]))}
    wanted = sorted((key, row["_offset"]) for key, row in by_key.items() if not row["_tombstone"])
    assert source.rows("select _key, _offset from latest(t) order by all") == wanted
