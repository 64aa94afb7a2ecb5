"""Copies frames into an aligned buffer and writes it to a file. The hottest code of the log.

A region begins on a block boundary and is padded to one. It is written one buffer at a time; the caller fsyncs. Only one job at a time may use a
writer: flushes have one, background jobs another.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from crc32c import crc32c

from chronik._base.errors import check
from wal.buffers import aligned_buffer
from wal.entry import Buffer, Entry
from wal.filesystem import File
from wal.frame import COPY_FLAG, FRAME_VERSION, HEAD, HEADER_BYTES, TAIL, Control, FrameKind, Item, pack_header
from wal.settings import BLOCK_BYTES

_ZEROS: Final = memoryview(bytes(BLOCK_BYTES))
_ENTRY_KIND: Final = int(FrameKind.ENTRY)
_pack_tail: Final = TAIL.pack
_pack_head_into: Final = HEAD.pack_into


class RegionWriter:
    """Use: `begin`, `put`/`put_frames` any number of times, `finish`.

    Invariant: between `begin` and `finish`, `_used` bytes of the buffer are filled and belong to `_position` of the file; both are aligned whenever
    the buffer is written.
    """

    __slots__ = ("_file", "_position", "_used", "_view", "capacity")

    def __init__(self, buffer_bytes: int) -> None:
        check(buffer_bytes % BLOCK_BYTES == 0, "buffer size is a multiple of the block size")
        self._view = aligned_buffer(buffer_bytes)
        self.capacity = buffer_bytes
        self._used = 0
        self._position = 0
        self._file: File | None = None

    def begin(self, file: File, position: int) -> None:
        """Start a region at `position` (aligned) of `file`."""
        if position % BLOCK_BYTES:
            check(False, f"a region begins on a block boundary, not at {position}")
        self._file = file
        self._position = position
        self._used = 0

    def put(self, data: Buffer) -> None:
        """Copy `data` of any length, writing the buffer whenever it is full."""
        length = len(data)
        used = self._used
        if length <= self.capacity - used:
            self._view[used : used + length] = data
            self._used = used + length
            return
        source = memoryview(data)
        start = 0
        while start < length:
            if self._used == self.capacity:
                self._write(self.capacity)
            used = self._used
            step = min(length - start, self.capacity - used)
            self._view[used : used + step] = source[start : start + step]
            self._used = used + step
            start += step

    def put_frames(self, topic_id: bytes, partition: int, generation: int, items: Sequence[Item]) -> None:
        """Copy the frames of one group."""
        view = self._view
        capacity = self.capacity
        for item in items:
            if type(item) is Entry:
                entry = item
                flags = item.kind
            elif type(item) is Control:
                self._put_control(topic_id, partition, generation, item)
                continue
            else:
                entry = item.entry  # type: ignore[union-attr]
                flags = entry.kind | COPY_FLAG
            length = HEADER_BYTES + entry.size
            tail = _pack_tail(
                entry.payload_crc,
                FRAME_VERSION,
                _ENTRY_KIND,
                flags,
                generation,
                topic_id,
                partition,
                entry.term,
                entry.index,
                entry.base_offset,
                entry.record_count,
            )
            used = self._used
            end = used + length
            if end <= capacity:
                _pack_head_into(view, used, length, crc32c(tail, length), tail)
                used += HEADER_BYTES
                for chunk in entry.chunks:
                    stop = used + len(chunk)
                    view[used:stop] = chunk
                    used = stop
                if used != end:
                    check(False, f"entry {entry!r} has {used - end + entry.size} bytes in its chunks")
                self._used = end
            else:
                self.put(HEAD.pack(length, crc32c(tail, length), tail))
                copied = 0
                for chunk in entry.chunks:
                    self.put(chunk)
                    copied += len(chunk)
                if copied != entry.size:
                    check(False, f"entry {entry!r} has {copied} bytes in its chunks")

    def finish(self) -> int:
        """Pad with zeros to the next block boundary, write the rest, and return the position after the region."""
        self._pad()
        if self._used:
            self._write(self._used)
        self._file = None
        return self._position

    def filled(self) -> Buffer:
        """Use instead of `finish` when the region fits into the buffer: returns its padded bytes for the caller to write. Valid until `begin`."""
        self._pad()
        self._file = None
        return self._view[: self._used]

    def _pad(self) -> None:
        used = self._used
        rest = -used % BLOCK_BYTES
        if rest:
            self._view[used : used + rest] = _ZEROS[:rest]
            self._used = used + rest

    def _put_control(self, topic_id: bytes, partition: int, generation: int, item: Control) -> None:
        payload = item.payload
        crc = crc32c(payload)
        numbers = (item.term, item.index, item.base_offset, item.record_count)
        self.put(pack_header(HEADER_BYTES + len(payload), crc, item.kind, item.flags, generation, (topic_id, partition), numbers))
        if payload:
            self.put(payload)

    def _write(self, length: int) -> None:
        file = self._file
        if file is None:
            check(False, "no region begun")
            return
        file.pwrite(self._view[:length], self._position)
        self._position += length
        self._used = 0
