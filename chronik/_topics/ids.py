"""Makes the ids of the values that are sent, and checks those that a sender chooses."""

from __future__ import annotations

import os
from itertools import count
from uuid import UUID

from chronik._jobs.record_ids import ID_BYTES_MAX, id_text

Id = str | int | UUID
_SERIES_MS = 10


class IdSource:
    """Makes ids of 32 hex digits: the time, 64 random bits, and a counter. Any thread may use it.

    Random bits for each id would cost a system call, so a series of ids shares them. It lasts 10 ms, so the clones of a machine do not share it.
    """

    def __init__(self) -> None:
        self.begin_series()

    def begin_series(self, now_ms: int = 0) -> None:
        pattern = f"{now_ms:011x}{os.urandom(8).hex()}%05x".encode()
        self._series = map(pattern.__mod__, count())
        self._began_ms = now_ms

    def new(self, now_ms: int) -> bytes:
        if not 0 <= now_ms - self._began_ms < _SERIES_MS:
            self.begin_series(now_ms)
        return next(self._series)


_source = IdSource()
new_id = _source.new
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_source.begin_series)


def chosen_id(given: Id) -> bytes:
    if isinstance(given, bool) or not isinstance(given, Id):
        raise TypeError(f"an id is a str, int or UUID, not {type(given).__name__}")
    content = str(given).encode(errors="surrogatepass")
    if id_text(content) is None:
        raise ValueError(f"{given!r:.80} is not an id; use a text of 1 to {ID_BYTES_MAX} bytes without control characters")
    return content
