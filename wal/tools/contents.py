"""All entries of a data directory's partitions, from segments and journal, in order. Read-only.

Works while the node runs: it writes, moves and deletes files meanwhile, so the journal is read again until it is consistent, and after a segment has
disappeared. An unfinished write at the end of the journal is left out.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from chronik._base.errors import DamageError, WalError
from wal.api import StartState
from wal.checkpoints.checkpoint import Checkpoint, load_checkpoint
from wal.entry import Buffer, EntryKind
from wal.filesystem import FileSystem, parent, read_file
from wal.frame import COPY_FLAG, HEADER_BYTES, BadFrame, FrameKind, Header, unpack_header
from wal.gaps import first_index, is_range
from wal.journal.journal import BLOCK_HEADER_BYTES, journal_number
from wal.journal.mark import read_mark
from wal.journal.recovery import JournalScan, RecoveredGroup, Replay, ScannedFile, read_block, scan_file, scan_journal
from wal.journal.references import References
from wal.logs.directory import read_salt
from wal.segments.durable import run_term
from wal.segments.segment import GroupKey, SegmentInfo, SegmentReader, parse_segment_name, segment_name, unpack_segment_header
from wal.settings import BLOCK_BYTES
from wal.system import folder_name, name_of_folder

TRIES = 5
NO_LIMIT = (1 << 63) - 1
_NAMES = {FrameKind.STATE: "start state", FrameKind.GAP: "compacted"}


@dataclass(frozen=True, slots=True)
class FrameInfo:
    """One frame. `kind`: the entry's kind (noop, data, …) or the frame's kind; `size`: bytes of the frame; `checksum`: "ok" or the reason.

    "start state": a segment begins with the state after entry `index`. "compacted": entries `index` to `last_index`, whose records are gone.
    """

    segment: str
    position: int
    term: int
    index: int
    kind: str
    base_offset: int
    record_count: int
    size: int
    checksum: str
    topic_id: str
    partition: int
    flush: int  # number of the flush in the journal, 0 in segments
    last_index: int = 0
    payload: Buffer = field(default=b"", repr=False, compare=False)

    @property
    def is_entry(self) -> bool:
        """Whether the frame is one or several valid entries."""
        return self.checksum == "ok" and self.kind not in ("start state", "pad")


class Span(NamedTuple):
    """Entries to show, both ends included: by index, or by the offsets of their records."""

    low: int = 0
    high: int = NO_LIMIT
    by_offset: bool = False

    def has_row(self, row: FrameInfo) -> bool:
        if self.by_offset:
            return self._overlaps(row.base_offset, row.base_offset + max(0, row.record_count - 1))
        return self._overlaps(row.index + (row.kind == "start state"), row.last_index + (row.kind == "start state"))

    def has_segment(self, info: SegmentInfo, next_offset: int) -> bool:
        return self._overlaps(info.first_offset, next_offset) if self.by_offset else self._overlaps(info.first_index, info.last_index + 1)

    def _overlaps(self, first: int, last: int) -> bool:
        return last >= self.low and first <= self.high


def frame_row(path: str, position: int, header: Header, flush: int, payload: Buffer = b"", last_index: int = 0, checksum: str = "ok") -> FrameInfo:
    first = first_index(header, payload)
    if is_range(header):
        kind = _NAMES[FrameKind.GAP]
    elif header.kind == FrameKind.ENTRY:
        try:
            kind = EntryKind(header.flags & ~COPY_FLAG).name.lower() + (" (repeated)" if header.flags & COPY_FLAG else "")
        except ValueError:
            kind = f"entry of unknown kind {header.flags}"
    else:
        frame_kind = FrameKind(header.kind)
        kind = _NAMES.get(frame_kind, frame_kind.name.lower())
    place = header.topic_id.hex(), header.partition, flush, last_index or header.index, payload
    return FrameInfo(path, position, header.term, first, kind, header.base_offset, header.record_count, header.length, checksum, *place)


def bad_row(path: str, position: int, reason: str) -> FrameInfo:
    return FrameInfo(path, position, 0, 0, "unreadable", 0, 0, 0, reason, "", 0, 0)


def reason_of(error: WalError) -> str:
    """The reason in the text of a DamageError, without file and position."""
    return str(error).partition(": position ")[2].partition(": ")[2] or str(error)


def segment_rows(fs: FileSystem, path: str, end: int = 0) -> Iterator[FrameInfo]:
    """The frames of a segment file up to position `end`, 0: all. A damaged frame is the last row."""
    file = fs.open(path)
    try:
        try:
            head = unpack_segment_header(file.pread(BLOCK_BYTES, 0))
        except BadFrame as error:
            yield bad_row(path, 0, str(error))
            return
        position = BLOCK_BYTES
        reader = SegmentReader(file, path, (head.topic_id, head.partition))
        try:
            for at, header, payload in reader.frames(BLOCK_BYTES, end or file.size()):
                yield frame_row(path, at, header, 0, payload, reader.indexes(at, header, payload)[1])
                position = at + header.length
        except DamageError as error:
            if not fs.exists(path):
                raise FileNotFoundError(path) from error  # deleted meanwhile: large files are cut before
            yield bad_row(path, position, reason_of(error))
    finally:
        file.close()


# Journal


def read_scanned(fs: FileSystem, path: str, salt: int, oldest_generation: int) -> ScannedFile:
    data = memoryview(read_file(fs, path))
    return ScannedFile(path, data, scan_file(data, path, salt, oldest_generation))


def journal_rows(fs: FileSystem, path: str, salt: int) -> Iterator[FrameInfo]:
    """All frames of one journal file. Without the `salt` of its directory, a record may pass for a block."""
    scanned = read_scanned(fs, path, salt, 0)
    for place in scanned.blocks:
        block = read_block(scanned.data, place.header, path, place.position)
        reasons = {int(reason.partition(": position ")[2].partition(": ")[0]): reason for _, reason in block.bad_frames}
        position, end = block.position + BLOCK_HEADER_BYTES, block.position + block.header.length
        while position < end:
            try:
                header = unpack_header(scanned.data, position, end - position)
            except BadFrame as error:
                yield bad_row(path, position, str(error))
                break
            checksum = reasons[position].partition(": position ")[2].partition(": ")[2] if position in reasons else "ok"
            payload = scanned.data[position + HEADER_BYTES : position + header.length]
            yield frame_row(path, position, header, block.header.number, payload, checksum=checksum)
            position += header.length


def read_journal(fs: FileSystem, directory: str) -> tuple[Checkpoint | None, list[ScannedFile], JournalScan]:
    """The checkpoint and the journal behind it. A node that runs may change both meanwhile, which looks like damage: then they are read again."""
    folder = f"{directory}/journal"
    salt = read_salt(fs, directory)
    mark = read_mark(fs, directory, salt)  # before the files, which a running node writes first
    for attempt in range(TRIES):
        try:
            loaded = load_checkpoint(fs, directory)
            checkpoint = loaded.checkpoint
            oldest = checkpoint.replay_generation if checkpoint is not None else 0
            files = [read_scanned(fs, f"{folder}/{name}", salt, oldest) for name in fs.list(folder) if journal_number(name) is not None]
            changed = load_checkpoint(fs, directory).sequence != loaded.sequence
        except FileNotFoundError:
            if attempt == TRIES - 1:
                raise
            continue
        files = [file for file in files if file.blocks or file.cut_short]
        if checkpoint is None:
            # The flushes before the first one may be deleted.
            scan = scan_journal(files, min((file.blocks[0].header.number for file in files if file.blocks), default=1) - 1, False)
        else:
            scan = scan_journal(files, checkpoint.flush_number, checkpoint.flush_generation >= checkpoint.replay_generation, mark)
        if not changed and not scan.gaps and all(block.whole for block in scan.blocks):
            break
    return checkpoint, files, scan


def replay_journal(fs: FileSystem, directory: str) -> tuple[Replay, list[ScannedFile], JournalScan]:
    """What recovery would find. A node that runs may move the entry of a reference meanwhile: then all is read again. Raises DamageError."""
    for _ in range(TRIES):
        checkpoint, files, scan = read_journal(fs, directory)
        if checkpoint is None:
            raise DamageError(f"{directory}: no checkpoint is readable; give a single file to see its content")
        replay = Replay(checkpoint, References(fs, directory))
        replay.run(scan)
        if not lost_references(replay):
            break
    return replay, files, scan


def lost_references(replay: Replay) -> list[str]:
    """Why entries of references are missing, for the logs that still need them."""
    return [reason for name, reason in replay.dangling.items() if name in replay.groups and replay.groups[name].damaged]


# Partitions


@dataclass(slots=True)
class Contents:
    """The log of one partition. `journal`: its entries that are in no segment. `runs`: see `wal.checkpoints.checkpoint.GroupRecord`."""

    directory: str
    topic: str
    key: GroupKey
    segments: list[SegmentInfo]
    journal: list[FrameInfo]
    runs: list[tuple[int, int, int]]
    problem: str

    def path(self, info: SegmentInfo) -> str:
        return f"{self.directory}/wal/{folder_name(self.topic)}/{segment_name(self.key[1], info.number)}"

    def rows(self, fs: FileSystem, span: Span) -> Iterator[FrameInfo]:
        """Raises FileNotFoundError when a segment has disappeared."""
        ends = [*(info.first_offset for info in self.segments), NO_LIMIT][1:]
        for info, next_offset in zip(self.segments, ends, strict=True):
            if span.has_segment(info, next_offset):
                rows = segment_rows(fs, self.path(info), info.end_position)
                yield from (row for row in rows if row.checksum != "ok" or (row.kind != "pad" and span.has_row(row)))
        yield from (row for row in self.journal if span.has_row(row))
        if self.problem:
            yield bad_row(f"{self.directory}/wal/{folder_name(self.topic)}", 0, self.problem)

    def next_index(self, last_index: int, runs: list[tuple[int, int, int]]) -> int:
        """First entry to show after `last_index` of an earlier state with `runs`: later ones may have been replaced by a new leader."""
        while runs and self.runs and last_index >= self.runs[0][1] and run_term(runs, last_index) != run_term(self.runs, last_index):
            last_index -= 1
        return last_index + 1


class Place(NamedTuple):
    """Partitions of a data directory: all, those of a topic, or one of them (`partition` ≥ 0)."""

    directory: str
    topic: str = ""
    partition: int = -1

    def has(self, group: RecoveredGroup) -> bool:
        return self.topic in ("", group.topic) and self.partition in (-1, group.partition)


def locate(fs: FileSystem, path: str) -> Place | None:
    """The partitions that `path` means: a data directory, its folder `wal`, a topic's folder in it, or a segment in that. The last two need not
    exist. None for other paths."""
    directory, rest = path.replace(os.sep, "/"), ""
    while not fs.exists(f"{directory}/format"):
        if directory == parent(directory):
            return None
        directory, rest = parent(directory), f"{directory.rpartition('/')[2]}/{rest}"
    match rest.strip("/").split("/"):
        case [""] | ["wal"]:
            return Place(directory)
        case ["wal", topic]:
            return Place(directory, name_of_folder(topic))
        case ["wal", topic, name] if (found := parse_segment_name(name.replace(".idx", ".log"))) is not None:
            return Place(directory, name_of_folder(topic), found[0])
    return None


def read_contents(fs: FileSystem, place: Place) -> list[Contents]:
    """The logs of these partitions, by topic and partition. Raises DamageError when no checkpoint is readable."""
    replay, files, scan = replay_journal(fs, place.directory)
    groups = sorted((group for group in replay.groups.values() if place.has(group)), key=lambda group: (group.topic, group.partition))
    found = [_contents(place.directory, group) for group in groups]
    places = _places({contents.key for contents in found}, files, scan)
    for path, position, header, flush in replay.referenced:
        places[(header.topic_id, header.partition), header.index, header.term] = path, position, header, flush
    for contents, group in zip(found, groups, strict=True):
        if group.durable.begin is not None:
            contents.journal.append(_start_row(place.directory, contents.key, group.durable.begin))
        for entry in group.entries:
            path, position, header, flush = places[contents.key, entry.index, entry.term]
            contents.journal.append(frame_row(path, position, header, flush, entry.payload()))
    return found


def _contents(directory: str, group: RecoveredGroup) -> Contents:
    durable = group.durable
    durable.segments.drop_before(durable.first_index)
    key = group.group_id[:16], group.partition
    return Contents(directory, group.topic, key, durable.segments.all(), [], durable.runs, durable.quarantined)


def _start_row(directory: str, key: GroupKey, state: StartState) -> FrameInfo:
    """An installed state that is in no segment yet."""
    numbers = state.term, state.index, "start state", state.next_offset, 0, HEADER_BYTES + len(state.data)
    return FrameInfo(f"{directory}/journal", 0, *numbers, "ok", key[0].hex(), key[1], 0, state.index)


def _places(wanted: set[GroupKey], files: list[ScannedFile], scan: JournalScan) -> dict[tuple[GroupKey, int, int], tuple[str, int, Header, int]]:
    """Where the entries of some groups are in the journal: (group, index, term) -> (path, position, header, flush)."""
    data = {file.path: file.data for file in files}
    found: dict[tuple[GroupKey, int, int], tuple[str, int, Header, int]] = {}
    for block in scan.blocks:
        position, end = block.position + BLOCK_HEADER_BYTES, block.position + block.header.length
        while position < end:
            try:
                header = unpack_header(data[block.path], position, end - position)
            except BadFrame:
                break  # recovery has marked the groups as damaged
            key = header.topic_id, header.partition
            if header.kind == FrameKind.ENTRY and key in wanted:
                header.flags &= ~COPY_FLAG
                found[key, header.index, header.term] = block.path, position, header, block.header.number
            position += header.length
    return found
