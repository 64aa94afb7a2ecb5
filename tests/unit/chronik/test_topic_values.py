"""Each kind of type gets its values back exactly, and no data makes decoding fail in another way than with InvalidValueError."""

import re
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Literal, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from chronik import InvalidValueError, TopicError
from chronik._kafka.client.errors import RefusedError, UnreachableError
from chronik._kafka.client.retries import Backoff
from chronik._kafka.records.reader import Record
from chronik._topics.schemas import Schemas
from chronik._topics.values import Values

FIELDS = {"text": str, "number": int, "amount": Decimal, "at": datetime, "day": date, "id": UUID}
Model = pydantic.create_model("Model", **{name: (kind, ...) for name, kind in FIELDS.items()})
KINDS = [dataclass(type("Plain", (), {"__annotations__": FIELDS})), TypedDict("Typed", FIELDS), msgspec.defstruct("Struct", FIELDS.items()), Model]
NO_REGISTRY = Schemas(None)


def stored(kind, value):
    return Values("t", kind, False).encode(value, NO_REGISTRY)


def read(kind, data, headers=()):
    return Values("t", kind, False).decode(Record(0, 0, None, data, headers), 0, NO_REGISTRY)


@given(
    st.fixed_dictionaries(
        {
            "text": st.text(),
            "number": st.integers(),
            "amount": st.decimals(allow_nan=False, allow_infinity=False),
            "at": st.datetimes(timezones=st.sampled_from([None, UTC])),
            "day": st.dates(),
            "id": st.uuids(),
        }
    ),
    st.sampled_from(KINDS),
    st.sampled_from(KINDS),
)
def test_each_kind_reads_what_each_has_written(fields, writer, reader):
    found = read(reader, stored(writer, writer(**fields)))
    assert found == reader(**fields)
    assert str(found["amount"] if isinstance(found, dict) else found.amount) == str(fields["amount"])


@given(st.sampled_from([*KINDS, str, dict]), st.binary(max_size=30), st.sampled_from([b"", b"\0\0\0\0\1", b'{"text":']), st.binary(max_size=18))
def test_other_data_is_read_or_invalid(kind, data, prefix, header):
    try:
        read(kind, prefix + data, [("__value_schema_id", header)])
    except InvalidValueError as error:
        assert "offset 0 of t-0" in str(error)


@pytest.mark.parametrize("kind", [dict[str, Decimal], pydantic.RootModel[dict[str, Decimal]]])
def test_a_long_number_of_another_writer_keeps_its_digits(kind):
    value = read(kind, b'{"amount": 12345678901234567890.123456780}')
    assert str(getattr(value, "root", value)["amount"]) == "12345678901234567890.123456780"


def test_a_long_number_leaves_the_other_numbers_of_a_model_floats():
    kind = pydantic.create_model("Payment", amount=(Decimal, ...), extra=(dict, ...))
    value = read(kind, b'{"amount": 12345678901234567890.123456780, "extra": {"rate": 0.1, "sum": 0.30000000000000004}}')
    assert str(value.amount) == "12345678901234567890.123456780"
    assert [type(one) for one in value.extra.values()] == [float, float]


class Paid(pydantic.BaseModel):
    kind: Literal["paid"] = "paid"
    order_id: int = pydantic.Field(alias="orderId")


class Shipped(pydantic.BaseModel):
    kind: Literal["shipped"] = "shipped"


@dataclass
class Holder:
    paid: Paid


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Paid | Shipped, Shipped()),
        (list[Paid], [Paid(orderId=1)]),
        (Holder, Holder(Paid(orderId=1))),
        (Paid | None, None),
        (bytes, b"\0" * 6),
        (str, "é"),
    ],
)
def test_composed_types(kind, value):
    assert read(kind, stored(kind, value)) == value


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Renamed(pydantic.BaseModel):
    amount: int = pydantic.Field(0, serialization_alias="Amount")


@dataclass
class Created:
    number: int


@dataclass
class Cancelled:
    number: int


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (Created, Cancelled(1), "$ is a Cancelled, but would be read as a Created"),
        (dict[str, list[Created | Cancelled]], {"a": [Created(1), Cancelled(1)]}, "$['a'][1] is a Cancelled"),
        (Renamed, Renamed(amount=99), "$.amount would be read as another value"),
    ],
)
def test_a_value_that_would_change_is_not_sent(kind, value, message):
    with pytest.raises(InvalidValueError, match=re.escape(message)):
        stored(kind, value)


def test_plain_values_may_change_their_type():
    assert read(dict, stored(dict, {"a": (date(2027, 1, 1), Created(1))})) == {"a": ["2027-01-01", {"number": 1}]}


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Holder, Holder("text")),
        (Paid, Shipped()),
        (list[int], ["a"]),
        (str, b"a"),
        (bytes, "a"),
        (dict, {"a": object()}),
        (Login, Login(password="a")),
    ],
)
def test_a_value_that_would_not_be_read_back_is_not_sent(kind, value):
    with pytest.raises(InvalidValueError, match="the value for topic t is not a valid"):
        stored(kind, value)


def test_a_type_without_json_is_named():
    class Opaque:
        pass

    with pytest.raises(TopicError, match=r"topic t: Opaque cannot be stored as JSON.*Use a dataclass"):
        Values("t", Opaque, False).check_type()


def test_only_a_refusal_that_lasts_is_final():
    errors, away, denied = Backoff(gap_s=5), UnreachableError("away"), RefusedError("fetch", 29)
    for second in range(100):
        errors.fail(denied if second == 50 else away, second)
    assert (errors.lasting(100), errors.final(100), errors.lasting(110)) == (away, None, None)
    for second in range(200, 211):
        assert errors.final(second) is None
        errors.fail(denied, second)
    assert errors.final(211) is denied
