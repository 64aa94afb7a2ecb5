"""The JSON forms of Avro data: Avro's JSON encoding, with the changes of a `JsonForm`."""

from __future__ import annotations

import re
from contextvars import ContextVar
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import cached_property
from typing import Any, Self

from chronik._formats import avro_reader
from chronik._formats.avro import AvroType
from chronik._formats.avro_reader import Read
from chronik._formats.avro_writer import AvroWriter, Choose, Convert, Write, check_range
from chronik._formats.errors import UnwritableError
from chronik._formats.numbers import DIGITS_MAX, decimal_of, exact_float, json_float, nearest_float, shortest_single
from gateway.registry.errors import DataError
from gateway.registry.formats.api import Budget
from gateway.registry.formats.json_form import JsonForm

VALUES_MAX = 2_000_000
LONG_DIGITS_MAX = 19
_DECIMAL_TEXT = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_budget: ContextVar[Budget] = ContextVar("budget")
"""Of the value that this thread reads or writes. The compiled functions are shared between threads."""


class AvroJson:
    """Converts between the data of one schema and one JSON form. Raises DataError, and RecursionError for too many values."""

    def __init__(self, root: AvroType, form: JsonForm) -> None:
        self._root = root
        self._form = form

    @cached_property
    def _read(self) -> Read:
        return avro_reader.compile_reader(self._root, self)

    @cached_property
    def _write(self) -> Write:
        return _JsonWriter(self._form).compile(self._root)

    def decode(self, data: bytes) -> Any:
        _budget.set(Budget(min(VALUES_MAX, 10_000 + 20 * len(data))))
        try:
            return avro_reader.decode(self._read, data)
        except ValueError as error:
            raise DataError(str(error)) from None

    def encode(self, value: Any) -> bytes:
        _budget.set(Budget(VALUES_MAX))
        try:
            return self._write(value)
        except UnwritableError as error:
            raise DataError(f"${error.place}: {error}") from None

    def inside(self, name: str | None) -> Self:
        return self

    def adapt(self, avro: AvroType, read: Read, union: AvroType | None) -> Read:
        show = self._shown(avro)
        is_named = union is not None and avro.kind != "null" and self._names_branches(union)

        def counted(data: bytes, at: int) -> tuple[Any, int]:
            _budget.get().spend()
            value, at = read(data, at)
            return {avro.name: show(value)} if is_named else show(value), at

        return read if avro.kind == "union" else counted

    def _names_branches(self, union: AvroType) -> bool:
        if self._form is JsonForm.STANDARD:
            return union is not self._root  # Confluent's proxy sees only the value of a union that is the whole schema
        return self._form is JsonForm.NAMED_BRANCHES or _has_several_types(union)

    def _shown(self, avro: AvroType) -> Convert:
        if _is_decimal(avro) and self._form is not JsonForm.STANDARD:
            return lambda data: format(decimal_of(data, avro.scale), "f")
        match avro.kind:
            case "bytes" | "fixed":
                return lambda data: data.decode("latin-1")
            case "int" | "long":
                return lambda number: check_range(number, avro.kind)
            case "float":
                return lambda number: json_float(shortest_single(number))
            case "double":
                return json_float
        return lambda value: value


class LimitedWriter(AvroWriter):
    """A writer whose work is limited. Nested unions and defaults can make it exponential."""

    def compile(self, avro: AvroType) -> Write:
        write = super().compile(avro)

        def counted(value: Any) -> bytes:
            _budget.get().spend()
            return write(value)

        return counted

    def accepts(self, value: Any, avro: AvroType) -> bool:
        _budget.set(Budget(VALUES_MAX))
        try:
            self.compile(avro)(value)
        except UnwritableError, RecursionError:
            return False
        return True


class _JsonWriter(LimitedWriter):
    def __init__(self, form: JsonForm) -> None:
        super().__init__(defaults=LimitedWriter())
        self._is_standard = form is JsonForm.STANDARD

    def converter(self, avro: AvroType) -> Convert:
        convert = super().converter(avro)
        if avro.kind in ("float", "double"):
            stored = nearest_float if self._is_standard else exact_float
            return lambda value: stored(value, avro.kind) if _is_number(value) else convert(value)
        if avro.kind in ("int", "long") and self._is_standard:
            return lambda value: convert(int(value) if _is_whole(value) else value)
        if _is_decimal(avro):
            return lambda value: _text_bytes(value, avro) if self._is_standard and isinstance(value, str) else _decimal_bytes(value, avro)
        return convert

    def chooser(self, union: AvroType) -> Choose:
        """The form that `AvroJson.decode` returns is tried first."""
        plain = super().chooser(union)
        prefers_names = self._is_standard or _has_several_types(union)

        def choose(value: Any) -> list[tuple[int, Any]]:
            if not isinstance(value, dict) or len(value) != 1:
                return plain(value)
            named = [(index, value[one.name]) for index, one in enumerate(union.inner) if one.name in value]
            return named + plain(value) if prefers_names else plain(value) + named

        return choose

    def check_unknown_fields(self, record: AvroType, value: dict[str, Any]) -> None:
        is_complete = record.fields.keys() <= value.keys()  # beside a missing field, an unknown one is likely its misspelling
        if not (self._is_standard and is_complete):
            raise UnwritableError(f"{record.name} has no such field", min(value.keys() - record.fields.keys()))


def _is_decimal(avro: AvroType) -> bool:
    return avro.is_decimal and max(avro.precision, avro.size) <= DIGITS_MAX


def _has_several_types(union: AvroType) -> bool:
    return sum(one.kind != "null" for one in union.inner[:3]) > 1  # at most one branch is null


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def _is_whole(value: Any) -> bool:
    """A number such as 1.0 or 1e3, of a size that `int` can convert at once."""
    return isinstance(value, Decimal) and value.is_finite() and value.adjusted() < LONG_DIGITS_MAX and value == value.to_integral_value()


def _text_bytes(text: str, avro: AvroType) -> bytes:
    """Refuses a text that can only be meant as digits, because its bytes are no decimal of this type."""
    data = text.encode("latin-1")
    if _DECIMAL_TEXT.fullmatch(text) and int.from_bytes(data) >= 10**avro.precision:
        advice = "send its bytes as a text or its value as a number, or set rest_proxy_forms to 0.3.0"
        raise UnwritableError(f'the bytes of the text "{text[:60]}" exceed the precision of the decimal; {advice}')
    return data


def _decimal_bytes(value: Any, avro: AvroType) -> bytes:
    exact = Context(prec=avro.precision, traps=[Inexact, InvalidOperation])
    unscaled = int(exact.quantize(exact.scaleb(Decimal(str(value)), avro.scale), Decimal(1)))
    return unscaled.to_bytes(avro.size or unscaled.bit_length() // 8 + 1, signed=True)
