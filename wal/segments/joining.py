"""Reads consecutive small entries of a segment as one, for consumers.

A quiet partition has an entry for each batch. An object and a buffer for each would cost more than the read itself, in the cache and at the socket,
too. Every frame is checked as in `wal.frame`. Joining ends before whatever is unusual or damaged, and the general reader goes on there.
Runs on a disk thread.
"""

from __future__ import annotations

from typing import Final

from crc32c import crc32c

from wal.entry import RANGE, Entry, EntryKind
from wal.filesystem import File
from wal.frame import FRAME_VERSION, HEADER_BYTES, TAIL_START, FrameKind, unpack_unchecked
from wal.pauses import give_way

JOINED_FRAME_BYTES_MAX: Final = 8 << 10
"""A larger payload is cheaper to pass on as a view than to copy."""
FRAMES_PER_ENTRY: Final = 200
"""A consumer that begins inside a joined entry walks through its batches on the event loop."""
WINDOW_BYTES_MAX: Final = 256 << 10

_ENTRY_FRAME: Final = int(FrameKind.ENTRY)
_PAD_FRAME: Final = int(FrameKind.PAD)
_DATA: Final = int(EntryKind.DATA)


class Joiner:
    """Joins the entries from `index` on, whose frame is at `position`. Both then name the first entry that was not read.

    `entries`: each has the records of consecutive DATA entries, and the term and index of the first of them.
    `bytes_left`, `frames_left`: the rest of the read's limits. The entry that crosses the limit in bytes is read, too.
    """

    __slots__ = ("_first", "_group", "_next_offset", "_payloads", "bytes_left", "entries", "frames_left", "index", "position")

    def __init__(self, group: tuple[bytes, int], position: int, index: int, max_bytes: int, frames_max: int) -> None:
        self._group = group
        self.position = position
        self.index = index
        self.bytes_left = max_bytes
        self.frames_left = frames_max
        self.entries: list[Entry] = []
        self._payloads: list[bytes] = []
        self._first = (0, 0, 0)  # term, index and base offset of the first of `_payloads`
        self._next_offset = 0

    @property
    def is_full(self) -> bool:
        return self.bytes_left <= 0 or self.frames_left <= 0

    def read(self, file: File, end: int, stop_index: int) -> None:
        """Read frames before the position `end`, and entries before `stop_index`."""
        while self.position < end:
            window_bytes = min(2 * self.bytes_left + JOINED_FRAME_BYTES_MAX, WINDOW_BYTES_MAX, end - self.position)
            start = self.position
            wants_more = self._scan(file.pread(window_bytes, start), stop_index)
            if not wants_more or self.position == start:
                break
        self._end_entry()

    def _scan(self, data: bytes, stop_index: int) -> bool:
        """Take the frames with which `data` begins. Return whether only its end has stopped that."""
        own_topic_id, own_partition = self._group
        at = 0
        while not self.is_full and self.index < stop_index:
            payload_at = at + HEADER_BYTES
            if payload_at > len(data):
                return True
            length, header_crc, payload_crc, version, kind, flags, topic_id, partition, term, index, base_offset, count = unpack_unchecked(data, at)
            is_intact = crc32c(data[at + TAIL_START : payload_at], length) == header_crc and version == FRAME_VERSION
            is_own = topic_id == own_topic_id and partition == own_partition
            if not (is_intact and is_own and HEADER_BYTES <= length <= JOINED_FRAME_BYTES_MAX):
                return False
            if at + length > len(data):
                return True
            if kind != _PAD_FRAME:
                is_next_entry = kind == _ENTRY_FRAME and flags < RANGE and index == self.index
                payload = data[payload_at : at + length]
                if not is_next_entry or crc32c(payload) != payload_crc:
                    return False
                if flags == _DATA:
                    self._add(payload, term, base_offset, count)
                self.index += 1
                self.bytes_left -= len(payload)
                self.frames_left -= 1
                if not self.frames_left % FRAMES_PER_ENTRY:
                    self._end_entry()
                    give_way()
            at += length
            self.position += length
        return False

    def _add(self, payload: bytes, term: int, base_offset: int, record_count: int) -> None:
        if not self._payloads:
            self._first = (term, self.index, base_offset)
        self._payloads.append(payload)
        self._next_offset = base_offset + record_count

    def _end_entry(self) -> None:
        if not self._payloads:
            return
        term, index, base_offset = self._first
        payload = b"".join(self._payloads)
        chunks = (payload,) if payload else ()
        self.entries.append(Entry(term, index, _DATA, chunks, len(payload), crc32c(payload), base_offset, self._next_offset - base_offset))
        self._payloads = []
