"""Single records are found in a batch without parsing the others."""

from random import Random

import pytest

from chronik._jobs.client.records import _Batch
from chronik._kafka.records.builder import build_batch, rebuilt
from chronik._kafka.records.reader import OpenBatch, Record, read_batch
from chronik._kafka.records.record_scan import record_positions


def compacted(batch, random):
    """The batch without some of its records."""
    opened = OpenBatch(batch)
    positions = record_positions(opened.data, opened.count)
    kept = sorted(random.sample(range(opened.count), opened.count // 2))
    shorter = bytearray(rebuilt(batch, 0, b"".join(opened.data[positions[place] : positions[place + 1]] for place in kept), 0))
    shorter[57:61] = len(kept).to_bytes(4)
    return shorter


@pytest.mark.parametrize("seed", range(20))
def test_it_finds_the_same_records_as_a_whole_read(seed):
    random = Random(seed)
    batch = build_batch([Record(0, 1, b"%d" % number, bytes(random.choice([0, 70, 9_000]))) for number in range(40)])
    batch = compacted(batch, random) if seed % 2 else batch
    whole = list(read_batch(batch))
    found = _Batch(memoryview(batch))
    ends = sorted(random.sample(range(41), 12))
    for first, stop in zip(ends[::2], ends[1::2], strict=True):
        assert found.records(first, stop) == [record for record in whole if first <= record.offset < stop]


def test_the_jobs_of_a_damaged_batch_have_no_content():
    batch = build_batch([Record(0, 1, b"key", b"value")] * 3)
    damaged = rebuilt(batch, 0, OpenBatch(batch).data[:-4], 0)
    assert _Batch(memoryview(damaged)).records(2, 3) == [Record(2, -1, None, None)]
