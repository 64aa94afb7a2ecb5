"""Types that a schema, the header of `chronik.Topic` or a hint gives to the texts of a topic."""

import random
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, TypeAliasType, TypedDict, TypeVar
from uuid import UUID

import msgspec
import pyarrow as pa
import pydantic
import pytest

import chronik
from chronik._formats.text_types import read_types, write_types
from chronik._sql import api
from chronik._sql.arrays import convert
from chronik._sql.errors import SqlError
from chronik._sql.types import JSON
from chronik._topics.values import Values
from tests.support.examples import examples

pytestmark = pytest.mark.area("jobs")

ID = UUID("22e64532-39f9-498b-9e29-7dc189d6750d")
MOMENT = datetime(2026, 3, 1, 9, 30, tzinfo=UTC)


class Line(TypedDict):
    price: Decimal
    note: str


@dataclass
class Order:
    id: UUID
    amount: Decimal | None
    at: datetime
    day: date
    clock: time
    lines: list[Line]
    fees: dict[str, Decimal]
    version: str
    parent: Order | None = None


class Payment(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(alias="Sum")
    at: pydantic.NaiveDatetime


class Paid(msgspec.Struct, tag=True, rename="camel"):
    paid_on: date
    code: Decimal


class Failed(msgspec.Struct, tag=True):
    code: str


def send(source, kind, *values):
    """As `Topic.send` does."""
    codec = Values("t", kind, has_schema=False)
    source.produce("t", *(codec.encode(one, None) for one in values), headers=codec.type_headers)


def column_types(source, **window):
    return {name: kind for name, kind, *_ in source.rows("describe t", **window) if name[0] != "_"}


def test_a_dataclass_gives_its_types(source):
    amounts = [Decimal("2.40"), Decimal(10), Decimal("9.5"), None]
    lines = [{"price": Decimal("1E+2"), "note": "1"}]
    send(source, Order, *(Order(ID, one, MOMENT, MOMENT.date(), time(9, 30, 0, 5), lines, {"tax": Decimal(1)}, "1.10") for one in amounts))
    assert source.rows('select max(amount), max(id), max("at"), max(day), max(clock), sum(lines[1].price), sum(fees.tax), max(version) from t') == [
        (10, ID, MOMENT, MOMENT.date(), time(9, 30, 0, 5), 400, 4, "1.10")
    ]
    assert source.warnings == []


@pytest.mark.parametrize(
    "condition",
    [f"id = '{ID}'", f"id in ('{ID}', '{UUID(int=0)}')", f"id > '{UUID(int=0)}'", "id = _key", "amount > 2", "amount = '2.4'", "day = '2026-03-01'"],
)
def test_typed_columns_can_be_filtered(source, condition):
    value = {"id": str(ID), "amount": "2.40", "day": "2026-03-01"}
    source.produce("t", value, key=str(ID).encode(), headers=Values("t", Order, has_schema=False).type_headers)
    assert source.rows(f"select count(*), max(amount::decimal(12, 2)) from t where {condition}") == [(1, Decimal("2.40"))]


@pytest.mark.parametrize(
    ("condition", "field"),
    [("id like '22%'", "id"), ("id != 'guest'", "id"), ("day >= '2026-03'", "day"), ("left(lines[1].price, 1) = '7'", "lines.price")],
)
def test_a_query_that_needs_the_text_names_the_remedy(source, condition, field):
    send(source, Order, Order(ID, None, MOMENT, MOMENT.date(), time(9), [{"price": Decimal(7), "note": ""}], {}, "1"))
    query = f"select count(*) from t where {condition}"
    with pytest.raises(SqlError, match=f"--type {field}=varchar"):
        source.rows(query)
    assert source.rows(query, types={field: "varchar"}) == [(1,)]


def test_tuples_aliases_and_fields_that_may_be_unset():
    item = TypeVar("item")
    many = TypeAliasType("many", list[item], type_params=(item,))
    fields = [("a", tuple[Decimal, ...]), ("b", many[UUID]), ("c", date | msgspec.UnsetType), ("d", pydantic.PastDate), ("e", tuple[str, date])]
    kind = msgspec.defstruct("Event", fields)
    assert Values("t", kind, has_schema=False).type_headers == (("chronik.types", b"c=date,d=date,a=decimal,b=uuid"),)


class Endless(pydantic.RootModel):
    root: int | Endless


@pytest.mark.parametrize("annotation", ["random.Missing", "free text", "Missing"])
def test_a_type_that_cannot_be_examined_fails_no_send(annotation):
    foreign = type("Foreign", (), {"__annotations__": {"inner": annotation}, "__module__": __name__})
    kind = msgspec.defstruct("Event", [("foreign", foreign), ("day", date)])
    assert Values("t", kind, has_schema=False).type_headers == (("chronik.types", b"day=date"),)
    assert Values("t", Endless, has_schema=False).type_headers == ()


def test_pydantic_and_unions_of_structs(source):
    send(source, Payment, Payment(Sum=Decimal(1) / 3, at=datetime(2026, 3, 1)))
    send(source, Paid | Failed, Paid(date(2026, 3, 1), Decimal(7)), Failed("7"))
    assert column_types(source) == {"Sum": "DECIMAL(38,28)", "at": "TIMESTAMP", "type": "VARCHAR", "paidOn": "DATE", "code": "VARCHAR"}


def test_a_type_without_such_fields_adds_no_header_and_a_large_one_a_bounded_one():
    assert [Values("t", kind, has_schema=False).type_headers for kind in (Failed, str, bytes, dict, Any, Decimal, list[int])] == [()] * 7
    kind = msgspec.defstruct("Leaf", [("at", date)])
    for _ in range(8):
        kind = msgspec.defstruct("Wide", [("at", date), *((f"f{number}", kind) for number in range(9))])
    ((_, content),) = Values("t", kind, has_schema=False).type_headers
    assert content.count(b"date") == 100
    assert content.startswith(b"at=date,f0.at=date,f1.at=date,")


@pytest.mark.parametrize("seed", range(examples(20)))
def test_the_header_keeps_any_name(seed):
    chance = random.Random(seed)

    def name():
        return "".join(chance.choices([*'.,=% *aü"\0', "%2E", "%25"], k=chance.randrange(5)))

    fields = [(tuple(name() for _ in range(chance.randint(1, 3))), chance.choice(("date", "uuid"))) for _ in range(chance.randint(1, 20))]
    assert list(read_types(write_types(fields))) == fields


@pytest.mark.parametrize("values", [("2026-03-01T09:30:00Z", "2026-03-01T09:30:00"), ("2026-03-01T09:30:00.123456789Z",), ("soon",)])
def test_a_declaration_that_the_values_refute_leaves_the_text(source, values):
    source.produce("t", *({"at": one} for one in values), headers=[("chronik.types", b"at=timestamp")])
    assert source.rows('select "at" from t') == [(one,) for one in values]


@pytest.mark.parametrize("content", [None, b"", b"\xff", b"date", b"=date", b"n=money", b"n.x=date", b"n=date", b"n." * 5000 + b"=date"])
def test_a_header_of_another_kind_is_ignored(source, content):
    source.produce("t", {"n": 1}, headers=[("chronik.types", content)])
    assert source.rows("select n from t") == [(1,)]


def test_the_formats_of_a_json_schema(source):
    schema_id = source.register("t-value", "JSON", msgspec.json.schema(Order))
    value = Order(ID, Decimal("2.40"), MOMENT, MOMENT.date(), time(9), [{"price": Decimal(1), "note": ""}], {}, "")
    source.produce("t", b"\0" + schema_id.to_bytes(4) + msgspec.json.encode(value))
    assert source.rows("select id, amount, day, lines[1].price from t") == [(ID, Decimal("2.4"), MOMENT.date(), 1)]


def debezium(source):
    def named(kind, name):
        return {"type": kind, "connect.name": f"io.debezium.time.{name}"}

    parts = [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]
    variable = {"type": "record", "name": "VariableScaleDecimal", "namespace": "io.debezium.data", "fields": parts}
    fields = {"day": ["null", named("int", "Date")], "local": named("long", "MicroTimestamp"), "clock": named("long", "MicroTime")}
    fields |= {"zoned": ["null", named("string", "ZonedTimestamp")], "price": variable}
    schema = {"type": "record", "name": "Value", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}
    schema_id = source.register("t-value", "AVRO", schema)
    zoned = b"2026-03-01T09:30:00.000000Z"
    source.produce("t", b"\0" + schema_id.to_bytes(4) + b"\2\2" + b"\2" + b"\4" + b"\2" + bytes([2 * len(zoned)]) + zoned + b"\4\2\x19")


def test_the_types_of_debezium_in_avro(source):
    debezium(source)
    wanted = date(1970, 1, 2), datetime(1970, 1, 1, 0, 0, 0, 1), time(0, 0, 0, 2), MOMENT, Decimal("0.25"), None
    assert source.rows("select day, local, clock, zoned, price, _error from t") == [wanted]


@pytest.fixture
def read(source, monkeypatch):
    monkeypatch.setattr(api, "_connect", lambda _: (source, 0.1))
    return chronik.read_topic


def test_columns_that_were_fixed_for_the_numbers_of_debezium_keep_them(source, read):
    debezium(source)
    price = pa.struct({"scale": pa.int64(), "value": pa.binary()})
    schema = pa.schema({"day": pa.int32(), "local": pa.int64(), "clock": pa.int64(), "zoned": pa.string(), "price": price})
    wanted = {"day": 1, "local": 1, "clock": 2, "zoned": "2026-03-01T09:30:00.000000Z", "price": {"scale": 2, "value": b"\x19"}}
    assert read("t", schema=schema).read_all().to_pylist() == [wanted]


def test_hints_overrule_all_else_and_report_what_does_not_fit(source):
    source.produce("t", {"amount": "2.40", "in": [{"due": "2026-03-01"}], "id": str(ID)}, headers=[("chronik.types", b"id=uuid")])
    source.produce("t", {"amount": "007"})
    types = {"amount": "Decimal(9, 2)", "in.due": "date", "id": "text", "Amount": "date"}
    assert source.rows('select amount, "in"[1].due, id from t', types=types) == [(Decimal("2.40"), date(2026, 3, 1), str(ID)), (None, None, None)]
    assert [("for Amount does nothing" in one, '"007" does not fit' in one) for one in source.warnings] == [(True, False), (False, True)]


@pytest.mark.parametrize("name", ["", "money", "decimal(39,2)", "decimal(2,3)", "decimal(0)", None])
def test_an_unknown_type_is_refused(source, name):
    source.produce("t", {"n": 1})
    with pytest.raises(SqlError, match="the type of n is"):
        source.rows("from t", types={"n": name})


def test_the_loop_of_the_guide_may_begin_on_an_empty_topic(source, read):
    source.create("t")
    position = schema = None
    rows = []
    for values in ([], [None], [{"id": str(ID)}], [{"id": str(ID)}]):
        if values:
            source.produce("t", *values, headers=[("chronik.types", b"id=uuid")])
        reader = read("t", after=position, schema=schema)
        rows += reader.read_all().to_pylist()
        position = reader.position
        schema = pa.ipc.read_schema(reader.schema.serialize())
    assert [row.get("id") for row in rows] == [None, str(ID), str(ID)]


@pytest.mark.parametrize("seed", range(examples(50)))
def test_a_text_becomes_exactly_its_decimal_or_is_reported(seed):
    chance = random.Random(seed)
    precision = chance.choice((1, 9, 38, 38))
    scale = chance.choice((0, precision // 3, precision))

    def digits(*counts):
        return str(chance.randrange(10 ** chance.choice(counts)))

    def text():
        fraction = chance.choice(("", f".{digits(1, 3, 12, 40)}"))
        return chance.choice(("", "-")) + digits(0, 1, 6, 26, 38, 45) + fraction + chance.choice(("", "", "", "E+3", "e-50"))

    for _ in range(40):
        texts = [text() for _ in range(chance.choice((1, 3)))]
        array, problems = convert(texts, JSON, pa.decimal128(precision, scale))
        for index, (one, found) in enumerate(zip(texts, array.to_pylist(), strict=True)):
            numerator, denominator = Decimal(one).as_integer_ratio()
            unscaled, rest = divmod(numerator * 10**scale, denominator)
            fits = not rest and abs(unscaled) < 10**precision
            assert (found, index in problems) == ((Decimal(one), False) if fits else (None, True)), one
