"""Downloads the pieces of a restore ahead of their use, several at a time."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from concurrent.futures import Future

from broker.backup.archive import Archive, Piece
from broker.remote.threads import start_thread
from chronik._base.errors import check

AHEAD_PIECES = 16


class Downloads:
    def __init__(self, archive: Archive, pieces: Iterable[Piece]) -> None:
        """`pieces`: in the order in which they are taken."""
        self._archive, self._pieces = archive, iter(pieces)
        self._running: deque[tuple[Piece, Future[bytes]]] = deque()

    def take(self, piece: Piece) -> bytes:
        """Blocks. Earlier pieces that were not taken are dropped. Raises BackupError."""
        while True:
            while len(self._running) < AHEAD_PIECES and (later := next(self._pieces, None)) is not None:
                self._running.append((later, start_thread(self._archive.read, later)))
            check(bool(self._running), "the pieces of a backup must be taken in order")
            first, data = self._running.popleft()
            if first is piece:
                return data.result()
            data.exception()  # waits, so that the number of threads stays limited
