"""Filters of the live feed."""

from __future__ import annotations

import pytest

from chronik._kafka.records.reader import Record
from gateway.live.filters import FilterError, parse_filter

RECORD = Record(3, 1, b"user-7", b'{"total":120.5,"city":"New York","items":[{"id":5}],"paid":true}', (("source", b"web"),))


@pytest.mark.parametrize(
    ("text", "matches"),
    [
        ("", True),
        ("YORK user-7 web", True),
        ("'new york' absent", False),
        ("$.total=120.50 $.total<120.500000000000000001", True),
        ("$.total=120.500000000000000001", False),
        ("key=user-7", True),
        ("key=user", False),
        ("key!=user-7", False),
        ("key~^user value~total", True),
        ("key~^user value~absent", False),
        ("header.source=web", True),
        ("header.source!=web", False),
        ("header.other!=web", False),  # there is no such header
        ("$.total>100 $.paid=true", True),
        ("$.total<100", False),
        ("$.city>1", False),
        ("'$.city=New York'", True),
        ("$.items[0].id=5", True),
        ("$.items[1].id!=5", False),
        ("$.items.id!=5", False),
        ("'$.items=[{\"id\":5}]'", True),
    ],
)
def test_conditions(text: str, matches: bool) -> None:
    assert parse_filter(text)(RECORD) is matches


def test_records_without_key_or_json_match_no_condition_on_them() -> None:
    record = Record(0, 0, None, b"\xff{")
    assert not parse_filter("key~.*")(record) and not parse_filter("$!=1")(record)
    assert not parse_filter("value~.*")(record._replace(value=None))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("total>5", "'total>5' is not a condition"),
        ("key~(", "'\\(' is not a regular expression: missing \\)"),
        ("$.a>x", "'x' is not a number"),
        ("$..a=1", "is not a path"),
        ("'key=a", "No closing quotation"),
        ("key=a " * 30, "30 conditions"),
        ("key=" + "a" * 3000, "3004 characters"),
    ],
)
def test_wrong_filters_are_explained(text: str, reason: str) -> None:
    with pytest.raises(FilterError, match=reason):
        parse_filter(text)


def test_backslashes_belong_to_the_expression() -> None:
    matches = parse_filter(r"value~#\d+")
    assert matches(Record(0, 0, None, b"#123")) and not matches(Record(0, 0, None, b"#d"))


def test_half_a_character_does_not_stop_the_search() -> None:
    assert parse_filter("$.a~x")(Record(0, 0, None, rb'{"a": "x\ud83d"}'))
    assert not parse_filter("value~x\ud83dy")(Record(0, 0, None, b"z"))
