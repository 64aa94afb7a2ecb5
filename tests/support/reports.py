"""Compares the delivery reports of librdkafka with the log."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

Stored = tuple[int, int, bytes]
"""(partition, offset, value)"""


class Reports:
    """The delivery reports for one topic; pass it as `on_delivery`.

    A report may lack its offset: librdkafka concludes from the success of a batch that the failed one before it is stored.
    The record must then be in the reported partition.
    """

    def __init__(self) -> None:
        self.delivered: list[tuple[int, int | None, bytes]] = []
        self.failed: list[str] = []

    def __call__(self, error: Any, message: Any) -> None:
        if error is None:
            self.delivered.append((message.partition(), message.offset(), message.value()))
        else:
            self.failed.append(f"{message.topic()}-{message.partition()}: a record was not accepted: {error}")

    def problems(self, log: Iterable[Stored]) -> list[str]:
        """The failed deliveries, and the reports that `log` contradicts."""
        return self.failed + wrong_reports(self.delivered, log)


def wrong_reports(delivered: Iterable[tuple[int, int | None, bytes]], log: Iterable[Stored]) -> list[str]:
    """One line for each of the first ten reports whose record is not where it says."""
    places: dict[bytes, set[tuple[int, int]]] = {}
    for partition, offset, value in log:
        places.setdefault(value, set()).add((partition, offset))
    found = []
    for partition, offset, value in delivered:
        stored = places.get(value, set())
        is_right = (partition, offset) in stored if offset is not None else any(partition == one for one, _ in stored)
        if not is_right:
            found.append(f"{value[:20]!r} was reported in partition {partition} at offset {offset}, but is stored at {sorted(stored) or 'no place'}")
    return found[:10]
