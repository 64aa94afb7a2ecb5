"""References: frames of the journal that stand for large entries which were written straight to their segments (docs/adr/0085).

Each has a *slot*: blocks after its flush that the journal leaves unwritten, with room for the entry. Invariant: while recovery may need a reference,
the entry is durable in the segment or in the slot. So the slot is filled before that part of the segment is used for anything else.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import NamedTuple

from chronik._base.errors import UNREADABLE, FlushError
from wal.entry import Buffer, Entry
from wal.filesystem import File, FileSystem
from wal.frame import HEADER_BYTES, BadFrame, Control, FrameKind, Header, check_payload, unpack_header
from wal.journal.journal import padded
from wal.region import RegionWriter
from wal.segments.segment import GroupKey, segment_name
from wal.system import folder_name

_REFERENCE = struct.Struct("<IIIQQ")
REFERENCE_BYTES = _REFERENCE.size


class Slot(NamedTuple):
    """The place for `entry` in the journal file `path`, as long as that has this generation."""

    path: str
    generation: int
    position: int
    group: GroupKey
    entry: Entry


def slot_bytes(entry: Entry) -> int:
    return padded(HEADER_BYTES + entry.size)


def reference_frame(slot: Slot, segment: int, position: int) -> Control:
    """The reference to the entry of `slot`, whose frame is at `position` of the segment with this number."""
    entry = slot.entry
    payload = _REFERENCE.pack(entry.size, entry.payload_crc, segment, position, slot.position)
    return Control(FrameKind.REFERENCE, entry.term, entry.index, entry.base_offset, payload, entry.kind, entry.record_count)


def fill_slots(file: File, writer: RegionWriter, slots: Sequence[Slot]) -> None:
    """Write entries to their slots in one journal file, durably. Blocks. Any error is a FlushError."""
    try:
        for slot in slots:
            writer.begin(file, slot.position)
            writer.put_frames(*slot.group, slot.generation, [slot.entry])
            writer.finish()
        file.fdatasync()
    except OSError as error:
        raise FlushError(f"{slots[0].path}: writing entries from position {slots[0].position} on failed: {error}") from error


def open_and_fill_slots(fs: FileSystem, writer: RegionWriter, slots: Sequence[Slot], direct: bool) -> None:
    """With descriptors of its own: the kernel reports a failed fsync once per descriptor, and a concurrent flush must see it too."""
    for path, same_file in groupby(slots, lambda slot: slot.path):
        file = fs.open(path, write=True, direct=direct)
        try:
            fill_slots(file, writer, list(same_file))
        finally:
            file.close()


@dataclass(slots=True)
class Referenced:
    """The entry frame that a reference stands for, and where it was found."""

    header: Header
    payload: memoryview
    path: str
    position: int
    slot_position: int


class References:
    """Finds the entries of references in a data directory. Read-only; blocks."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory

    def follow(self, topic: str, header: Header, payload: Buffer, journal_path: str, journal: memoryview) -> Referenced:
        """Look in the slot, then in the segment. Raises BadFrame with file, position and reason."""
        size, crc, segment, position, slot = _REFERENCE.unpack(payload)
        wanted = replace(header, length=HEADER_BYTES + size, payload_crc=crc, kind=int(FrameKind.ENTRY))
        if slot + wanted.length > len(journal):
            raise BadFrame(f"{journal_path}: position {len(journal)}: the file is cut short")
        try:
            return Referenced(wanted, _payload(wanted, journal[slot : slot + wanted.length]), journal_path, slot, slot)
        except BadFrame:
            path = f"{self._directory}/wal/{folder_name(topic)}/{segment_name(header.partition, segment)}"
        try:
            return Referenced(wanted, _payload(wanted, self._read(path, position, wanted.length)), path, position, slot)
        except BadFrame as error:
            raise BadFrame(f"{path}: position {position}: {error}") from error

    def _read(self, path: str, position: int, length: int) -> memoryview:
        try:
            file = self._fs.open(path)
            try:
                return memoryview(file.pread(length, position))
            finally:
                file.close()
        except OSError as error:
            if error.errno != errno.ENOENT and error.errno not in UNREADABLE:
                raise
            raise BadFrame(f"the journal refers to an entry there, which cannot be read ({error.strerror})") from error


def _payload(wanted: Header, frame: memoryview) -> memoryview:
    if unpack_header(frame, 0, len(frame)) != wanted:
        raise BadFrame(f"another frame is in the place of entry {wanted.term}/{wanted.index}")
    check_payload(wanted, frame[HEADER_BYTES:])
    return frame[HEADER_BYTES:]
