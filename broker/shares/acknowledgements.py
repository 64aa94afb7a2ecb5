"""Reads the acknowledgements of ShareFetch and ShareAcknowledge as ranges with one verdict each."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from itertools import groupby
from typing import NamedTuple, Protocol

from chronik._kafka.errors import ErrorCode, KafkaError

_EVENTS = ("skipped", "accepted", "released", "rejected", "renewed")


class Verdict(IntEnum):
    """Kafka's acknowledge types. GAP: the client has found no record at the offset."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4

    @property
    def event(self) -> str:
        """Its label in metrics."""
        return _EVENTS[self]


class Acknowledgement(NamedTuple):
    first: int
    stop: int
    verdict: Verdict


class Batch(Protocol):
    first_offset: int
    last_offset: int
    acknowledge_types: list[int]


def read_acknowledgements(batches: Sequence[Batch], renewing: bool) -> list[Acknowledgement]:
    """`renewing`: the request's IsRenewAck. Raises KafkaError."""
    found: list[Acknowledgement] = []
    stop = 0
    for batch in batches:
        first, types = batch.first_offset, batch.acknowledge_types
        if not stop <= first <= batch.last_offset:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Acknowledged offsets must be in ascending order, and must not overlap.")
        if len(types) not in (1, batch.last_offset - first + 1):
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A batch needs one acknowledge type, or one for each of its offsets.")
        for kind, same in groupby(types):
            if not Verdict.GAP <= kind <= (Verdict.RENEW if renewing else Verdict.REJECT):
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"The acknowledge type {kind} is not allowed; use 0 to 3, or 4 with IsRenewAck.")
            stop = batch.last_offset + 1 if len(types) == 1 else first + len(list(same))
            found.append(Acknowledgement(first, stop, Verdict(kind)))
            first = stop
    return found
