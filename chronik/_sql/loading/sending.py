"""Sends encoded records, and knows at each moment which rows are stored.

One chunk is on its way at a time. So after a failure all rows before that chunk are stored, and none after it.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from chronik._kafka.client.errors import TOO_LARGE, Cause, ClientError, RefusedError, UnknownResultError
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.partition_queue import BATCH_BYTES
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.builder import Packed
from chronik._sql.loading.packing import pack, partitions_of

TICK_S = 0.5


class _Pack(NamedTuple):
    """`rows`: the places of its records in the chunk."""

    partition: int
    packed: Packed
    rows: pa.Array


class _Flight(NamedTuple):
    """The rows of the present chunk that are on their way. Until `delivery` has an element, it is unknown whether they were sent."""

    packs: list[_Pack]
    delivery: list[Delivery]


class _State(NamedTuple):
    """The progress of a load: the rows in finished chunks, and the attempts at the present one."""

    finished_rows: int = 0
    flights: tuple[_Flight, ...] = ()


class Sending:
    """Sends the chunks of a load, and accounts for each row.

    The state is replaced in single steps, so `account` is right after an interruption at any line.
    """

    def __init__(self, producer: Producer, topic: str, partitions: int) -> None:
        self._producer = producer
        self._topic = topic
        self._partitions = partitions
        self._batch_bytes = BATCH_BYTES
        self._first_turn = random.randrange(partitions)
        self._state = _State()

    def send(self, chunks: Iterable[pa.RecordBatch], on_progress: Callable[[int], None]) -> None:
        """Raises ClientError."""
        for chunk, partitions in self._placed(chunks):
            rows = pc.sort_indices(partitions)
            while len(rows):
                rows = self._attempt(list(self._packs(chunk, partitions, rows)))
            self._state = _State(self._state.finished_rows + len(chunk))
            on_progress(self._state.finished_rows)

    def preview(self, chunks: Iterable[pa.RecordBatch]) -> Iterator[tuple[int, Packed]]:
        """Yield the batches that `send` would send, each after its partition."""
        for chunk, partitions in self._placed(chunks):
            for one in self._packs(chunk, partitions, pc.sort_indices(partitions)):
                yield one.partition, one.packed

    def _placed(self, chunks: Iterable[pa.RecordBatch]) -> Iterator[tuple[pa.RecordBatch, pa.Array]]:
        """Yield each chunk with the partitions of its rows."""
        for turn, chunk in enumerate(chunks, self._first_turn):
            yield chunk, partitions_of(chunk["key"], self._partitions, turn % self._partitions)

    def _packs(self, chunk: pa.RecordBatch, partitions: pa.Array, rows: pa.Array) -> Iterable[_Pack]:
        """`rows` are sorted by partition."""
        in_order = partitions.take(rows)
        ends = pc.run_end_encode(in_order).run_ends.to_pylist()
        start = 0
        for packed in pack(chunk.take(rows), ends, self._batch_bytes, int(1000 * time.time())):
            yield _Pack(in_order[start].as_py(), packed, rows[start : start + packed.length])
            start += packed.length

    def _attempt(self, packs: list[_Pack]) -> pa.Array:
        """Returns the rows that are to be sent again, in smaller batches."""
        flight = _Flight(packs, [])
        has_ended = threading.Event()
        self._state = self._state._replace(flights=(*self._state.flights, flight))
        delivery = self._producer.send(self._topic, [one.packed for one in packs], [one.partition for one in packs], lambda _: has_ended.set())
        flight.delivery.append(delivery)
        while not has_ended.wait(TICK_S):  # an interruption of the delivery's own wait would drop records
            self._producer.give_up_overdue()
        failed = [(one, result) for one, result in zip(packs, delivery.offsets(), strict=True) if isinstance(result, Exception)]
        for partition in dict.fromkeys(one.partition for one, _ in failed):
            first, error = next(pair for pair in failed if pair[0].partition == partition)
            if isinstance(error, RefusedError) and error.cause is Cause.NO_TOPIC:
                raise ClientError(f"topic {self._topic} was deleted while it was written")
            if not (isinstance(error, RefusedError) and error.code in TOO_LARGE):
                raise error
            size_bytes = len(first.packed.value or b"")
            if len(first.rows) == 1:
                row = self._state.finished_rows + first.rows[0].as_py() + 1
                raise RefusedError(f"row {row}, with {size_bytes} bytes", error.code)
            self._batch_bytes = min(self._batch_bytes, size_bytes // 2)
        return pa.concat_arrays([packs[0].rows[:0], *(one.rows for one, _ in failed)])

    def account(self) -> tuple[list[range], list[range]]:
        """The rows that are stored, and those that may be. Waits for the records that are on their way."""
        finished, flights = self._state
        stored: list[int] = []
        unknown: list[int] = []
        for packs, deliveries in flights:
            results: list[int | Exception] = [UnknownResultError("")] * len(packs)
            for delivery in deliveries:
                delivery.wait()
                results = delivery.offsets()
            doubted: set[int] = set()
            for one, result in zip(packs, results, strict=True):
                if not isinstance(result, Exception):
                    stored += one.rows.to_pylist()
                elif isinstance(result, UnknownResultError) and not (deliveries and one.partition in doubted):
                    doubted.add(one.partition)  # a partition has one batch on its way
                    unknown += one.rows.to_pylist()
        return _ranges([range(finished)] if finished else [], finished, stored), _ranges([], finished, unknown)


def _ranges(found: list[range], first: int, rows: list[int]) -> list[range]:
    for row in sorted(rows):
        if found and found[-1].stop == first + row:
            found[-1] = range(found[-1].start, first + row + 1)
        else:
            found.append(range(first + row, first + row + 1))
    return found
