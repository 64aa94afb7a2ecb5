"""Makes the ids of the values that are sent, and checks those that a sender chooses."""

from __future__ import annotations

import os
import struct
import time
from binascii import hexlify
from functools import partial
from itertools import count
from uuid import UUID

from chronik._kafka.record_ids import ID_BYTES_MAX, id_text

Id = str | int | UUID
_SEED_NS = 10_000_000
_pack = struct.Struct(">QQ").pack
_time_ns = partial(time.time_ns)  # as in `chronik._clock`


class IdSource:
    """Makes ids of 32 hex digits: the time in nanoseconds, and a counter that begins at a random number. Any thread may use it.

    Random bytes for each id would cost a system call. The counter begins anew after 10 ms, so the clones of a process or machine do not share it.
    """

    def __init__(self) -> None:
        self.seed()

    def seed(self) -> None:
        self._counter = count(int.from_bytes(os.urandom(8)) >> 1)
        self._seeded_ns = _time_ns()

    def new(self) -> bytes:
        now_ns = _time_ns()
        if not 0 <= now_ns - self._seeded_ns < _SEED_NS:
            self.seed()
        return hexlify(_pack(now_ns, next(self._counter)))


_source = IdSource()
new_id = _source.new
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_source.seed)


def chosen_id(given: Id) -> bytes:
    if isinstance(given, bool) or not isinstance(given, Id):
        raise TypeError(f"an id is a str, int or UUID, not {type(given).__name__}")
    content = str(given).encode(errors="surrogatepass")
    if id_text(content) is None:
        raise ValueError(f"{given!r:.80} is not an id; use a text of 1 to {ID_BYTES_MAX} bytes without control characters")
    return content
