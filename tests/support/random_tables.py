"""Random tables with hostile names and texts, written as CSV, TSV, JSON or Parquet in one file or in several that differ."""

import re
from base64 import b64encode
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

ROW = "row"
"""Each table has this column, with the number of the row."""
SPECIAL = ("_offset", "_partition", "_raw", "_schema_id", "_key")
NAMES = [
    "id",
    "ID",
    "Id",
    "id_1",
    "price, net",
    "a;b",
    "a|b",
    'say "x"',
    "it's",
    "two\nlines",
    "a.b",
    "größe",
    "select",
    "a\\b",
    "x y",
    "日本",
    "a=b",
]
WORDS = [
    "NA",
    "null",
    "007",
    "1.10",
    "true",
    "1e5",
    "-",
    "",
    " ",
    " a ",
    "Total",
    "2026-03-01",
    "\\N",
    "=1+1",
    '"',
    '""',
    '"a"',
    "\\",
    "1,5",
    "a\r\nb",
]
encode = msgspec.json.Encoder(decimal_format="number").encode


@dataclass
class Table:
    """`rows`: what the records must have. `options`: what a load may have to ask about a CSV file. `needed`: what it must be told."""

    ending: str
    paths: list[Path] = field(default_factory=list)
    rows: list[dict] = field(default_factory=list)
    options: dict = field(default_factory=dict)
    needed: dict = field(default_factory=dict)


def text(chance):
    return chance.choice(WORDS) if chance.random() < 0.4 else "x" + "".join(chance.choices("a1 ,;\t|\"'\\\n\ré😀", k=chance.randrange(6)))


def fraction(chance, digits, scale):
    return Decimal(f"{chance.randrange(-(10**digits), 10**digits)}e-{scale}")


SCALARS = {
    "text": (pa.string(), text),
    "integer": (pa.int64(), lambda chance: chance.choice((0, 100_000, 1_234_567, -5, chance.randrange(10**15)))),
    "price": (pa.decimal128(12, 2), lambda chance: fraction(chance, 10, 2)),
    "float": (pa.float64(), lambda chance: chance.choice((10.5, 1.25e7, 1e-05, chance.random()))),
    "precise": (pa.decimal128(30, 20), lambda chance: fraction(chance, 29, 20)),
    "boolean": (pa.bool_(), lambda chance: chance.random() < 0.5),
}
NESTED = {
    "id": (pa.int64(), lambda chance: chance.randrange(1 << 62, 1 << 63)),
    "list": (pa.list_(pa.string()), lambda chance: [text(chance) for _ in range(chance.randrange(3))]),
    "object": (pa.struct({"a": pa.int64(), "b": pa.string()}), lambda chance: {"a": chance.randrange(9), "b": text(chance)}),
    "twins": (pa.struct({"a": pa.int64(), "A": pa.int64()}), lambda chance: {"a": 1, "A": chance.randrange(9)}),
}
TYPED = {
    "moment": (pa.timestamp("us"), lambda chance: chance.choice((datetime(9999, 12, 31), datetime(1, 1, 1), datetime(2026, 3, 1, 9, 30, 0, 1)))),
    "day": (pa.date32(), lambda chance: date.fromordinal(chance.randrange(1, 3_000_000))),
    "duration": (pa.duration("us"), lambda chance: timedelta(microseconds=chance.randrange(10**9))),
    "huge": (pa.decimal256(60, 10), lambda chance: fraction(chance, 59, 10)),
}
KINDS = SCALARS | NESTED | TYPED | {"bytes": (pa.binary(), lambda chance: chance.randbytes(3))}


def random_table(chance, folder):
    table = Table(chance.choice(("csv", "csv", "tsv", "jsonl", "json", "parquet", "parquet")))
    is_csv = table.ending in ("csv", "tsv")
    kinds = list(SCALARS if is_csv else KINDS if table.ending == "parquet" else SCALARS | NESTED)
    names = chance.sample(NAMES, chance.randrange(1, 6)) + [""] * (not is_csv and chance.random() < 0.2)
    columns = {name: chance.choice(("text", *kinds)) for name in names}
    if chance.random() < 0.2:
        columns[chance.choice(SPECIAL)] = "integer"
    write = _csv_writer(chance, table) if is_csv else _write_parquet if table.ending == "parquet" else _write_json
    for number in range(chance.choice((1, 1, 2, 3))):
        own = {ROW: "integer", **(_varied(chance, columns, is_csv) if number else columns)}
        own = dict(chance.sample(list(own.items()), len(own)))
        rows = [
            {name: None if chance.random() < 0.15 else KINDS[kind][1](chance) for name, kind in own.items()} | {ROW: len(table.rows) + index}
            for index in range(chance.randrange(1, 8))
        ]
        table.paths.append(folder / f"part-{number}.{table.ending}")
        write(chance, table.paths[-1], own, rows)
        table.rows += rows
    return table


def _varied(chance, columns, is_csv):
    """A later file lacks columns, has a new one, or has other types."""
    numbers = ("integer", "price", "float")
    varied = {name: kind for name, kind in columns.items() if chance.random() < 0.85}
    for name, kind in varied.items():
        if kind in numbers and name not in SPECIAL:
            varied[name] = chance.choice(numbers)
        elif not is_csv and kind != "bytes" and name not in SPECIAL and chance.random() < 0.2:
            varied[name] = chance.choice(list(SCALARS))
    return varied | ({"coupon": "text"} if chance.random() < 0.4 else {})


