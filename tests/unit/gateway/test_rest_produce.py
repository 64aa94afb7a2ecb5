"""JSON records are copied from the request where that gives the same bytes as converting them."""

import json
from random import Random

import pytest

from gateway.rest.bodies import parse
from gateway.rest.errors import RestError
from gateway.rest.formats import Converter
from gateway.rest.produce_v2 import _Body, _copyable, _encode
from tests.support.examples import examples

VALUES = [
    "null",
    "1.10",
    "1E+400",
    "1" * 40,
    '"ä \\n\\"\\\\"',
    '"\\u00e4"',
    '"a\\/b"',
    '{ "a" : [ 1 ,\r\n{ } ] }',
    '"null"',
    "NaN",
    "01",
    '"\t"',
    "[1,]",
]


def records_of(body):
    parts = [_encode(Converter(None, None, False), body, "t", "json", part)[1] for part in ("key", "value")]
    return parts, [one.partition for one in body.records]


@pytest.mark.parametrize("seed", range(examples(3)))
def test_copied_records_equal_converted_ones(seed):
    draw, copied = Random(seed), 0
    for _ in range(300):
        fields = {"key": draw.choice(VALUES), "value": draw.choice(VALUES), "partition": draw.choice(["1", '"2"', "null", "-1"]), "other": "1"}
        record = ", ".join(f"{json.dumps(name)}: {value}" for name, value in fields.items() if draw.random() < (0.1 if name == "other" else 0.7))
        data = f'{{"records": [{{{record}}}]}}'.encode(draw.choice(["utf-8"] * 5 + ["utf-8-sig", "utf-16", "latin-1"]))
        try:
            expected = records_of(parse(data, _Body))
        except RestError:
            expected = None
        if (body := _copyable(data)) is not None:
            copied += 1
            assert records_of(body) == expected, data
    assert copied > 30
