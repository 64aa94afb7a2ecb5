"""A search with a sieve finds what one that decodes every record finds."""

from contextlib import nullcontext
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from gateway.console import paging, reading
from gateway.console.display import Display
from gateway.console.paging import Pager
from gateway.live.filters import clues_of, parse_filter
from tests.support.examples import examples
from tests.unit.gateway.registry.harness import record
from tests.unit.gateway.registry.schemas import codec

SCHEMA = record(text="string", number="long", state={"type": "enum", "name": "E", "symbols": ["OPEN", "SHUT"]})
TEXTS = ["Zürich", "zurich", "\N{KELVIN SIGN}ilo", "kilo", "TAXİ", "a b", "", "x" * 200, "12", "open"]
TEXTS += [r"Z\u00fcrich", r"\u212Ailo", r"ki\u006Co", r"TAX\u0130", r"a\/b", r"k\\u0069lo"]
FILTERS = [
    "a/b",
    "rich",
    "ZÜRICH",
    "ü",
    "kilo",
    "taxi",
    "'a b'",
    "12",
    "shut",
    "text",
    "key=kilo",
    "key=",
    "value=Zürich",
    "header.h=kilo",
    "key!=kilo",
    "6b",
]
FILTERS += ["kilo key=12", "$.number=12", """'key={"text": "12", "number": 12, "state": "OPEN"}'"""]


def serve(monkeypatch, batches):
    """Each fetch returns up to three batches."""

    def fetch(offsets):
        ((place, offset),) = offsets.items()
        records = b"".join([batch for end, batch in batches if end > offset][:3])
        return [(place, SimpleNamespace(error_code=0, last_stable_offset=batches[-1][0], records=records, aborted_transactions=None))]

    monkeypatch.setattr(reading, "Fetcher", lambda *_: nullcontext(SimpleNamespace(fetch=fetch)))
    return lambda ranges, sieve=None: reading.read_ranges(SimpleNamespace(seconds=600), "t", ranges, pytest.fail, sieve)


def display_for(view="auto"):
    display = Display(MagicMock(), key_view=view)
    display._codec = codec("AVRO", SCHEMA)
    return display


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(4)))
def test_no_match_is_ruled_out(seed, monkeypatch):
    monkeypatch.setattr(paging, "RECORDS_MAX", 100)
    draw, display, records, batches, end = Random(seed), display_for("hex" if seed == 3 else "auto"), [], [], 0

    def field(part, headers):
        text = draw.choice(TEXTS)
        avro = display._codec.encode({"text": text, "number": draw.choice([12, 7]), "state": draw.choice(["OPEN", "SHUT"])}, 1)
        if draw.random() < 0.1:
            headers.append((f"__{part}_schema_id", avro[:5]))
            return avro[5:]
        return draw.choice([avro, avro[:-1], text.encode(), text.encode(), b"\0\0\0\0\7" + text.encode(), None])

    for _ in range(7):
        end, batch = end + draw.choice([0, 0, 50]), []
        for _ in range(draw.choice([1, 4, 20, 70])):
            headers = draw.choice([[], [], [("h", draw.choice(TEXTS).encode())]])
            batch.append(Record(end + len(batch), draw.randrange(99_999), field("key", headers), field("value", headers), headers))
        batches.append((end + len(batch), build_batch(batch, draw.choice([0, 4]), base_offset=end)))
        records, end = records + batch, end + len(batch)
    read, backwards, span = serve(monkeypatch, batches), bool(seed % 2), range(seed, end - seed)
    records = [one for one in records if one.offset in span]
    for text in FILTERS:
        matches = parse_filter(text, display)
        pager = Pager(partial(read, sieve=display.sieve(clues_of(text))), lambda _, one, fits=matches: one.offset if fits(one) else None, backwards)
        rest, found, scanned = {0: span}, [], 0
        while rest:
            rows, rest, count = pager.page(rest, 50, lambda: draw.random() < 0.1)
            found, scanned = found + rows, scanned + count
        assert (found, scanned) == (sorted((one.offset for one in records if matches(one)), reverse=backwards), len(records)), text


@pytest.mark.parametrize("text", ["key=k-77", "zürich-77"])
def test_only_suspects_are_built(text, monkeypatch):
    display = display_for()
    values = [display._codec.encode({"text": f"Zürich-{number}", "number": 1, "state": "OPEN"}, 1) for number in range(100)]
    read = serve(monkeypatch, [(100, build_batch([Record(0, 0, b"k-%d" % number, value) for number, value in enumerate(values)]))])
    assert [one.offset for _, one in read({0: range(100)}, display.sieve(clues_of(text))) if isinstance(one, Record)] == [77]
