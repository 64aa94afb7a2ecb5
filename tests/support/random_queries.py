"""Random price lists, a random query that combines their numbers, and its result as Python's Decimal computes it."""

import json
from decimal import Context, Decimal, localcontext
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

FORMS = ("csv", "jsonl", "parquet", "topic", "typed topic")
_SIZES = ((2, 1), (2, 2), (0, 4), (7, 2), (1, 12), (3, 0), (17, 0), (12, 7))
"""The digits of a column before and after the point."""
_PRICES = _SIZES[:4]
_ROWS = 4


class Draw(NamedTuple):
    """`cells`: the values that the query's column v must have, in any order."""

    query: str
    cells: list[Decimal | None]


def _rows(chance, sizes):
    columns = {name: chance.choice(sizes) for name in "ab"}

    def number(whole, scale):
        return Decimal(f"{chance.choice((1, 1, -1)) * chance.randrange(1, 10 ** (whole + scale))}e-{scale}")

    rows = [{"id": row, "n": chance.randrange(1, 2000)} | {name: number(*size) for name, size in columns.items()} for row in range(_ROWS)]
    rows[chance.randrange(_ROWS)]["a"] = None
    return rows


def _text(value):
    return "" if value is None else format(Decimal(value), "f")


def _stored(rows, form, name, folder, produce):
    """Returns the name of the table in a query."""
    quote = '"' if form == "typed topic" else ""
    lines = []
    for row in rows:
        prices = [f'"{one}": {"null" if row[one] is None else quote + _text(row[one]) + quote}' for one in "ab"]
        lines.append(f"{json.dumps({'id': row['id'], 'n': row['n']})[:-1]}, {', '.join(prices)}}}")
    if form.endswith("topic"):
        produce(name, [line.encode() for line in lines], [("chronik.types", b"a=decimal,b=decimal")] if quote else [])
        return name
    path = folder / f"{name}.{form}"
    if form == "parquet":
        columns = pa.Table.from_pylist(rows)
        pq.write_table(columns.cast(pa.schema(_as_spark_writes(field) for field in columns.schema)), path)
    else:
        path.write_text("\n".join(lines if form == "jsonl" else ["id,n,a,b", *(",".join(map(_text, row.values())) for row in rows)]))
    return f"'{path}'"


def _as_spark_writes(field):
    return field.with_type(pa.decimal128(38, field.type.scale)) if pa.types.is_decimal(field.type) else field


def _first(*values):
    return next((one for one in values if one is not None), None)


def _choosing(one, other):
    """Queries that pass values on, with their results. `one` and `other` are the rows of the tables x and y."""
    pairs = list(zip(one, other, strict=True))
    joined = "from {x} x join {y} y using (id)"
    return {
        "select a as v from {x} union all select b from {y}": [x["a"] for x in one] + [y["b"] for y in other],
        "select a as v from (select id, a from {x} union all by name select a, id from {y})": [row["a"] for row in one + other],
        "select b as v from {x} union select a from {y}": list({x["b"] for x in one} | {y["a"] for y in other}),
        f"select coalesce(x.a, y.b) as v {joined}": [_first(x["a"], y["b"]) for x, y in pairs],
        f"select case when id % 2 = 0 then x.b else y.a end as v {joined}": [y["a"] if x["id"] % 2 else x["b"] for x, y in pairs],
        f"select least(x.b, y.b) as v {joined}": [min(x["b"], y["b"]) for x, y in pairs],
        f"select unnest([x.a, y.a, y.b]) as v {joined}": [cell for x, y in pairs for cell in (x["a"], y["a"], y["b"])],
        "select s.p as v from (select {{p: a}} as s from {x} union all select {{p: b}} from {y})": [x["a"] for x in one] + [y["b"] for y in other],
        "select b as v from {x} full join {y} using (b)": _full_join([x["b"] for x in one], [y["b"] for y in other]),
        "select v from (unpivot (select id, a, b from {x}) on a, b into name k value v)": [x[name] for x in one for name in "ab" if x[name]],
        "select coalesce(a, 0.00005) as v from {x}": [_first(x["a"], Decimal("0.00005")) for x in one],
    }


def _full_join(left, right):
    return [cell for cell in left for _ in range(max(1, right.count(cell)))] + [cell for cell in right if cell not in left]


def _computing(one, other):
    """Queries with sums and products, with their results."""
    pairs = list(zip(one, other, strict=True))
    joined = "from {x} x join {y} y using (id)"
    return {
        "select sum(b) as v from {x} union all select sum(b) from {y}": [sum(row["b"] for row in rows) for rows in (one, other)],
        "select b * n as v from {x} union all select b * n from {y}": [row["b"] * row["n"] for row in one + other],
        f"select sum(x.b * y.b * x.n) as v {joined}": [sum(x["b"] * y["b"] * x["n"] for x, y in pairs)],
        f"select coalesce(x.a, y.b) * x.b as v {joined}": [_first(x["a"], y["b"]) * x["b"] for x, y in pairs],
        f"select coalesce(x.a, y.b) + y.b as v {joined}": [_first(x["a"], y["b"]) + y["b"] for x, y in pairs],
        "select case when id < 2 then b * n * 0.95 else b * n end as v from {x}": [
            x["b"] * x["n"] * (Decimal("0.95") if x["id"] < 2 else 1) for x in one
        ],
    }


def random_query(chance, folder, produce, prefix=""):
    """`produce` takes a topic, its values and their headers. The fractions of plain JSON are doubles, so no query computes with these."""
    computes = chance.random() < 0.4
    forms = [form for form in FORMS if not computes or form not in ("jsonl", "topic")]
    tables = {name: _rows(chance, _PRICES if computes else _SIZES) for name in "xy"}
    names = {name: _stored(rows, chance.choice(forms), prefix + name, folder, produce) for name, rows in tables.items()}
    with localcontext(Context(prec=80)):
        queries = (_computing if computes else _choosing)(*tables.values())
    query = chance.choice(list(queries))
    return Draw(query.format(**names), queries[query])


def in_order(cells):
    return sorted(cells, key=lambda cell: (cell is None, cell or 0))
