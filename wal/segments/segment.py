"""Segment files: committed entries of one partition, appended in large aligned pieces. Compaction replaces whole files (`rewriting.py`).

Owns the formats of segment files and of their sparse index, which has one record per piece. An index that does not match its segment is rebuilt.
Functions with a FileSystem argument block and run on a disk thread. See docs/formats/segment.md and index.md.
"""

from __future__ import annotations

import errno
import struct
from array import array
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from crc32c import crc32c

from chronik._base.errors import UNREADABLE, DamageError, check
from wal.api import StartState
from wal.entry import RANGE, Buffer, Entry, EntryKind, range_entry
from wal.filesystem import File, FileSystem, read_file
from wal.frame import (
    HEADER_BYTES,
    BadFrame,
    FrameKind,
    Header,
    Item,
    check_payload,
    entry_of,
    pack_pad,
    pad_length,
    state_frame,
    unpack_header,
    unpack_state,
)
from wal.gaps import RUN_BYTES_MAX, continues_run, entries_of, first_index, record_counts
from wal.pauses import give_way
from wal.region import RegionWriter
from wal.settings import BLOCK_BYTES

SEGMENT_MAGIC = b"CHRNSEGM"
INDEX_MAGIC = b"CHRNINDX"
SEGMENT_VERSION = 1
"""To change the format follow the numbered guide in docs/formats/README.md."""

_SEGMENT = struct.Struct("<8sHH16sIIQqIH")
_CRC = struct.Struct("<I")
_INDEX = struct.Struct("<8sHHII")
_RECORD = struct.Struct("<QqQqII")
INDEX_HEADER_BYTES = _INDEX.size + _CRC.size
RECORD_BYTES = _RECORD.size + _CRC.size
SMALL_FRAME_BYTES, FRAMES_PER_STEP = 2048, 32
"""A reader gives way after so many small frames. Large ones take little time of the interpreter."""
READ_WINDOW_BYTES = 256 << 10
FIRST_WINDOW_BYTES = 16 << 10
"""Size of the first read. It doubles as long as frames are small, up to the reader's window."""

Describe = Callable[[Sequence[Buffer]], int]
"""Largest timestamp (ms) in the payload of a DATA entry, -1 unknown."""

GroupKey = tuple[bytes, int]
"""(topic id, partition) as in a frame."""


def segment_name(partition: int, number: int) -> str:
    return f"wal_{partition}_{number:08d}.log"


def index_name(segment_path: str) -> str:
    """The index file of a segment file."""
    return segment_path[:-4] + ".idx"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """(partition, number) of a segment file's name, None for other files."""
    parts = name.removesuffix(".log").split("_")
    if name.endswith(".log") and len(parts) == 3 and parts[0] == "wal" and parts[1].isdecimal() and parts[2].isdecimal():
        return int(parts[1]), int(parts[2])
    return None


@dataclass(slots=True)
class SegmentHeader:
    """Content of the first block of a segment file."""

    topic_id: bytes
    partition: int
    number: int
    first_index: int
    first_offset: int
    previous_term: int
    topic: str


def pack_segment_header(header: SegmentHeader) -> bytes:
    """Encode the header as one block."""
    name = header.topic.encode()
    head = _SEGMENT.pack(
        SEGMENT_MAGIC,
        SEGMENT_VERSION,
        0,
        header.topic_id,
        header.partition,
        header.number,
        header.first_index,
        header.first_offset,
        header.previous_term,
        len(name),
    )
    data = head + name
    data += _CRC.pack(crc32c(data))
    return data + bytes(BLOCK_BYTES - len(data))


def unpack_segment_header(data: Buffer) -> SegmentHeader:
    """Decode the header in the first block. Raises BadFrame."""
    if len(data) < BLOCK_BYTES or data[:8] != SEGMENT_MAGIC:
        raise BadFrame("no segment header")
    _, version, _, topic_id, partition, number, first_index, first_offset, previous_term, name_bytes = _SEGMENT.unpack_from(data)
    end = _SEGMENT.size + name_bytes
    if end + _CRC.size > BLOCK_BYTES or crc32c(data[:end]) != _CRC.unpack_from(data, end)[0]:
        raise BadFrame("checksum of the segment header is wrong")
    if version != SEGMENT_VERSION:
        raise BadFrame(f"segment version {version} is not known (this program knows {SEGMENT_VERSION})")
    return SegmentHeader(topic_id, partition, number, first_index, first_offset, previous_term, bytes(data[_SEGMENT.size : end]).decode())


