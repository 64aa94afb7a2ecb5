"""A long number in JSON keeps its digits in a Decimal, and changes no other field."""

from datetime import date
from decimal import Decimal
from typing import Any

import pydantic
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from chronik._kafka.records.reader import Record
from chronik._topics.schemas import Schemas
from chronik._topics.values import Values
from tests.unit.formats.fronts import CLASSES, PREFIX, Fronts, spelled

pytestmark = pytest.mark.area("jobs")

LONG = "12345678901234567890.123456780"


class Event(pydantic.BaseModel, strict=True):
    amount: Decimal
    loose: Any
    checked: pydantic.JsonValue
    either: float | int | Decimal = 0
    day: date = date.min


def read(data, kind=Event, headers=()):
    return Values("t", kind, False).decode(Record(0, 0, None, data, headers), 0, Schemas(None))


@given(st.lists(st.integers() | st.floats(allow_nan=False, allow_infinity=False)))
@example([175928847299117063, 0.1])
@example([0.1 + 0.2, 0.1])
@example([f"a text,{LONG}", 0.1])
def test_a_value_arrives_as_it_was_sent(payload):
    event = Event(amount=Decimal("2.40"), loose=payload, checked=payload, either=0.1 + 0.2)
    assert repr(read(Values("t", Event, False).encode(event, None))) == repr(event)


@pytest.mark.parametrize("number", [LONG, f"-{LONG}e-3", "1.500000000000000000", "9007199254740993e0", "1" * 40, "0.30000000000000004", "2.5"])
def test_the_long_number_of_another_writer_is_a_decimal_only_in_its_field(number):
    payload = f"[0.1, {LONG}]"
    event = read(f'{{"loose": {payload}, "amount": {number}, "checked": {payload}, "either": 0.1, "day": "2027-01-01"}}'.encode())
    floats = [0.1, float(LONG)]
    assert repr(event) == repr(Event(amount=Decimal(number), loose=floats, checked=floats, either=0.1, day=date(2027, 1, 1)))
    assert {type(one) for one in event.loose + event.checked} == {float}


def test_json_with_a_schema_keeps_its_digits_in_any_layout():
    fronts = Fronts("JSON", {})
    assert fronts.fields(Decimal, f'{{ "v": {LONG} }}\n'.encode()) == dict.fromkeys(CLASSES, spelled(Decimal(LONG)))
    assert fronts.topic(list[Decimal], f"[{LONG}]".encode()) == [Decimal(LONG)]


def test_a_record_without_a_value_is_none_also_with_a_schema_header():
    assert read(None, Event | None, [("__value_schema_id", PREFIX + b"\0")]) is None