def _write_parquet(chance, path, kinds, rows):
    table = pa.Table.from_pylist(rows, pa.schema({name: KINDS[kind][0] for name, kind in kinds.items()}))
    is_spark = "duration" not in kinds.values() and chance.random() < 0.5
    pq.write_table(table, path, row_group_size=3, use_deprecated_int96_timestamps=is_spark, store_schema=not is_spark)


def _write_json(chance, path, _, rows):
    items = [encode({name: value for name, value in row.items() if value is not None or chance.random() < 0.5}) for row in rows]
    path.write_bytes(b"\n".join(items) if path.suffix == ".jsonl" else b"[" + b",\n".join(items) + b"]")


def _csv_writer(chance, table):
    """All files come from one program."""
    delimiter = "\t" if table.ending == "tsv" else chance.choice(",,;|")
    style = chance.choice(("plain", "plain", "Java", "R", "English", "German"))
    has_escapes = chance.random() < 0.15
    quotes_all_texts = chance.random() < 0.3
    line_end = chance.choice(("\n", "\r\n"))
    table.options = {"delimiter": delimiter, "decimal": "comma" if style == "German" else "point"}
    table.needed = {"escape": "\\"} if has_escapes else {}

    def cell(value):
        if value is None:
            return ""
        written = value if isinstance(value, str) else str(value).upper() if isinstance(value, bool) else _number(value, style)
        if not written or set(written) & {delimiter, '"', "\r", "\n"} or (isinstance(value, str) and (quotes_all_texts or has_escapes)):
            return '"' + (written.replace("\\", "\\\\").replace('"', '\\"') if has_escapes else written.replace('"', '""')) + '"'
        return written

    def write(chance, path, kinds, rows):
        lines = [list(kinds), *([row[name] for name in kinds] for row in rows)]
        content = "".join(delimiter.join(map(cell, line)) + line_end for line in lines)
        path.write_bytes(content.encode(chance.choice(("utf-8", "utf-8", "utf-8-sig", "utf-16"))))

    return write


def _number(value, style):
    number = Decimal(repr(value)) if isinstance(value, float) else Decimal(value)
    if style == "Java" and isinstance(value, float) and not 1e-3 <= value < 1e7:
        return {1.25e7: "1.25E7", 1e-05: "1.0E-5"}.get(value, f"{number:f}")
    if style == "R" and value in (100_000, 1e-05):
        return f"{value:.0e}"
    if style in ("English", "German") and abs(number) >= 1:
        return f"{number:,f}".translate(str.maketrans(",.", ".,") if style == "German" else {})
    return f"{number:f}".replace(".", "," if style == "German" else ".")


def is_same(given, stored):
    """Whether a decoded JSON value is exactly the value of a cell. A field that is null and one that is missing are the same."""
    if isinstance(given, dict):
        return isinstance(stored, dict) and all(is_same(given.get(name), stored.get(name)) for name in {*given, *stored})
    if isinstance(given, list):
        return isinstance(stored, list) and len(given) == len(stored) and all(map(is_same, given, stored))
    if isinstance(given, date):
        return isinstance(stored, str) and type(given).fromisoformat(stored) == given
    if isinstance(given, timedelta):
        return stored == f"PT{given // timedelta(microseconds=1) / Decimal(10**6):.6f}S"
    if isinstance(given, bytes):
        return stored == b64encode(given).decode()
    if type(given) in (int, float, Decimal):
        return type(stored) in (int, float, Decimal) and Decimal(str(given)) == Decimal(str(stored))
    return type(given) is type(stored) and given == stored


def is_cell_kept(given, stored, column):
    """A CSV file cannot say that the text 1.10 is no number. Then its whole column must have become numbers or booleans, of the same values."""
    if is_same(given, stored):
        return True
    if column is None or not isinstance(given, str) or any(isinstance(one, str) for one in column):
        return False
    readings = {"": None, " ": None, "true": True, "1.10": Decimal("1.1"), "1,5": Decimal("1.5")}
    return given in readings and is_same(readings[given], stored)


def check_stored(table, stored, said):
    """`stored`: the decoded values of the records. `said`: the warnings."""
    assert len(stored) == len(table.rows)
    for name in {name for row in (*table.rows, *stored) for name in row}:
        column = [row.get(name) for row in stored]
        if name in SPECIAL and not any(name in row for row in stored):
            assert f"{name} is " in said or not any(row.get(name) is not None for row in table.rows)
            continue
        for row, found in zip(table.rows, column, strict=True):
            assert is_cell_kept(row.get(name), found, column if table.options else None), (name, row.get(name), found)


def answer(table, refusal):
    """The options with which a refused table must load. None for Parquet files whose numbers have no common type."""
    assert re.search(r"part-\d", refusal), refusal
    if not table.options:
        assert re.search("column .* does not fit .* another file", refusal, re.DOTALL), refusal
        return None
    assert re.search("decimal=|delimiter=|missing=|text=|footer=", refusal), refusal
    texts = {name for row in table.rows for name, value in row.items() if isinstance(value, str)}
    return table.needed | table.options | {"text": texts, "footer": 0}