@dataclass(slots=True)
class PieceRecord:
    """One record of the sparse index: first entry, position, size and largest timestamp of a piece."""

    first_index: int
    base_offset: int
    position: int
    max_timestamp: int
    term: int
    size: int

    def pack(self) -> bytes:
        data = _RECORD.pack(self.first_index, self.base_offset, self.position, self.max_timestamp, self.term, self.size)
        return data + _CRC.pack(crc32c(data))


def pack_index_header(number: int) -> bytes:
    data = _INDEX.pack(INDEX_MAGIC, SEGMENT_VERSION, 0, number, RECORD_BYTES)
    return data + _CRC.pack(crc32c(data))


class PieceIndex:
    """The sparse index of one segment in columns. Invariant: pieces are consecutive, from the block after the header to `end_position`."""

    __slots__ = ("end_position", "first_indexes", "max_timestamps", "offsets", "positions")

    def __init__(self, records: Sequence[PieceRecord]) -> None:
        self.first_indexes = array("Q", (record.first_index for record in records))
        self.offsets = array("q", (record.base_offset for record in records))
        self.positions = array("Q", (record.position for record in records))
        self.max_timestamps = array("q", (record.max_timestamp for record in records))
        self.end_position = records[-1].position + records[-1].size if records else BLOCK_BYTES


@dataclass(slots=True)
class SegmentInfo:
    """Metadata of one segment file. `created_ms`: wall time, -1 unknown. `state_bytes`: size of the first piece if it is the state after entry
    first_index - 1, else 0. `rewritten_ms`: wall time when all of its entries had been rewritten, -1 not yet.
    `recent`: pieces written since the store was opened, for the active segment only.

    Invariants: [BLOCK_BYTES, end_position) contains `pieces` complete pieces with the entries first_index … last_index. Only the active segment may
    have no entries; then it has a state.
    """

    number: int
    first_index: int
    first_offset: int
    last_index: int
    end_position: int
    max_timestamp: int
    pieces: int
    created_ms: int = -1
    state_bytes: int = 0
    rewritten_ms: int = -1
    recent: list[PieceRecord] = field(default_factory=list)


def entry_frames_bytes(entries: Sequence[Entry]) -> int:
    """Bytes of a piece with `entries`, padding included."""
    return padded_frames(sum(entry.size for entry in entries) + HEADER_BYTES * len(entries))


def padded_frames(length: int) -> int:
    """Bytes of a piece whose frames have `length` bytes."""
    return length + pad_length(length)


