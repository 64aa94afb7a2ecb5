"""A filter finds a text however JSON has escaped it."""

import json
from random import Random

import pytest

from chronik._formats.escapes import has_word
from chronik._kafka.records.reader import Record
from gateway.live.filters import parse_filter
from tests.support.examples import examples


def escaped(character, draw):
    units = character.encode("utf-16-be").hex(" ", 2)
    numeric = "".join(f"\\u{unit}" for unit in draw.choice([units, units.upper()]).split())
    short = json.dumps(character, ensure_ascii=False)[1:-1]
    return draw.choice([numeric, short, short.replace("/", "\\/")])


def test_any_spelling_is_found():
    draw = Random(1)
    for _ in range(examples(2000)):
        word = text = "".join(draw.choices('auÜ0中😀/&"\\\n', k=5))
        for _ in range(draw.randint(1, 3)):
            text = '"' + "".join(escaped(character, draw) for character in text) + '"'
        assert has_word(text.encode(), word.lower()), text
        assert not has_word(text.encode(), word.lower() + "z")


@pytest.mark.parametrize("text", ["müller", "u00fc", "value~Müller", "key=*Müller*", "header.h~中国"])
def test_words_and_conditions_see_through_escapes(text):
    data = json.dumps({"name": "Müller 中国", "half": "\ud83d"}).encode()
    record = Record(0, 0, data, data, (("h", data),))
    assert parse_filter(text)(record)
    assert not parse_filter("value!~Müller")(record)
