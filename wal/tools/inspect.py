"""Dumps, verifies and counts the log of a stopped or running node, for the command line and for tests. Read-only; blocks.

On a running node the last flush and the end of a segment may be half written: that is reported as a torn tail, not as damage.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from os import PathLike, fspath, sep
from typing import NamedTuple

from chronik._base.errors import DamageError, DataDirectoryError
from wal.checkpoints.catalog import catalog_sequence, unpack_catalog
from wal.checkpoints.checkpoint import Checkpoint, SegmentRecord, checkpoint_sequence, load_checkpoint, read_checkpoint
from wal.filesystem import FileSystem, RealFileSystem, parent, read_file
from wal.frame import HEADER_BYTES, BadFrame, FrameKind, Header
from wal.gaps import first_index
from wal.journal.journal import journal_number
from wal.journal.recovery import scan_journal
from wal.logs.directory import check_folders, read_salt
from wal.segments.segment import SegmentHeader, SegmentReader, check_index, parse_segment_name, segment_name, unpack_segment_header
from wal.settings import BLOCK_BYTES
from wal.snapshot import load_snapshot, snapshot_index
from wal.system import folder_name, name_of_folder
from wal.tools.contents import (
    TRIES,
    Contents,
    FrameInfo,
    Place,
    Span,
    bad_row,
    journal_rows,
    locate,
    lost_references,
    read_contents,
    read_journal,
    read_scanned,
    reason_of,
    replay_journal,
    segment_rows,
)

__all__ = ["FrameInfo", "Problem", "Span", "VerifyReport", "dump", "stats", "verify"]

Path = str | PathLike[str]
Progress = Callable[[int, int], None]
SIZE_BOUNDS_BYTES = (64, 256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20)


Shown = dict[tuple[str, bytes, int], tuple[int, list[tuple[int, int, int]]]]
"""(data directory, topic id, partition) -> last index that was shown, and the terms of the log then."""
ALL = Span()


@dataclass(frozen=True, slots=True)
class Problem:
    """An invalid part of a file. `torn_tail`: an unfinished write, as after a crash; it was never acknowledged."""

    file: str
    position: int
    reason: str
    torn_tail: bool


@dataclass(slots=True)
class VerifyReport:
    files: int = 0
    frames: int = 0
    bytes: int = 0
    problems: list[Problem] = field(default_factory=list)


@dataclass(slots=True)
class PartitionStats:
    """Counts of one partition's log. `journal_entries`: those that are in no segment yet. `bytes`: size of the segments. -1: no entries."""

    topic: str
    partition: int
    segments: int = 0
    entries: int = 0
    journal_entries: int = 0
    records: int = 0
    bytes: int = 0
    first_index: int = -1
    last_index: int = -1
    first_term: int = -1
    last_term: int = -1
    first_offset: int = -1
    next_offset: int = -1


@dataclass(slots=True)
class WalStats:
    """Counts of all partitions. `entry_sizes`: entries by size of their payload; the key is the upper bound."""

    segments: int = 0
    journal_files: int = 0
    entries: int = 0
    journal_entries: int = 0
    records: int = 0
    bytes: int = 0
    entry_sizes: dict[str, int] = field(default_factory=dict)
    partitions: list[PartitionStats] = field(default_factory=list)


def dump(path: Path, fs: FileSystem | None = None, span: Span = ALL, shown: Shown | None = None) -> Iterator[FrameInfo]:
    """The entries of the partitions that `path` means, each once and in order: a data directory, a folder in its `wal`, or a segment. For a journal
    file, or a segment elsewhere, all of its frames. A damaged frame is the last row of its file.

    `shown`: pass the same dictionary again to get only what is new since the last call. Raises FileNotFoundError when there is nothing at `path`.
    """
    fs = fs or RealFileSystem()
    for source in _sources(fs, fspath(path).replace(sep, "/").rstrip("/")):
        if isinstance(source, Contents):
            yield from _partition_rows(fs, source, span, {} if shown is None else shown)
        else:
            rows = segment_rows(fs, source) if is_segment(source) else journal_rows(fs, source, read_salt(fs, parent(parent(source))))
            yield from (row for row in rows if row.checksum != "ok" or span.has_row(row))


