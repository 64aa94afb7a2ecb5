"""Filters of the live feed."""

from __future__ import annotations

import random

import pytest

from chronik._kafka.records.reader import Record
from gateway.live.filter_syntax import FilterError
from gateway.live.filters import clues_of, parse_filter
from tests.support.examples import examples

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


HABITS = """
$.city=="{city}"
$.city === '{city}'
$.city = “{city}”
"city": "{city}"
'city': '{city}',
{{"city":"{city}","paid":true}}
city:"{city}"
$.city="{city}" AND key==user-7
$.city="{city}" and $.total>=120.5 && $.total<=120.5
$.items.0.id={id}, key=user-7
$.items[0].id= {id}
"id": {id}
"items": [{{"id": {id}}}]
key=user-7 "id":{id}
id:{id}
key:user-{user}
key=*-{user}
key=~-{user}$
key!~-8$ key<>user-8 key=user-{user}
source:{source}
$.paid={paid}
""".strip().splitlines()


@pytest.mark.parametrize("text", HABITS)
def test_what_people_type_by_habit_finds_the_record_and_no_other(text: str) -> None:
    assert parse_filter(text.format(city="New York", id=5, user=7, source="web", paid=True))(RECORD)
    assert not parse_filter(text.format(city="York", id=55, user=77, source="we", paid=False))(RECORD)


@pytest.mark.parametrize(
    ("text", "key"), [('key="=1"', b"=1"), ("key='a*'", b"a*"), ("key=a,", b"a,"), ("key=''", b""), ('a "or" b', b"a or b"), ("user:7", b"user:7")]
)
def test_text_stays_text(text: str, key: bytes) -> None:
    assert parse_filter(text)(Record(0, 0, key, None))
    assert not parse_filter(text)(Record(0, 0, b"ab", None))


@pytest.mark.parametrize("seed", range(examples(20)))
def test_any_text_is_understood_or_refused_and_its_clues_are_in_each_match(seed: int) -> None:
    source = random.Random(seed)
    pieces = ["key", "$.total", "$.city", "header.source", "id", "user-7", "web", "5", "and", "\ud83d", *" =!~<>:,*{}[]'\"“”\\", " ", "="]
    stored = b" ".join([RECORD.key, RECORD.value, b"web"]).decode().lower()
    for _ in range(300):
        text = "".join(source.choices(pieces, k=source.randint(1, 6)))
        try:
            matches = parse_filter(text)(RECORD)
        except FilterError:
            continue
        assert not matches or all(clue.text in stored for clue in clues_of(text)), text


def test_records_without_key_or_json_match_no_condition_on_them() -> None:
    record = Record(0, 0, None, b"\xff{")
    assert not parse_filter("key~.*")(record) and not parse_filter("$!=1")(record)
    assert not parse_filter("value~.*")(record._replace(value=None))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("total>5", "'total>5' is not a condition"),
        ("$.status failed", "is not a condition"),
        ("$.status:failed", "is not a condition"),
        ("key=a or key=b", "there is no 'or'"),
        ("NOT failed", "there is no 'NOT'"),
        ('"customer": {"id": 5', "JSON after .customer. is incomplete"),
        ("key~(", "'\\(' is not a regular expression: (missing \\)|unclosed group)"),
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
