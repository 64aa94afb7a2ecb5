"""Python evaluates an annotation only on request, so applications name types that do not exist at run time."""

from typing import TYPE_CHECKING

import pytest

import chronik
from chronik._topics import handlers, hooks

if TYPE_CHECKING:
    from collections.abc import Iterator
    from decimal import Decimal

    from chronik import Record

Delivery = chronik.Record


def only_value(price: Decimal) -> None: ...
def with_record(price: Decimal, source: Record[Decimal]) -> None: ...
def with_optional_record(price: Decimal, source: Record | None = None) -> None: ...
def with_alias(price: Decimal, source: Delivery | None = None) -> None: ...
def with_option(price: Decimal, discount: Decimal | None = None) -> None: ...
def with_second_value(price: Decimal, count: int) -> None: ...


@pytest.mark.parametrize(
    ("function", "expected"),
    [(only_value, False), (with_record, True), (with_optional_record, True), (with_alias, True), (with_option, False)],
)
def test_a_handler_may_name_undefined_types(function, expected, caplog):
    assert handlers.takes_record(function) == expected
    if expected:
        handlers.warn_of_second_argument(function)
    assert caplog.text == ""


def test_a_second_value_is_noticed_beside_an_undefined_type(caplog):
    handlers.warn_of_second_argument(with_second_value)
    assert "`count: int`" in caplog.text


def test_a_hook_may_name_undefined_types(monkeypatch):
    monkeypatch.setattr(hooks, "lifespans", [])
    monkeypatch.setattr(hooks, "call_hooks", [])

    @chronik.lifespan
    def pool() -> Iterator[None]:
        yield

    @chronik.around_call
    def transaction(record: Record) -> Iterator[None]:
        yield

    assert [hook.start for hook in (*hooks.lifespans, *hooks.call_hooks)] == [pool, transaction]