def _sources(fs: FileSystem, path: str) -> Iterator[Contents | str]:
    """The partitions that `path` means, or the segment and journal files there."""
    place = locate(fs, path)
    if place is not None:
        found = read_contents(fs, place)
        if not found and not fs.exists(path):
            raise FileNotFoundError(path)
        yield from found
    elif not fs.exists(path):
        raise FileNotFoundError(path)
    elif is_segment(path) or is_journal(path):
        yield path
    else:
        for child in fs.list(path):
            yield from _sources(fs, f"{path}/{child}")


def _partition_rows(fs: FileSystem, contents: Contents, span: Span, shown: Shown) -> Iterator[FrameInfo]:
    place, name = Place(contents.directory, contents.topic, contents.key[1]), (contents.directory, *contents.key)
    last_index, runs = shown.get(name, (0, contents.runs))
    if name in shown:
        span = Span(contents.next_index(last_index, runs))
    missing = ""
    for _ in range(TRIES):
        try:
            for row in contents.rows(fs, span):
                yield row
                if row.is_entry:
                    last_index = row.last_index
            shown[name] = last_index, contents.runs
            return
        except FileNotFoundError as error:  # compaction or retention has replaced the segment: read the log again, and continue
            missing = str(error.filename or error)
            again = read_contents(fs, place)
            if not again:
                return
            contents = again[0]
            if last_index and not span.by_offset:
                span = span._replace(low=max(span.low, last_index + 1))
    yield bad_row(missing, 0, "the file is missing")


def verify(path: Path, progress: Progress | None = None, fs: FileSystem | None = None) -> VerifyReport:
    """Check checksums and continuity of all files at or below `path`. `progress(bytes done, total bytes)` is called now and then.

    For a partition whose entries are all in the journal, and which has no files yet, checks the journal. Raises FileNotFoundError when there is
    nothing at `path`.
    """
    fs = fs or RealFileSystem()
    root = fspath(path).replace(sep, "/").rstrip("/")
    report = VerifyReport()
    if not find_files(fs, root):
        place = locate(fs, root)
        if place is not None and read_contents(fs, place):
            report.problems += _missing_segments(fs, place.directory, root if is_segment(root) else f"{root}/")
            root = f"{place.directory}/journal"
        elif not fs.exists(root):
            raise FileNotFoundError(root)
    report.problems += _folder_problems(fs, root)
    sizes = {file: _size(fs, file) for file in find_files(fs, root)}
    total, done = sum(sizes.values()), 0

    def advance(position: int) -> None:
        if progress is not None:
            progress(done + position, total)

    checkpoints: dict[str, Checkpoint | None] = {}  # by data directory
    journals: dict[str, int] = {}  # size by directory
    for file, size in sizes.items():
        report.files += 1
        report.bytes += size
        if is_journal(file):
            journals[parent(file)] = journals.get(parent(file), 0) + size
            continue
        known = len(report.problems)
        with suppress(FileNotFoundError):
            _verify_file(fs, file, checkpoints, report, advance)
        if len(report.problems) > known and not fs.exists(file):
            del report.problems[known:]  # the node has deleted it meanwhile
        done += size
        advance(0)
    for folder, size in journals.items():
        _verify_journal(fs, folder, root, report)
        done += size
        advance(0)
    for directory in checkpoints:
        report.problems += _missing_segments(fs, directory, root)
    for directory in sorted({*checkpoints, *map(parent, journals)}):
        _verify_references(fs, directory, root, report)
    return report


def _folder_problems(fs: FileSystem, root: str) -> Iterator[Problem]:
    """What would stop the start of the data directory `root`, or of those in it."""
    for directory in (root, *(f"{root}/{name}" for name in fs.list(root) if name != "lost+found")):
        try:
            if fs.exists(f"{directory}/format"):
                check_folders(fs, directory)
        except DataDirectoryError as error:
            yield Problem(directory, 0, str(error), False)


