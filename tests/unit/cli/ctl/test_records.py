"""Records on the command line: lines, JSON, keys, times."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime, timedelta, timezone

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kafka.partitioner.default import murmur2 as java_murmur2

from chronik._formats.json_records import to_json
from chronik._kafka.client.producing.partitioner import murmur2
from chronik._kafka.records.reader import Record
from chronik._values.lines import read_lines
from cli.ctl.bench import percentile
from cli.ctl.exits import CommandError, Exit
from cli.ctl.records import LineParser, to_line
from cli.ctl.times import parse_time

NOW = datetime(2026, 12, 17, 12, 0, tzinfo=timezone(timedelta(hours=1)))
DATA = st.none() | st.binary(max_size=8) | st.text(max_size=8).map(str.encode)


def parser(key: str | None = None, separator: str | None = None, as_json: bool = False) -> LineParser:
    return LineParser(5, key, [("source", "test")] if not as_json else [], separator, as_json, print)


@given(DATA, DATA, st.lists(st.tuples(st.text(max_size=5), DATA), max_size=3))
def test_json_of_a_consumed_record_can_be_produced(key: bytes | None, value: bytes | None, headers: list[tuple[str, bytes | None]]) -> None:
    record = Record(0, 1_700_000_000_000, key, value, tuple(headers))
    assert parser(as_json=True).parse(json.dumps(to_json(3, record)).encode()) == (record, 3, None)


def test_keys_come_from_the_flag_or_from_the_line() -> None:
    headers = (("source", b"test"),)
    assert parser().parse(b"a:b").record == Record(0, 5, None, b"a:b", headers)
    assert parser(key="k").parse(b"a").record == Record(0, 5, b"k", b"a", headers)
    assert parser(separator=":").parse(b"a:b:c").record == Record(0, 5, b"a", b"b:c", headers)


@pytest.mark.parametrize(
    ("as_json", "line"), [(False, b"no key"), (True, b"{"), (True, b"[]"), (True, b'{"headers": [{}]}'), (True, b'{"key_base64": "?"}')]
)
def test_an_invalid_line_is_named(as_json: bool, line: bytes) -> None:
    found = parser(separator=None if as_json else ":", as_json=as_json)
    found.parse(b'{"value": "a"}' if as_json else b"a:b")
    with pytest.raises(CommandError, match="line 2") as caught:
        found.parse(line)
    assert caught.value.code == Exit.USAGE


def test_an_object_as_value_is_written_as_json() -> None:
    assert parser(as_json=True).parse(b'{"value": {"total": 1}}').record.value == b'{"total":1}'


def test_lines_are_found_in_any_input() -> None:
    assert [line for lines in read_lines(io.BytesIO(b"a\n\nb")) for line in lines] == [b"a", b"", b"b"]
    assert list(read_lines(io.BytesIO(b""))) == []


def test_fields_are_printed_before_the_value() -> None:
    record = Record(7, -1, b"k", None, (("a", b"1"), ("b", None)))
    assert to_line(2, record, ()) == b"null\n"
    assert to_line(2, record, ("partition", "offset", "time", "key", "headers")) == b"2\t7\t-\tk\ta=1,b=\tnull\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-12-17T12:00", NOW),
        ("2026-12-17T12:00Z", datetime(2026, 12, 17, 12, 0, tzinfo=UTC)),
        ("2026-12-17", NOW - timedelta(hours=12)),
        ("30m", NOW - timedelta(minutes=30)),
        ("2d", NOW - timedelta(days=2)),
        (str(int(NOW.timestamp() * 1000)), NOW),
    ],
)
def test_times(text: str, expected: datetime) -> None:
    assert parse_time(text, NOW) == expected.timestamp() * 1000


@pytest.mark.parametrize("text", ["yesterday", "", "5", "30M", "202612170930", "2026-12-17+01:00", "01/02/2026", "1" * 19])
def test_an_invalid_time_is_refused(text: str) -> None:
    with pytest.raises(CommandError, match="is not a time"):
        parse_time(text, NOW)


def test_percentiles() -> None:
    assert [percentile([3, 1, 2, 4], percent) for percent in (1, 50, 51, 99, 100)] == [1, 2, 3, 4, 4]
    assert percentile([7], 50) == 7


@given(st.binary(max_size=20))
def test_keys_have_the_partition_that_java_clients_choose(key: bytes) -> None:
    assert murmur2(key) == java_murmur2(key) & 0xFFFFFFFF
