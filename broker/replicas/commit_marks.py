"""Remembers across a crash which entries were committed (docs/adr/0123).

Raft does not store the commit index, and a checkpoint may be hours old. Without this file a restarted node would take its newest entries for
uncommitted ones, and drop them silently for a leader that lacks them. A mark is an index and its term. It stays true forever, and by Raft's log
matching it holds for all entries before it. So an old or missing file does no harm. Loop thread only, except for `MarkFile.run`.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Mapping

from crc32c import crc32c

from raft.api import Disk
from wal.api import GroupLog
from wal.entry import Entry, GroupId
from wal.filesystem import FileSystem, read_file, write_durably
from wal.logs.store import WalStore

log = logging.getLogger("chronik_raft")

SAVE_EVERY_MS = 5_000
GROUPS_PER_INTERVAL = 2_000
"""With more groups the file is written less often."""
MAGIC = b"CHRNCMT1"
_MARK = struct.Struct("<20sQQ")
_CRC = struct.Struct("<I")

Marks = dict[GroupId, tuple[int, int]]
"""The index and the term of a committed entry of each group."""


def encode_marks(marks: Marks) -> bytes:
    body = MAGIC + b"".join([_MARK.pack(group, index, term) for group, (index, term) in marks.items()])
    return body + _CRC.pack(crc32c(body))


def decode_marks(data: bytes) -> Marks:
    """Raises ValueError."""
    body, checksum = data[: -_CRC.size], data[-_CRC.size :]
    rows = body.removeprefix(MAGIC)
    if not body.startswith(MAGIC) or len(rows) % _MARK.size or checksum != _CRC.pack(crc32c(body)):
        raise ValueError("it is damaged, or of a later version")
    return {GroupId(group): (index, term) for group, index, term in _MARK.iter_unpack(rows)}


class MarkFile:
    """The file `committed`. As a job for a disk thread, it stores `marks`."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self.path = f"{directory}/committed"
        self.entries: list[Entry] = []
        self.marks: Marks = {}

    def load(self) -> Marks:
        try:
            return decode_marks(read_file(self._fs, self.path)) if self._fs.exists(self.path) else {}
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read (%s); it is written again", self.path, error)
            return {}

    def run(self) -> None:
        write_durably(self._fs, self.path, encode_marks(self.marks))


def apply_marks(marks: Marks, logs: Mapping[GroupId, GroupLog]) -> None:
    """Raise the commit index of recovered logs. Call it before their groups are opened."""
    for group, (index, term) in marks.items():
        found = logs.get(group)
        if found is not None and not found.quarantined and found.term(index) == term:
            found.advance_commit(index)


class CommitMarks:
    """Writes the file while entries are committed. An idle node neither looks at its logs nor writes."""

    def __init__(self, store: WalStore, file: MarkFile, disk: Disk) -> None:
        self._store = store
        self._file = file
        self._disk = disk
        self._stored: Marks = {}
        self._saving = False
        self._failing = False
        self._next_ms = 0
        self._seen_flush = -1
        self._awaits_commit = False  # a commit comes without a flush

    def run(self, now_ms: int) -> None:
        logs = self._store.groups
        if self._saving or now_ms < self._next_ms:
            return
        self._next_ms = now_ms + SAVE_EVERY_MS * (1 + len(logs) // GROUPS_PER_INTERVAL)
        if self._seen_flush == self._store.flushed_number and not self._awaits_commit and not self._failing:
            return
        self._seen_flush = self._store.flushed_number
        self._awaits_commit = any(one.committed_index < one.last_index for one in logs.values())
        marks = {group: self._mark_of(one) for group, one in logs.items() if not one.quarantined}
        if marks != self._stored:
            self._saving = True
            self._file.marks = marks
            self._disk.submit_read(self._file, self._saved)

    def _mark_of(self, group_log: GroupLog) -> tuple[int, int]:
        index = min(group_log.committed_index, group_log.flushed_index)
        return index, group_log.term(index) or 0

    def _saved(self, error: BaseException | None) -> None:
        self._saving = False
        if error is None:
            self._stored = self._file.marks
        elif not self._failing:
            log.warning("%s cannot be written; retrying: %s", self._file.path, error)
        self._failing = error is not None
