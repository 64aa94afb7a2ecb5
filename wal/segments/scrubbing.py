"""Checks one sealed segment file for damage, in small steps on a disk thread. Reads the disk itself, not the page cache."""

from __future__ import annotations

from collections.abc import Generator

from chronik._base.errors import DamageError
from wal.entry import Entry
from wal.filesystem import File
from wal.frame import BadFrame, FrameKind
from wal.segments.read_job import SegmentAccess
from wal.segments.segment import GroupKey, SegmentInfo, SegmentReader, released, unpack_segment_header
from wal.settings import BLOCK_BYTES

STEP_BYTES = 256 << 10


class CheckJob:
    """See `wal.api.CheckJob`."""

    __slots__ = ("_access", "_group", "_info", "_work", "ended", "entries", "next_index", "path", "step_bytes")

    def __init__(self, access: SegmentAccess, path: str, group: GroupKey, info: SegmentInfo) -> None:
        self.path = path
        self.next_index = info.last_index + 1
        self.ended = False
        self.step_bytes = 0
        self.entries: list[Entry] = []
        self._access = access
        self._group = group
        self._info = info
        self._work = self._run()

    def run(self) -> None:
        read = self.path, self._group, "check"
        try:
            self.ended = next(self._work, True)
        except DamageError as error:
            if self._access.fs.exists(self.path):
                raise
            raise released(self.path) from error
        except OSError as error:
            self._work = self._run()
            self._access.check_readable(error, self.path, 0, read)
            raise
        if self.ended:
            self._access.forget_unreadable(read)

    def close(self) -> None:
        self._work.close()

    def _run(self) -> Generator[bool]:
        """Yields False after each step."""
        file = self._access.fs.open(self.path)
        try:
            file.drop_cache()
            yield from self._check(file)
        finally:
            file.drop_cache()
            file.close()

    def _check(self, file: File) -> Generator[bool]:
        info, start, index = self._info, 0, self._info.first_index
        try:
            head = unpack_segment_header(file.pread(BLOCK_BYTES, 0))
        except BadFrame as error:
            raise DamageError(f"{self.path}: position 0: {error}") from error
        if (head.topic_id, head.partition) != self._group:
            raise DamageError(f"{self.path}: position 0: the file belongs to another partition")
        reader = SegmentReader(file, self.path, self._group, STEP_BYTES)
        for position, header, payload in reader.merged_frames(BLOCK_BYTES, info.end_position):
            if header.kind == FrameKind.ENTRY:
                first, last = reader.indexes(position, header, payload)
                if first != index:
                    raise DamageError(f"{self.path}: position {position}: entry {first} where {index} should be")
                index = last + 1
            end = position + header.length
            if end - start >= STEP_BYTES:
                self.step_bytes, start = end - start, end
                yield False
        if reader.met_gaps:
            self._access.with_gaps.add(self._group)
        if index != self.next_index:
            raise DamageError(f"{self.path}: position {info.end_position}: entries {index} to {info.last_index} are missing")
        self.step_bytes = info.end_position - start