class PieceTask:
    """Writes one piece: entries, or the state with which a segment begins. Planned on the loop thread, `run` on the background thread; then `record`
    is its index record. `early`: a flush writes the piece itself (`wal.logs.early`), and `run` only the index.

    Invariant: shares no mutable state with the loop thread; `entries` do not change.
    """

    __slots__ = ("directory", "early", "entries", "generation", "group", "header", "path", "place", "record", "resume", "size", "state")

    def __init__(
        self,
        directory: str,
        group: GroupKey,
        entries: Sequence[Entry],
        place: tuple[int, int, int],
        header: SegmentHeader | None,
        state: StartState | None = None,
    ) -> None:
        """`place` = (segment number, position of the piece, its ordinal in the segment); `header` is given for the first piece of a new segment.
        With `state` there are no entries."""
        self.directory = directory
        self.group = group
        self.entries = entries
        self.place = place
        self.header = header
        self.path = f"{directory}/{segment_name(group[1], place[0])}"
        self.state = None if state is None else state_frame(state)
        self.size = entry_frames_bytes(entries) if self.state is None else padded_frames(HEADER_BYTES + self.state.size)
        self.generation = 0
        self.resume = self.early = False
        self.record: PieceRecord | None = None

    def run(self, fs: FileSystem, writer: RegionWriter, describe: Describe, direct: bool) -> None:
        number, position, ordinal = self.place
        if not self.early:
            self._write(fs, writer, position, direct)
        self.record = self._describe(position, describe)
        self._write_index(fs, number, ordinal, self.record)

    def put(self, writer: RegionWriter) -> None:
        """Give the frames and their padding to `writer`."""
        items: Sequence[Item] = self.entries if self.state is None else [self.state]
        writer.put_frames(self.group[0], self.group[1], self.generation, items)
        pad = pad_length(sum(item.size for item in items) + HEADER_BYTES * len(items))
        if pad:
            writer.put(pack_pad(pad, self.generation, self.group))

    def _write(self, fs: FileSystem, writer: RegionWriter, position: int, direct: bool) -> None:
        if self.header is not None:
            self._start_segment(fs)
        file = fs.open(self.path, write=True, create=self.header is not None, direct=direct)
        try:
            if self.header is not None:
                file.truncate(0)
                writer.begin(file, 0)
                writer.put(pack_segment_header(self.header))
            else:
                if self.resume and file.size() > position:
                    file.truncate(position)
                writer.begin(file, position)
            self.put(writer)
            end = writer.finish()
            if end != position + self.size:
                check(False, f"piece of {self.path} ended at {end}, not at {position + self.size}")
            if not file.direct:
                file.fdatasync()
        finally:
            file.close()

    def _describe(self, position: int, describe: Describe) -> PieceRecord:
        state = self.state
        if state is not None:
            return PieceRecord(state.index + 1, state.base_offset, position, -1, state.term, self.size)
        first = self.entries[0]
        stamp = -1
        for entry in self.entries:
            if entry.kind == EntryKind.DATA:
                known = entry.max_timestamp
                stamp = max(stamp, known if known >= 0 else describe(entry.chunks))
        item: Item = first
        index = first.index - (item.merged if isinstance(item, Entry) else 0)  # a rewrite passes gap frames, too
        return PieceRecord(index, first.base_offset, position, stamp, first.term, self.size)

    def _start_segment(self, fs: FileSystem) -> None:
        fs.mkdir(self.directory)
        if fs.exists(self.path):
            header = read_segment_header(fs, self.path)
            if header is not None and (header.topic_id, header.partition) != self.group:
                fs.rename(self.path, f"{self.path}.foreign_{header.topic_id.hex()}")
        if fs.exists(index_name(self.path)):
            fs.remove(index_name(self.path))

    def _write_index(self, fs: FileSystem, number: int, ordinal: int, record: PieceRecord) -> None:
        file = fs.open(index_name(self.path), write=True, create=True)
        try:
            if ordinal == 0:
                file.pwrite(pack_index_header(number) + record.pack(), 0)
            else:
                file.pwrite(record.pack(), INDEX_HEADER_BYTES + ordinal * RECORD_BYTES)
        finally:
            file.close()


def read_segment_header(fs: FileSystem, path: str) -> SegmentHeader | None:
    """The header of a segment file, None when it is invalid or the disk cannot read it: a file that is replaced or deleted need not be whole."""
    file = fs.open(path)
    try:
        return unpack_segment_header(file.pread(BLOCK_BYTES, 0))
    except BadFrame:
        return None
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        return None
    finally:
        file.close()


