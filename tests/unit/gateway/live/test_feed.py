"""Messages of the live feed: limits of rate and size, and the position in each message."""

from __future__ import annotations

from typing import Any

import pytest

from chronik._kafka.committed import committed_records
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from gateway.live import feed as module
from gateway.live.feed import Feed, Subscription
from gateway.live.filters import parse_filter

PLACE = ("orders", 0)


class FakeFetcher:
    """Returns the partition from the wanted offset, in one batch. Offsets below `first` are deleted."""

    first = 0

    def __init__(self, *_: Any) -> None:
        self.records: list[Record] = []

    def fetch(self, offsets: dict[tuple[str, int], int]) -> list[tuple[tuple[str, int], PartitionData]]:
        start = offsets[PLACE]
        if start < self.first:
            return [(PLACE, PartitionData(error_code=ErrorCode.OFFSET_OUT_OF_RANGE))]
        batch = bytes(build_batch(self.records, 0)) if start < len(self.records) else b""
        return [(PLACE, PartitionData(records=batch, aborted_transactions=[]))]

    def nearest(self, _place: object, offset: int) -> int:
        return max(offset, self.first)


@pytest.fixture
def make(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(module, "Fetcher", FakeFetcher)
    monkeypatch.setattr(Feed, "_places", lambda *_: [PLACE])
    monkeypatch.setattr(module, "list_offsets", lambda _client, places, *_: dict.fromkeys(places, 0))

    def feed(values: list[bytes], text: str = "", per_second: int = 0, start: int = 0) -> tuple[Feed, list[float]]:
        clock = [0.0]
        made = Feed(None, Subscription(("orders",), {PLACE: start}, parse_filter(text), per_second), lambda: clock[0])  # type: ignore[arg-type]
        made._fetcher.records = [Record(offset, 0, b"k", value) for offset, value in enumerate(values)]  # type: ignore[attr-defined]
        return made, clock

    return feed


def test_each_message_leads_exactly_to_its_position(make: Any) -> None:
    made, _ = make([b"x" * module.MESSAGE_BYTES, b"1", b"x" * module.MESSAGE_BYTES, b"2", b"other"], "value~[x12]", start=0)
    messages = made.messages()
    assert next(messages) == {"type": "records", "records": [], "position": {"orders-0": 0}, "skipped": 0}
    found = [next(messages) for _ in range(3)]
    assert [[row["offset"] for row in message["records"]] for message in found] == [[0], [1, 2], [3]]
    assert [message["position"]["orders-0"] for message in found] == [1, 3, 5]


def test_the_rate_is_limited_and_skipped_records_are_counted(make: Any) -> None:
    made, clock = make([b"%d" % number for number in range(100)], "value~[05]$", per_second=5)
    messages = made.messages()
    next(messages)
    assert [row["value"] for row in next(messages)["records"]] == ["0", "5", "10", "15", "20"]
    made._fetcher.records += [Record(100, 0, b"k", b"100")]
    clock[0] = 0.2  # one more is allowed
    message = next(messages)
    assert ([row["value"] for row in message["records"]], message["skipped"]) == (["100"], 0)


def test_deleted_records_are_reported(make: Any) -> None:
    made, _ = make([b"%d" % number for number in range(5)], start=1)
    made._fetcher.first = 3
    messages = made.messages()
    next(messages)
    assert next(messages) == {"type": "deleted", "topic": "orders", "partition": 0, "from": 1, "to": 3, "position": {"orders-0": 3}}
    assert [row["offset"] for row in next(messages)["records"]] == [3, 4]


def test_headers_count_for_the_limits_of_memory(make: Any) -> None:
    made, _ = make([])
    made._fetcher.records = [Record(offset, 0, None, None, [("h", b"x" * module.MESSAGE_BYTES)]) for offset in range(2)]
    messages = made.messages()
    assert [len(next(messages)["records"]) for _ in range(2)] == [0, 1]
    batch = bytes(build_batch(made._fetcher.records, 0))
    assert committed_records(PartitionData(records=batch + (2).to_bytes(8, "big") + batch[8:]), 0, 1000)[0] == 2
