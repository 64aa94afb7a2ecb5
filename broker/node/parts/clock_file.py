"""Stores a node's `ClockHistory`, so that the next process can tell a restart from a clock that is wrong. Loop thread only, except for `run`."""

from __future__ import annotations

import logging

import msgspec
from crc32c import crc32c

from broker.io.ages import UNKNOWN
from broker.io.clock_history import RESTART_MS, ClockHistory, ClockReport
from raft.api import Disk
from wal.entry import Entry
from wal.filesystem import FileSystem, read_file, write_durably

log = logging.getLogger("chronik_server")

CLOCK_FILE = "clock"
SAVE_EVERY_MS = RESTART_MS // 2
RETRY_MS = 5_000
_NO_TIME = ClockReport(UNKNOWN, UNKNOWN, UNKNOWN)


def encode_report(report: ClockReport) -> bytes:
    body = msgspec.json.encode(report)
    return body + b"\n%08x\n" % crc32c(body)


def decode_report(data: bytes) -> ClockReport:
    """Raises ValueError."""
    body, _, checksum = data.partition(b"\n")
    if checksum != b"%08x\n" % crc32c(body):
        raise ValueError("its checksum is wrong")
    return msgspec.json.decode(body, type=ClockReport)


class ClockFile:
    """The file `clock`, and the job of a disk thread that writes it. A node works without it, for example on a full disk."""

    def __init__(self, files: FileSystem, directory: str, history: ClockHistory) -> None:
        self._files = files
        self._path = f"{directory}/{CLOCK_FILE}"
        self._history = history
        self.entries: list[Entry] = []
        self._data = b""
        self._changes = 0
        self._next_ms = 0
        self._saving = False
        self._failing = False

    def open(self, now_ms: int) -> None:
        """Continue the stored history, and store this start before anything gets its time. Blocks."""
        try:
            if self._files.exists(self._path):
                self._history.resume(decode_report(read_file(self._files, self._path)))
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read (%s), so the clock is in doubt as after a long downtime", self._path, error)
            self._history.resume(_NO_TIME)
        self._prepare(now_ms)
        try:
            self.run()
        except OSError as error:
            self._saved(error)

    def maybe_save(self, disk: Disk, now_ms: int) -> None:
        """Called about twice a second."""
        has_changed = self._history.changes != self._changes
        if not self._saving and (has_changed or now_ms >= self._next_ms):
            self._prepare(now_ms)
            self._saving = True
            disk.submit_read(self, self._saved)

    def run(self) -> None:
        write_durably(self._files, self._path, self._data)

    def _prepare(self, now_ms: int) -> None:
        self._data = encode_report(self._history.report())
        self._changes = self._history.changes
        self._next_ms = now_ms + SAVE_EVERY_MS

    def _saved(self, error: BaseException | None) -> None:
        self._saving = False
        if error is not None:
            self._next_ms -= SAVE_EVERY_MS - RETRY_MS
            if not self._failing:
                log.warning("%s cannot be written; retrying: %s", self._path, error)
        self._failing = error is not None