def _verify_file(fs: FileSystem, file: str, checkpoints: dict[str, Checkpoint | None], report: VerifyReport, advance: Callable[[int], None]) -> None:
    """`advance(position)` is called before each piece of a segment."""
    if not is_segment(file):
        _verify_other(fs, file, report)
        return
    directory = parent(parent(parent(file)))  # the file is <data directory>/wal/<topic>/<name>
    if directory not in checkpoints:
        checkpoints[directory] = load_checkpoint(fs, directory).checkpoint
    _verify_segment(fs, file, checkpoints[directory], report, advance)


def _size(fs: FileSystem, file: str) -> int:
    """0 if the node has deleted the file meanwhile."""
    try:
        return fs.size(file)
    except FileNotFoundError:
        return 0


def stats(path: Path, fs: FileSystem | None = None) -> WalStats:
    """Counts and sizes of the partitions that `path` means, as for `dump`."""
    fs = fs or RealFileSystem()
    root = fspath(path).replace(sep, "/").rstrip("/")
    found = WalStats(journal_files=sum(is_journal(file) for file in find_files(fs, root)))
    counts = [0] * (len(SIZE_BOUNDS_BYTES) + 1)  # entries by size: one count per bound, and one for larger entries
    for source in _sources(fs, root):
        if isinstance(source, Contents):
            one = PartitionStats(source.topic, source.key[1], len(source.segments), bytes=sum(info.end_position for info in source.segments))
            rows = _partition_rows(fs, source, ALL, {})
        elif is_segment(source):
            partition, _ = parse_segment_name(source.rpartition("/")[2]) or (0, 0)
            one = PartitionStats(name_of_folder(parent(source).rpartition("/")[2]), partition, 1, bytes=fs.size(source))
            rows = segment_rows(fs, source)
        else:
            continue
        for row in rows:
            if row.is_entry:
                _count(one, row)
                if row.kind != "compacted":
                    counts[bisect_left(SIZE_BOUNDS_BYTES, row.size - HEADER_BYTES)] += 1
        found.partitions.append(one)
    found.segments = sum(one.segments for one in found.partitions)
    found.entries = sum(one.entries for one in found.partitions)
    found.journal_entries = sum(one.journal_entries for one in found.partitions)
    found.records = sum(one.records for one in found.partitions)
    found.bytes = sum(one.bytes for one in found.partitions)
    names = [*(f"<= {bound}" for bound in SIZE_BOUNDS_BYTES), f"> {SIZE_BOUNDS_BYTES[-1]}"]
    found.entry_sizes = {name: count for name, count in zip(names, counts, strict=True) if count}
    return found


def _count(found: PartitionStats, row: FrameInfo) -> None:
    found.entries += row.last_index - row.index + 1
    found.journal_entries += row.flush > 0
    found.records += row.record_count
    if found.first_index < 0:
        found.first_index, found.first_term, found.first_offset = row.index, row.term, row.base_offset
    found.last_index, found.last_term, found.next_offset = row.last_index, row.term, row.base_offset + row.record_count


# Files


def find_files(fs: FileSystem, path: str) -> list[str]:
    """All segment, index, journal, checkpoint, catalog and snapshot files at or below `path`, in order."""
    name = path.rpartition("/")[2]
    if name == "lost+found":  # at the top of a mounted disk; only root can read it
        return []
    numbered = any(number(name) is not None for number in (checkpoint_sequence, catalog_sequence, snapshot_index))
    if is_segment(path) or is_journal(path) or is_index(path) or numbered:
        return [path] if fs.exists(path) else []
    return [found for child in fs.list(path) for found in find_files(fs, f"{path.rstrip('/')}/{child}")]


def is_segment(path: str) -> bool:
    return parse_segment_name(path.rpartition("/")[2]) is not None


def is_index(path: str) -> bool:
    return path.endswith(".idx") and is_segment(path.removesuffix(".idx") + ".log")


