"""Reads single records of a topic from a backup, without restoring it. Loop thread only."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from functools import partial

from broker.backup.archive import Chain, Damaged
from broker.backup.restore.topic.allowance import Allowance
from broker.backup.restore.topic.reading import ChainReader
from broker.remote.requests import Requests
from chronik._kafka.records.reader import Record, RecordError, read_batches


async def records_of(chain: Chain, requests: Requests, wanted: Callable[[Record], bool]) -> list[Record]:
    """The `wanted` records of a partition without transactions, in order. `wanted` runs on a thread. Raises like `ChainReader`."""
    reader = ChainReader(requests, chain, Allowance(requests.memory))
    head = await reader.head()
    offset = head.start_offset
    found: list[Record] = []
    async with aclosing(reader.stretches(head, offset)) as stretches:
        async for stretch in stretches:
            found += await requests.on_thread(partial(_select, stretch.batches, offset, wanted))
            offset = max(offset, stretch.end_offset)
    return found


def _select(batches: memoryview, offset: int, wanted: Callable[[Record], bool]) -> list[Record]:
    try:
        return [record for record in read_batches(batches) if record.offset >= offset and wanted(record)]
    except RecordError as error:
        raise Damaged(f"a batch after offset {offset} cannot be read: {error}") from error
