"""Reads fetched record batches like a read_committed consumer."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator

from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import Record, RecordError, read_batch

log = logging.getLogger("chronik")

OBJECT_BYTES = 64


class DamagedBatchError(RecordError):
    """The records of one batch cannot be read, such as after a producer has cut their compressed stream short. Other batches are not affected."""

    def __init__(self, partition: int, batch: memoryview, reason: object) -> None:
        base_offset, _, _, _, _, _, last_delta, *_ = HEADER.unpack_from(batch)
        self.partition = partition
        self.offsets = range(base_offset, base_offset + last_delta + 1)
        which = f"offset {base_offset}" if not last_delta else f"offsets {base_offset} to {self.offsets[-1]}"
        super().__init__(f"the batch with the {which} of partition {partition} cannot be read: {reason}")


OnDamage = Callable[[DamagedBatchError], None]
"""A reader calls it for each damaged batch, and goes on after the batch."""


def ignore_damage(_error: DamagedBatchError) -> None:
    """The `OnDamage` of a reader whose caller reports the missing records."""


def log_damage(topic: str) -> OnDamage:
    """Return the `OnDamage` of a reader that can do without the records."""
    return lambda error: log.warning("Skipped in topic %s: %s", topic, error)


def size_in_memory(record: Record) -> int:
    """An estimate, in bytes. Empty records and headers need memory, too."""
    headers = sum(OBJECT_BYTES + len(name) + len(value or b"") for name, value in record.headers) if record.headers else 0
    return OBJECT_BYTES + len(record.key or b"") + len(record.value or b"") + headers


def committed_records(found: PartitionData, offset: int, bytes_max: int = 1 << 62, on_damage: OnDamage | None = None) -> tuple[int, list[Record]]:
    """(next offset, records from `offset` on), without control records and aborted transactions. The fetch must be read_committed.

    Ends with the batch that reaches `bytes_max`, because a compressed response can contain a thousand times its size.
    Without `on_damage`, it ends before a damaged batch, and raises DamagedBatchError if that batch is the first.
    """
    records: list[Record] = []
    size = 0
    first_offset = offset
    for next_offset, batch in committed_batches(found):
        if batch is not None and next_offset > offset:
            try:
                more = [record for record in read_batch(batch) if record.offset >= offset]
            except RecordError as reason:
                more = []
                damage = DamagedBatchError(found.partition_index, batch, reason)
                if on_damage is not None:
                    on_damage(damage)
                elif offset > first_offset:
                    break
                else:
                    raise damage from None
            size += sum(map(size_in_memory, more))
            records += more
        offset = max(offset, next_offset)
        if size >= bytes_max:
            break
    return offset, records


def committed_batches(found: PartitionData) -> Iterator[tuple[int, memoryview | None]]:
    """Yields (the offset after a batch, the batch). None stands for a control batch or one of an aborted transaction."""
    view = memoryview(found.records or b"")
    waiting = sorted((one.first_offset, one.producer_id) for one in found.aborted_transactions or ())
    aborted: set[int] = set()
    position = 0
    while len(view) - position >= HEADER.size:
        base_offset, length, _, _, _, attributes, last_delta, _, _, producer_id, *_ = HEADER.unpack_from(view, position)
        batch = view[position : position + length + LOG_OVERHEAD_BYTES]
        if len(batch) < length + LOG_OVERHEAD_BYTES:
            break  # the last batch of a fetch may be incomplete
        while waiting and waiting[0][0] <= base_offset:
            aborted.add(waiting.pop(0)[1])
        if attributes & CONTROL_BIT:
            marker = read_marker(batch)
            if marker is not None and not marker.commit:
                aborted.discard(producer_id)
        hidden = attributes & CONTROL_BIT or (attributes & TRANSACTIONAL_BIT and producer_id in aborted)
        yield base_offset + last_delta + 1, None if hidden else batch
        position += len(batch)
