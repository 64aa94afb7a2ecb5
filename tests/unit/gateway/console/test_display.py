"""Searches in decoded records, and the views of binary data."""

from random import Random
from unittest.mock import MagicMock

import pytest

from chronik._kafka.records.reader import Record
from gateway.console.display import Display
from gateway.live.filters import parse_filter
from tests.unit.gateway.registry.schemas import EVERYTHING, VALUE, codec


def avro_display():
    display = Display(MagicMock())
    display._codec = MagicMock(wraps=codec("AVRO", EVERYTHING))
    return display, Record(0, 0, b"user-7", display._codec.encode(VALUE | {"o": "Zürich Main station", "d": -1.5e30}, 1))


def test_every_part_of_the_shown_text_is_found():
    display, record = avro_display()
    text, chance = display.show(record, "value", 1000)["text"].lower(), Random(1)
    for start in range(len(text)):
        for length in chance.sample(range(1, 12), 5):
            assert display.contains(record, "value", text[start : start + length])


def test_a_search_by_key_or_word_decodes_no_other_records():
    display, record = avro_display()
    assert not any(parse_filter(text, display)(record) for text in ("key=other", "geneva", "$.e=B key=other"))
    display._codec.decode.assert_not_called()


@pytest.mark.parametrize("view", ["integer", "msgpack"])
def test_data_of_another_format_is_shown_as_it_is(view):
    shown = Display(MagicMock(), value_view=view).show(Record(0, 0, None, b"abc"), "value", 100)
    assert (shown["format"], shown["text"]) == ("text", "abc") and shown["problem"]
