"""Downloads the pieces of a restore ahead of their use, several at a time. Neighbours in one object share a request."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from itertools import compress

from crc32c import crc32c

from broker.backup.archive import Archive, BackupError, Piece
from broker.backup.restore.window import FIRST_BYTES, Window
from broker.io.spare import this_memory
from broker.remote.bucket import BucketError, DamagedObject, MissingObject
from broker.remote.threads import start_thread
from chronik._base.errors import check

AHEAD_BYTES = 64 << 20
WINDOW_BYTES = 16 << 20
"""Pieces share a request only if they are used within so many bytes."""
GAP_BYTES = 32 << 10
"""Unused bytes between two pieces that cost less than another request. Each piece counts this much more, so that memory stays bounded."""
REQUESTS_MAX = 32


@dataclass(slots=True)
class _Range:
    """The bytes of one request. `first`: the piece with which they begin."""

    first: Piece
    end: int
    result: Future[bytes | None] | None = None
    seconds: float = 0.0  # that the request has taken

    @property
    def size_bytes(self) -> int:
        return self.end - self.first.position

    @property
    def is_one_piece(self) -> bool:
        return self.end == self.first.position + self.first.size_bytes


class Downloads:
    """For one thread. `taken_bytes`: of the pieces that were taken or dropped."""

    def __init__(self, archive: Archive, pieces: Iterable[Piece]) -> None:
        """`pieces`: in the order in which they are taken."""
        self.taken_bytes = 0
        self._archive = archive
        self._pieces = iter(pieces)
        self._ahead: deque[tuple[Piece, _Range]] = deque()
        self._ahead_bytes = 0
        self._waiting: deque[_Range] = deque()
        self._running: list[_Range] = []
        self._ahead_bytes_max = this_memory().portion(AHEAD_BYTES)
        self._window = Window(self._ahead_bytes_max)

    def take(self, piece: Piece) -> bytes:
        """Blocks. Earlier pieces that were not taken are dropped. Raises BackupError."""
        while True:
            self._plan()
            check(bool(self._ahead), "the pieces of a backup must be taken in order")
            first, within = self._ahead.popleft()
            result = self._started(within)
            result.exception()  # also waits for a dropped piece, so that memory stays bounded
            self._ahead_bytes -= first.size_bytes + GAP_BYTES
            self.taken_bytes += first.size_bytes
            if first is piece:
                return self._cut(piece, within, result)

    def _plan(self) -> None:
        while self._ahead_bytes + WINDOW_BYTES <= self._ahead_bytes_max:
            window = self._next_window()
            if not window:
                return
            ranges = _ranges(window)
            self._ahead += zip(window, ranges, strict=True)
            self._waiting += ranges

    def _next_window(self) -> list[Piece]:
        window = []
        full_bytes = self._ahead_bytes + WINDOW_BYTES
        for piece in self._pieces:
            window.append(piece)
            self._ahead_bytes += piece.size_bytes + GAP_BYTES
            if self._ahead_bytes >= full_bytes:
                break
        return window

    def _started(self, needed: _Range) -> Future[bytes | None]:
        """Start requests in the order of their use, at least up to `needed`."""
        ended = [one.result is not None and one.result.done() for one in self._running]
        for one in compress(self._running, ended):
            self._window.note(one.size_bytes, one.seconds)
        self._running = [one for one, has_ended in zip(self._running, ended, strict=True) if not has_ended]
        while needed.result is None or (self._waiting and self._has_room(self._waiting[0])):
            later = self._waiting.popleft()
            if later.result is None:
                later.result = start_thread(partial(self._timed, later))
                self._running.append(later)
        return needed.result

    def _has_room(self, wanted: _Range) -> bool:
        running_bytes = sum(one.size_bytes for one in self._running)
        fits = len(self._running) < REQUESTS_MAX and running_bytes + wanted.size_bytes <= self._window.size_bytes
        return fits or wanted.result is not None  # it is in the queue once for each of its pieces

    def _timed(self, wanted: _Range) -> bytes | None:
        began_s = time.monotonic()
        try:
            return self._read(wanted)
        finally:
            wanted.seconds = time.monotonic() - began_s

    def _read(self, wanted: _Range) -> bytes | None:
        """None if some of several pieces are lost."""
        if wanted.is_one_piece:
            return self._archive.read(wanted.first)
        try:
            return self._archive.bucket.get(wanted.first.name, wanted.first.position, wanted.end)
        except DamagedObject, MissingObject:
            return None
        except BucketError as error:
            raise BackupError(str(error)) from error

    def _cut(self, piece: Piece, within: _Range, result: Future[bytes | None]) -> bytes:
        data = result.result()
        if data is None:
            return self._archive.read(piece)
        if within.is_one_piece:
            return data
        start = piece.position - within.first.position
        data = data[start : start + piece.size_bytes]
        return data if crc32c(data) == piece.crc else self._archive.read(piece)


def _ranges(pieces: Sequence[Piece]) -> list[_Range]:
    """The range of each piece."""
    found: dict[Piece, _Range] = {}
    last = None
    for piece in sorted(pieces, key=lambda one: (one.name, one.position)):
        is_near = last is not None and last.first.name == piece.name and 0 <= piece.position - last.end <= GAP_BYTES
        if last is None or not is_near or last.size_bytes + piece.size_bytes > FIRST_BYTES:
            last = _Range(piece, 0)
        last.end = piece.position + piece.size_bytes
        found[piece] = last
    return [found[piece] for piece in pieces]