class SegmentReader:
    """Iterates over the frames of one segment file. Raises DamageError with file, position and reason.

    Reads windows of the file; payloads are views of them. A frame larger than the window is read by itself, together with the next header.
    `met_gaps`: a gap frame was read.
    """

    __slots__ = ("_group", "_path", "_window", "file", "met_gaps")

    def __init__(self, file: File, path: str, group: GroupKey | None, window_bytes: int = READ_WINDOW_BYTES) -> None:
        self.file = file
        self._path = path
        self._group = group
        self._window = window_bytes
        self.met_gaps = False

    def frames(self, position: int, end: int, skip_below: int = 0) -> Iterator[tuple[int, Header, memoryview]]:
        """(position, header, payload) of each frame in [position, end), pad frames included. Payloads of entries with an index below `skip_below`
        are not checked, except for gaps and ranges; an empty view is returned for them."""
        data = memoryview(b"")
        start = position  # position in the file of data[0]
        window = min(FIRST_WINDOW_BYTES, self._window) >> 1
        small = 0
        while position < end:
            at = position - start
            try:
                if len(data) - at < 64:
                    if at <= len(data):
                        window = min(2 * window, self._window)  # the last window was used completely
                    data, start, at = self._read(position, end, 64, window), position, 0
                header = unpack_header(data, at, end - position)
                if self._group is not None and (header.topic_id, header.partition) != self._group:
                    raise BadFrame("frame of another partition")
                if header.kind == FrameKind.PAD or (header.index < skip_below and header.kind != FrameKind.GAP and header.flags != RANGE):
                    yield position, header, memoryview(b"")
                else:
                    if len(data) - at < header.length:
                        data, start, at = self._read(position, end, header.length + 64, window), position, 0
                    payload = data[at + 64 : at + header.length]
                    check_payload(header, payload)
                    yield position, header, payload
            except BadFrame as error:
                raise DamageError(f"{self._path}: position {position}: {error}") from error
            position += header.length
            if header.length < SMALL_FRAME_BYTES:
                small += 1
                if not small % FRAMES_PER_STEP:
                    give_way()

    def merged_frames(self, position: int, end: int, skip_below: int = 0) -> Iterator[tuple[int, Header, memoryview]]:
        """Like `frames` without pads, but consecutive gap frames appear as one range, whose `length` covers them. Only the last is decompressed."""
        first: Header | None = None
        last: tuple[int, Header, memoryview] | None = None
        for frame in self.frames(position, end, skip_below):
            at, header, _ = frame
            if header.kind == FrameKind.PAD:
                continue
            if first is not None and last is not None:
                if at - position < RUN_BYTES_MAX and continues_run(first, last[1], header):
                    last = frame
                    continue
                yield self._as_range(position, first, *last)
                first = None
            if header.kind == FrameKind.GAP:
                position, first, last = at, header, frame
            else:
                yield frame
        if first is not None and last is not None:
            yield self._as_range(position, first, *last)

    def _as_range(self, start: int, first: Header, at: int, last: Header, payload: memoryview) -> tuple[int, Header, memoryview]:
        index = self.indexes(at, last, payload)[1]
        made = range_entry(first.term, first.index, index, first.base_offset, last.base_offset + last.record_count)
        place = first.generation, first.topic_id, first.partition, made.term, index, made.base_offset, made.record_count
        header = Header(at + last.length - start, made.payload_crc, int(FrameKind.ENTRY), RANGE, *place)
        return start, header, memoryview(made.payload())

    def indexes(self, position: int, header: Header, payload: memoryview) -> tuple[int, int]:
        """Index of the first and of the last entry in the frame at `position`."""
        if header.kind == FrameKind.GAP:
            return header.index, header.index + len(self.gap_counts(position, header, payload)) - 1
        return first_index(header, payload), header.index

    def gap_counts(self, position: int, header: Header, payload: memoryview) -> Sequence[int]:
        """The record count of each entry of the gap frame at `position`. Much cheaper than `restore`."""
        self.met_gaps = True
        try:
            return record_counts(header, payload)
        except BadFrame as error:
            raise DamageError(f"{self._path}: position {position}: {error}") from error

    def restore(self, position: int, header: Header, payload: memoryview) -> list[Entry]:
        """The emptied entries of the gap frame at `position`."""
        self.met_gaps = True
        try:
            return list(entries_of(header, payload))
        except BadFrame as error:
            raise DamageError(f"{self._path}: position {position}: {error}") from error

    def _read(self, position: int, end: int, need: int, window: int) -> memoryview:
        length = min(end - position, max(need, window))
        data = self.file.pread(length, position)
        if len(data) < min(need, end - position):
            raise BadFrame(f"the file ends at {position + len(data)}")
        return memoryview(data)


def released(path: str) -> FileNotFoundError:
    """To raise instead of a DamageError when `path` no longer exists: the trash cuts large files, also while somebody still reads them."""
    return FileNotFoundError(errno.ENOENT, "the segment was released while it was read", path)


def read_start_state(file: File, path: str, group: GroupKey) -> StartState:
    """The state with which the segment `path` begins. Raises DamageError."""
    for position, header, payload in SegmentReader(file, path, group).frames(BLOCK_BYTES, file.size()):
        try:
            if header.kind != FrameKind.STATE:
                raise BadFrame(f"{header.kind} where the state should be")
            return unpack_state(header, payload)
        except BadFrame as error:
            raise DamageError(f"{path}: position {position}: {error}") from error
    raise DamageError(f"{path}: position {BLOCK_BYTES}: the state is missing")


def load_index(fs: FileSystem, path: str, group: GroupKey, end_position: int, describe: Describe) -> PieceIndex:
    """The sparse index of the segment `path` up to `end_position`: from the index file when it is valid, else rebuilt from the segment."""
    records = _read_index(fs, index_name(path), end_position)
    if records is None:
        return rebuild_index(fs, path, group, end_position, describe)
    return PieceIndex(records)


