"""How long the built-in reader waits for brokers that answer without records."""

from types import SimpleNamespace

import pytest

from chronik._kafka.client.administration.offsets import EARLIEST
from chronik._kafka.client.consuming import reader as consumer
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record

PLACE = ("orders", 0)
WAIT_S, TIMEOUT_S = 0.5, 30


def reader_of(monkeypatch, responses):
    """Each response takes WAIT_S, and is a record, an empty answer or a throttled one."""
    clock, left = SimpleNamespace(now_s=0.0), iter(responses)

    def fetch(fetcher, offsets):
        clock.now_s += WAIT_S
        kind = next(left)
        fetcher.throttled = kind == "throttled"
        records = bytes(build_batch([Record(0, 0, None, b"x")], base_offset=offsets[PLACE])) if kind == "record" else b""
        return [] if fetcher.throttled else [(PLACE, PartitionData(records=records))]

    monkeypatch.setattr(consumer, "monotonic", lambda: clock.now_s)
    monkeypatch.setattr(consumer.Fetcher, "fetch", fetch)
    monkeypatch.setattr(consumer, "list_offsets", lambda _, wanted, *__: {PLACE: 0 if wanted[PLACE] == EARLIEST else 2})
    return consumer.Reader(SimpleNamespace(seconds=TIMEOUT_S, topic=lambda _: SimpleNamespace(topic_id=b"id")), "orders", [0]), clock


@pytest.mark.parametrize("pause", [["empty"] * 60, ["throttled"] * 200 + ["empty"]])
def test_each_record_may_take_the_whole_timeout_and_any_throttling(monkeypatch, pause):
    reader, _ = reader_of(monkeypatch, [*pause, "record"] * 2)
    assert [record.offset for found in reader.read({0: 0}, follow=False) for _, record in found] == [0, 1]


def test_a_slow_caller_does_not_use_up_the_timeout(monkeypatch):
    reader, clock = reader_of(monkeypatch, ["record", "empty", "record"])
    batches = reader.read({0: 0}, follow=False)
    next(batches)
    clock.now_s += 10 * TIMEOUT_S
    assert [record.offset for found in batches for _, record in found] == [1]


def test_missing_records_are_an_error_after_the_timeout(monkeypatch):
    reader, _ = reader_of(monkeypatch, ["record"] + ["empty"] * 61)
    with pytest.raises(RefusedError, match="orders-0 from offset 1 for 30 s"):
        list(reader.read({0: 0}, follow=False))
