"""Each kind of type gets its values back exactly, and no data makes decoding fail in another way than with InvalidValueError."""

import re
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest
import typing_extensions
from django.db.models import IntegerChoices, TextChoices
from django.utils.functional import lazy, lazystr
from django.utils.safestring import mark_safe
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


class Size(TextChoices):
    SMALL = "s", lazystr("small")


class Floor(IntegerChoices):
    FIRST = 1


def subclass(base):
    return type("Own", (base,), {"__str__": lambda self: "not its value"})


@pytest.mark.parametrize("library", ["msgspec", "pydantic"])
@pytest.mark.parametrize(
    ("value", "plain"),
    [
        (mark_safe("<p>é</p>"), "<p>é</p>"),
        (lazystr("later"), "later"),
        (lazy(mark_safe, str)("<p>"), "<p>"),
        (Size.SMALL, "s"),
        (Size.SMALL.label, "small"),
        (Floor.FIRST, 1),
        (subclass(str)("text"), "text"),
        (subclass(int)(7), 7),
        (subclass(float)(0.5), 0.5),
        (subclass(bytes)(b"raw"), b"raw"),
        (type("Own", (Decimal,), {})("2.40"), Decimal("2.40")),
        (subclass(datetime)(2030, 1, 2, 3, tzinfo=UTC), datetime(2030, 1, 2, 3, tzinfo=UTC)),
        (subclass(date)(2030, 1, 2), date(2030, 1, 2)),
        (subclass(time)(3, 4), time(3, 4)),
        (subclass(timedelta)(3), timedelta(3)),
    ],
    ids=range(15),
)
def test_a_subclass_or_lazy_text_arrives_as_the_plain_value(library, value, plain, caplog):
    other = {"paid": Paid | None} if library == "pydantic" else {}
    kind = typing_extensions.TypedDict("Kind", {"field": type(plain), **other}, total=False)
    found = read(kind, stored(kind, {"field": value}))["field"]
    assert (found, type(found)) == (plain, type(plain))
    assert not caplog.messages


def test_texts_of_django_are_keys_and_whole_values():
    assert read(dict, stored(dict, {mark_safe("a"): [lazystr("b")]})) == {"a": ["b"]}
    assert [stored(str, one) for one in (mark_safe("a"), lazystr("b"), Size.SMALL)] == [b"a", b"b", b"s"]


def test_a_time_with_nanoseconds_is_not_rounded():
    pandas = pytest.importorskip("pandas")
    assert read(list[datetime], stored(list[datetime], [pandas.Timestamp("2030-01-02")])) == [datetime(2030, 1, 2)]
    with pytest.raises(InvalidValueError, match="nanoseconds"):
        stored(list[datetime], [pandas.Timestamp("2030-01-02 00:00:00.000000001")])


@dataclass
class Mail:
    context: dict[str, Any]


class MailModel(pydantic.BaseModel):
    context: dict[str, Any]


@pytest.mark.parametrize("kind", [Mail, MailModel])
@pytest.mark.parametrize(
    ("content", "change"),
    [
        (b"secret", "is sent as bytes, but arrives as str"),
        (datetime(2030, 1, 2), "is sent as datetime, but arrives as str"),
        (Decimal("2.40"), "is sent as Decimal, but arrives as str"),
        (float("nan"), "is sent as float, but arrives as None"),
        ((1, 2), "is sent as tuple, but arrives as list"),
        ({1}, "is sent as set, but arrives as list"),
        (Created(1), "is sent as Created, but arrives as dict"),
        ({1: "one"}, "has a key of type int, which arrives as str"),
    ],
)
def test_a_field_that_loses_its_type_gets_one_warning(kind, content, change, caplog):
    values = Values("t", kind, False)
    for name in ("first", "second"):
        values.encode(kind(context={"plain": [1, "a", None], name: content}), NO_REGISTRY)
    (message,) = caplog.messages
    assert f"topic t, $.context['first'] {change}." in message
    assert "secret" not in message


def test_a_key_that_a_typed_dict_lacks_gets_a_warning(caplog):
    stored(TypedDict("Short", {"kept": int}), {"kept": 1, "lost": 2})
    assert "$['lost'] is not declared" in caplog.text


def test_a_value_that_gains_its_declared_type_gets_no_warning(caplog):
    stored(Created, {"number": 1})
    stored(dict[int, Decimal], {"1": "2.40"})
    assert not caplog.messages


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
