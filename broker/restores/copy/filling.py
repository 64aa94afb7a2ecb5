"""Fills one partition of a restored topic, on its leader. Loop thread only.

The batches enter the log as those of a mirror do, with their offsets. The end of the log is the position, so any later leader just goes on. At the
end, markers close the open transactions, and the partition forgets the old producers. `appending.py` ends it in another way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from contextlib import aclosing

from msgspec.structs import replace

from broker.backup.archive import Damaged
from broker.backup.saved.batches import ChainReader, Stretch, position_of
from broker.partition.copy_state import PROMOTED
from broker.partition.copy_writer import CopyWriter
from broker.partition.partition import Partition
from chronik._kafka.records.copied import DamagedBatchError, UnusableBatchError

POLL_S = 0.01


class Interrupted(Exception):
    """The end of an attempt: this replica no longer leads, or the restore has ended."""


class Filler:
    """Appends batches to one restored partition, during the term of `writer`. Afterwards its methods raise Interrupted.

    `wanted()`: whether the task still runs.
    `hold_ms(size_bytes)`: how long to wait before asking again, or 0 if the node may write so much more now.
    """

    def __init__(self, partition: Partition, writer: CopyWriter, wanted: Callable[[], bool], hold_ms: Callable[[int], int]) -> None:
        self._partition = partition
        self._writer = writer
        self._wanted = wanted
        self._hold_ms = hold_ms

    async def promote(self, committed: Container[int]) -> None:
        """Return when the partition is whole. `committed`: see `Manifest`."""
        while self._partition.copy_state.phase != PROMOTED:
            self._writer.promote(self._partition.last_stable_offset, committed)
            await self.pause()

    async def copy(self, reader: ChainReader, ancestors: tuple[tuple[bytes, int], ...]) -> None:
        """Append what is missing of the backup. `ancestors`: see `CopyState`. Raises the errors of `reader`."""
        writer = self._writer
        if not writer.copying or writer.state.keeps_producers:
            return
        head = await reader.head()
        self.check_current()
        writer.change(replace(writer.state, start_offset=head.start_offset, ancestors=ancestors))
        async with aclosing(reader.stretches(head, self._position)) as stretches:
            async for stretch in stretches:
                earlier_end = writer.end_offset
                await self.append(stretch)
                del stretch  # the reader may wait long for the next one
                await self.wait_applied(earlier_end)  # so the slowest part of a majority sets the pace
        self._skip_to(head.start_offset)

    @property
    def _position(self) -> int:
        """The batch that contains the log start may begin below it."""
        return max(self._writer.end_offset, self._writer.state.start_offset)

    async def append(self, stretch: Stretch) -> None:
        """Append the batches that the partition lacks. Raises Damaged."""
        try:
            await self._append(stretch)
        except (DamagedBatchError, UnusableBatchError) as error:
            raise Damaged(str(error)) from error

    async def _append(self, stretch: Stretch) -> None:
        if stretch.lost:
            await self._check_no_transaction()
        batches = stretch.batches[position_of(stretch.batches, self._position) :]
        while batches:
            self.check_current()
            run = self._writer.next_run(batches, one_batch=False)
            if run is None:
                raise Damaged(f"the batch after offset {self._position} is cut off")
            await self._admit(run.read_bytes)
            self.check_current()
            self._writer.append(run)
            batches = batches[run.read_bytes :]
        if stretch.end_offset > self._position:
            self._skip_to(stretch.end_offset)

    def _skip_to(self, offset: int) -> None:
        self.check_current()
        if offset > self._writer.end_offset:
            self._writer.skip_to(offset)

    async def _admit(self, size_bytes: int) -> None:
        await asyncio.sleep(0)  # other work runs between two runs of batches
        while hold_ms := self._hold_ms(size_bytes):
            self.check_current()
            await asyncio.sleep(hold_ms / 1000)

    async def _check_no_transaction(self) -> None:
        """The marker of an open transaction may be among the lost offsets. The producer's next commit would then show aborted records."""
        await self.wait_applied(self._writer.end_offset)
        if self._partition.producers.transactions.open:
            raise Damaged(f"a partial restore has lost the offsets from {self._position} on, and perhaps the end of a transaction with them")

    async def wait_applied(self, offset: int) -> None:
        while self._partition.high_watermark < offset:
            await self.pause()

    async def pause(self) -> None:
        self.check_current()
        await asyncio.sleep(POLL_S)

    def check_current(self) -> None:
        if self._writer.closed or not self._wanted():
            raise Interrupted