def _read_index(fs: FileSystem, path: str, end_position: int) -> list[PieceRecord] | None:
    if not fs.exists(path):
        return None
    data = read_file(fs, path)
    if data[:8] != INDEX_MAGIC or len(data) < INDEX_HEADER_BYTES or crc32c(data[: _INDEX.size]) != _CRC.unpack_from(data, _INDEX.size)[0]:
        return None
    _, version, _, _, record_bytes = _INDEX.unpack_from(data)
    if version != SEGMENT_VERSION or record_bytes != RECORD_BYTES:
        return None
    records: list[PieceRecord] = []
    expected = BLOCK_BYTES
    for at in range(INDEX_HEADER_BYTES, len(data) - RECORD_BYTES + 1, RECORD_BYTES):
        if expected >= end_position:
            break
        if crc32c(data[at : at + _RECORD.size]) != _CRC.unpack_from(data, at + _RECORD.size)[0]:
            return None
        record = PieceRecord(*_RECORD.unpack_from(data, at))
        # The piece of the state and the one after it have the same first index.
        if record.position != expected or (records and record.first_index < records[-1].first_index + (len(records) > 1)):
            return None
        records.append(record)
        expected += record.size
    return records if expected == end_position else None


def check_index(fs: FileSystem, path: str) -> str:
    """Why the index file `path` is unusable, "" when it is valid."""
    end = BLOCK_BYTES
    data = read_file(fs, path)
    for at in range(INDEX_HEADER_BYTES, len(data) - RECORD_BYTES + 1, RECORD_BYTES):
        end += _RECORD.unpack_from(data, at)[5]
    return "" if _read_index(fs, path, end) is not None else "the sparse index is damaged"


def rebuild_index(fs: FileSystem, path: str, group: GroupKey, end_position: int, describe: Describe) -> PieceIndex:
    """Rebuild the index from the segment: a piece begins wherever an entry begins on a block boundary."""
    records: list[PieceRecord] = []
    file = fs.open(path)
    try:
        for position, header, payload in SegmentReader(file, path, group, 4 * READ_WINDOW_BYTES).frames(BLOCK_BYTES, end_position):
            if header.kind == FrameKind.PAD:
                continue
            if position % BLOCK_BYTES == 0:
                if records:
                    records[-1].size = position - records[-1].position
                first = first_index(header, payload) + (header.kind == FrameKind.STATE)
                records.append(PieceRecord(first, header.base_offset, position, -1, header.term, end_position - position))
            if header.kind == FrameKind.ENTRY and header.flags == EntryKind.DATA:
                records[-1].max_timestamp = max(records[-1].max_timestamp, describe((payload,)))
    finally:
        file.close()
    return PieceIndex(records)


def read_entries(
    reader: SegmentReader,
    position: int,
    end: int,
    low: int,
    stop: int,
    max_bytes: int,
    for_client: bool = False,
    count_max: int = 1 << 62,
    ranges: bool = False,
) -> tuple[list[Entry], int]:
    """Consecutive entries with low ≤ index < stop from the piece at `position` on, and the position after the last of them.

    At least one, then up to `max_bytes` of payload and about `count_max` entries. `for_client`: the entry that crosses `max_bytes` too. Gap frames
    are read as ranges `for_client` or with `ranges`, else their entries are restored.
    """
    entries: list[Entry] = []
    size = behind = 0
    expected = -1
    for at, header, payload in (reader.merged_frames if for_client or ranges else reader.frames)(position, end, low):
        if header.kind in (FrameKind.PAD, FrameKind.STATE):
            continue
        first = first_index(header, payload) if header.flags == RANGE else header.index
        if header.kind not in (FrameKind.ENTRY, FrameKind.GAP) or (expected >= 0 and first != expected):
            raise DamageError(f"{reader._path}: position {at}: index {first} instead of {expected}")
        if header.kind == FrameKind.GAP:
            emptied = reader.restore(at, header, payload)
            expected = emptied[-1].index + 1
            emptied = [entry for entry in emptied if low <= entry.index < stop]
            if emptied:
                entries += emptied
                size += HEADER_BYTES * len(emptied)  # limits their number, too
                behind = at + header.length
                if size >= max_bytes:
                    break
            continue
        expected = header.index + 1
        if header.index < low:
            continue
        if header.index >= stop or (entries and not for_client and size + len(payload) > max_bytes):
            break
        entries.append(entry_of(header, payload))
        size += header.length - HEADER_BYTES  # of a range: all gap frames that were read for it
        behind = at + header.length
        if (for_client and size >= max_bytes) or len(entries) >= count_max:
            break
    return entries, behind