def is_journal(path: str) -> bool:
    return journal_number(path.rpartition("/")[2]) is not None


# Segments


def _checkpointed_end(head: SegmentHeader, checkpoint: Checkpoint | None) -> int:
    """End position of the segment in the checkpoint. The position after the header if the checkpoint does not contain the segment."""
    for group in checkpoint.groups if checkpoint is not None else ():
        if (group.topic_id, group.partition) == (head.topic_id, head.partition):
            for segment in group.segments:
                if segment.number == head.number:
                    return segment.end_position
    return BLOCK_BYTES


class _Expected(NamedTuple):
    """What the next entry has to continue. `term`: of the entry before it."""

    next_index: int
    next_offset: int
    term: int


def _verify_segment(fs: FileSystem, path: str, checkpoint: Checkpoint | None, report: VerifyReport, advance: Callable[[int], None]) -> None:
    """Check a segment frame by frame. After damage, continue at the next block that begins with a frame of the partition."""
    file = fs.open(path)
    try:
        size = file.size()
        try:
            head = unpack_segment_header(file.pread(BLOCK_BYTES, 0))
        except BadFrame as error:
            report.problems.append(Problem(path, 0, str(error), size < BLOCK_BYTES))
            return
        name = parse_segment_name(path.rpartition("/")[2])
        if name != (head.partition, head.number):
            report.problems.append(Problem(path, 0, f"the header is of partition {head.partition}, segment {head.number}", False))
        checkpointed_end = _checkpointed_end(head, checkpoint)
        expected = _Expected(head.first_index, head.first_offset, head.previous_term)
        position = BLOCK_BYTES
        reader = SegmentReader(file, path, (head.topic_id, head.partition))
        while position < size:
            try:
                for at, header, payload in reader.frames(position, size):
                    position = at
                    if at % BLOCK_BYTES == 0:
                        advance(at)
                    first, last = reader.indexes(at, header, payload)
                    _check_place(path, at, header, first, expected)
                    if header.kind not in (FrameKind.STATE, FrameKind.PAD):
                        expected = _Expected(last + 1, expected.next_offset + header.record_count, header.term)
                    report.frames += 1
                    position = at + header.length
            except DamageError as error:
                following = _next_frame(reader, position, size)
                # A write may be unfinished after the checkpointed end. Without a checkpoint, valid frames behind the invalid one prove damage.
                torn = position >= checkpointed_end and (following is None or checkpoint is not None)
                report.problems.append(Problem(path, position, reason_of(error), torn))
                if torn or following is None:
                    break
                position, expected = following
    finally:
        file.close()


def _check_place(path: str, position: int, header: Header, first: int, expected: _Expected) -> None:
    """Raise DamageError unless the frame at `position`, which begins with entry `first`, continues the log."""
    index, offset, term = expected
    if header.kind == FrameKind.PAD:
        return
    if header.kind == FrameKind.STATE:
        if (header.index + 1, header.base_offset, position) != (index, offset, BLOCK_BYTES):
            raise DamageError(f"{path}: position {position}: the state after entry {header.index} does not belong before entry {index}")
    elif (first, header.base_offset) != (index, offset) or header.term < term:
        raise DamageError(
            f"{path}: position {position}: entry {header.term}/{first} at offset {header.base_offset} does not follow {term}/{index - 1} at {offset}"
        )


