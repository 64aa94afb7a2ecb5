"""Pages of records, over logs with gaps."""

from random import Random

import pytest

from chronik._kafka.records.reader import Record
from gateway.console import paging
from gateway.console.paging import Pager
from tests.support.examples import examples


def reader(logs, seen):
    def read(ranges):
        for number, span in ranges.items():
            for record in logs[number]:
                if record.offset in span:
                    seen.append(record)
                    yield number, record

    return read


@pytest.mark.parametrize("seed", range(examples(40)))
def test_pages_hold_each_match_once_and_in_order(seed, monkeypatch):
    monkeypatch.setattr(paging, "RECORDS_MAX", 8)
    random, backwards = Random(seed), bool(seed % 2)
    logs, ends = {number: [] for number in range(4)}, [0] * 4
    for time_ms in range(200):
        number = random.randrange(3)
        ends[number] += random.choice([1] * 20 + [2, 500])
        logs[number].append(Record(ends[number] - 1, time_ms, None, b"", ()))
    pager = Pager(reader(logs, []), lambda _, record: record.timestamp if record.timestamp % 3 else None, backwards)
    rest, found = {number: range(end + 2) for number, end in enumerate(ends)}, []
    while rest:
        rows, rest, _ = pager.page(rest, 17, lambda: random.random() < seed / 39)
        assert len(rows) <= 17
        found += rows
    assert found == sorted((time_ms for time_ms in range(200) if time_ms % 3), reverse=backwards)


def test_a_page_of_large_records_reads_no_others():
    value, seen = bytes(10_000_000), []
    logs = {0: [Record(offset, offset, None, value, ()) for offset in range(1000)]}
    assert len(Pager(reader(logs, seen), lambda *_: 1, True).page({0: range(1000)}, 50, bool).rows) == len(seen) == 50