def _next_frame(reader: SegmentReader, position: int, size: int) -> tuple[int, _Expected] | None:
    """The next block after `position` that begins with a valid entry frame of the partition."""
    for start in range((position // BLOCK_BYTES + 1) * BLOCK_BYTES, size, BLOCK_BYTES):
        try:
            at, header, payload = next(reader.frames(start, size))
        except DamageError, StopIteration:
            continue
        if header.kind in (FrameKind.ENTRY, FrameKind.GAP):
            return at, _Expected(first_index(header, payload), header.base_offset, header.term)
    return None


def _missing_segments(fs: FileSystem, directory: str, root: str) -> list[Problem]:
    """Segments of the checkpoint that are missing or too short, among the files below `root`. `directory`: the data directory."""
    found: list[Problem] = []
    for _ in range(TRIES):
        loaded = load_checkpoint(fs, directory)
        groups = loaded.checkpoint.groups if loaded.checkpoint is not None else []
        needed = [(group, segment) for group in groups for segment in group.segments if segment.last_index >= group.first_index]
        paths = [
            (f"{directory}/wal/{folder_name(group.topic)}/{segment_name(group.partition, segment.number)}", segment) for group, segment in needed
        ]
        found = [problem for path, segment in paths if path.startswith(root) and (problem := _check_length(fs, path, segment)) is not None]
        if not found or load_checkpoint(fs, directory).sequence == loaded.sequence:
            break  # otherwise the node has replaced or deleted segments meanwhile
    return found


def _check_length(fs: FileSystem, path: str, segment: SegmentRecord) -> Problem | None:
    if not fs.exists(path):
        return Problem(path, 0, "the file is missing, but the checkpoint contains it", False)
    size = _size(fs, path)
    if size < segment.end_position:
        return Problem(path, size, f"the file has {size} bytes, the checkpoint expects {segment.end_position}", False)
    return None


# Journal


def _verify_journal(fs: FileSystem, folder: str, root: str, report: VerifyReport) -> None:
    """Check the whole journal with the rules of recovery, or a single file when `root` is one."""
    if is_journal(root):
        file = read_scanned(fs, root, read_salt(fs, parent(folder)), 0)
        # The flushes before the first one are in other files, or deleted.
        scan = scan_journal([file], file.blocks[0].header.number - 1 if file.blocks else 0, False)
    else:
        _, _, scan = read_journal(fs, parent(folder))
    for block in scan.blocks:
        report.frames += len(block.frames)
        for _, reason in block.bad_frames:
            report.problems.append(_problem(reason, False))
        if block.problem:
            report.problems.append(_problem(block.problem, False))
    for _, reason in scan.gaps:
        report.problems.append(_problem(reason, False, folder))
    if scan.torn:
        report.problems.append(_problem(scan.torn, True))


def _verify_references(fs: FileSystem, directory: str, root: str, report: VerifyReport) -> None:
    """What looks like an unfinished write at the end of a segment is damage if the journal refers to it."""
    try:
        replay, _, _ = replay_journal(fs, directory)
    except DamageError:
        return  # no data directory, or one whose checkpoints are reported by themselves
    for problem in [_problem(reason, False) for reason in lost_references(replay)]:
        if problem.file.startswith(root):
            report.problems = [known for known in report.problems if (known.file, known.position) != (problem.file, problem.position)]
            report.problems.append(problem)


def _problem(text: str, torn: bool, folder: str = "") -> Problem:
    """Parse a reason of recovery ("file: position n: why")."""
    file, found, rest = text.partition(": position ")
    if not found:
        return Problem(folder, 0, text, torn)
    position, _, reason = rest.partition(": ")
    return Problem(file, int(position), reason, torn)


# Other files


def _verify_catalog(data: bytes, path: str) -> None:
    try:
        unpack_catalog(data)
    except ValueError as error:
        raise DamageError(f"{path}: position 0: {error}: a node replaces its catalog after each start") from error


def _verify_other(fs: FileSystem, path: str, report: VerifyReport) -> None:
    name = path.rpartition("/")[2]
    try:
        if (sequence := checkpoint_sequence(name)) is not None:
            read_checkpoint(fs, parent(path), sequence)
        elif catalog_sequence(name) is not None:
            _verify_catalog(read_file(fs, path), path)
        elif snapshot_index(name) is not None:
            load_snapshot(fs, path, False)
        elif name.endswith(".idx"):
            reason = check_index(fs, path)
            if reason and fs.exists(path.removesuffix(".idx") + ".log"):
                report.problems.append(Problem(path, 0, f"{reason}: it will be rebuilt from the segment", True))
    except DamageError as error:
        if fs.exists(path):  # a running node removes old checkpoints, then their catalogs
            report.problems.append(_problem(str(error), False))
