"""Splits the bytes that a connection receives into frames.

Small frames are copied once, out of a receive buffer that all connections share. A larger frame gets its own buffer (`PartialFrame`), which is passed
on without another copy. Of Kafka's protocol it knows the length prefix, and that Produce (API key 0) keeps views of its buffer.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable
from typing import Final, Protocol

from broker.memory import MemoryBudget
from broker.network import blocked_by
from broker.network.deadlines import Deadlines
from broker.network.limits import OTHER_FRAME_BYTES_MAX, describe_bad_size
from broker.network.partial_frame import PartialFrame
from wal.entry import Buffer

_unpack_size: Final[Callable[[memoryview, int], tuple[int]]] = struct.Struct(">i").unpack_from
_unpack_key: Final[Callable[[memoryview, int], tuple[int]]] = struct.Struct(">h").unpack_from
_SMALLEST_FRAME: Final = 4  # of a login after SaslHandshake 0; a request has at least 8 bytes, which the dispatcher checks


class Receiver(Protocol):
    """The connection. Each frame may change both of its fields."""

    blocked: int
    frame_limit_bytes: int

    def received(self, frame: Buffer) -> None:
        """`frame` is `bytes`, unless it is a Produce request."""

    def grow_frame(self, frame: PartialFrame) -> None: ...
    def refuse(self, reason: str) -> None: ...


class FrameReader:
    """`frame`: a partly received frame, else None. `head`: fewer bytes than its length prefix needs, or all that was received since `unsplit_ns`.
    `unsplit_ns`: when requests were received that are not split into frames yet, because other connections are next; else 0."""

    __slots__ = ("_budget", "_deadlines", "_largest_frame", "frame", "head", "unsplit_ns")

    def __init__(self, budget: MemoryBudget, deadlines: Deadlines) -> None:
        self._budget = budget
        self._deadlines = deadlines
        self.frame: PartialFrame | None = None
        self.head = b""
        self.unsplit_ns = self._largest_frame = 0

    def drop(self) -> None:
        self.frame = None
        self.head = b""
        self.unsplit_ns = 0

    def split(self, view: memoryview, nbytes: int, receiver: Receiver) -> None:
        """Pass on the complete frames in the shared buffer; copy the rest of an incomplete one to its own buffer."""
        position = 0
        end = nbytes
        if self.head:
            view = memoryview(self.head + bytes(view[:nbytes]))
            end = len(view)
            self.head = b""
        while end - position >= 4:
            (length,) = _unpack_size(view, position)
            if not _SMALLEST_FRAME <= length <= receiver.frame_limit_bytes:
                receiver.refuse(describe_bad_size(bytes(view[position : min(end, position + 8)]), length, receiver.frame_limit_bytes))
                return
            start = position + 4
            stop = start + length
            if stop > end:
                if end - start < 2 and length > OTHER_FRAME_BYTES_MAX:
                    break  # the size limit depends on the API key, which has not arrived yet
                if length > OTHER_FRAME_BYTES_MAX and view[start] | view[start + 1]:
                    receiver.refuse(f"a request of {length} bytes is too large; only Produce requests may be larger than {OTHER_FRAME_BYTES_MAX}")
                    return
                known = length <= self._largest_frame and length <= self._budget.free_bytes // 16
                self.frame = PartialFrame(view[start:end], length, at_once=known)
                self._deadlines.partial_since_ms = -1
                return
            # Produce keeps the buffer and writes into it. For all others `bytes` are faster to decode.
            (key,) = _unpack_key(view, start)
            whole = view[start:stop]
            receiver.received(whole.tobytes() if key else memoryview(bytearray(whole)))
            blocked = receiver.blocked
            if blocked & blocked_by.CLOSING:
                return
            position = stop
            if blocked & blocked_by.TURN and position < end:
                self.unsplit_ns = time.perf_counter_ns()  # hundreds of connections may have hundreds of small requests each
                break
        self.head = bytes(view[position:end]) if position < end else b""
        self._deadlines.partial_since_ms = -1

    def fill(self, frame: PartialFrame, nbytes: int, receiver: Receiver) -> None:
        frame.filled += nbytes
        if frame.filled < frame.ready_bytes:
            return
        if frame.filled < frame.length:
            receiver.grow_frame(frame)
            return
        self.frame = None
        self._deadlines.partial_since_ms = -1
        self._largest_frame = max(self._largest_frame, frame.length)
        buffer = frame.buffer
        receiver.received(buffer if buffer[0] | buffer[1] == 0 else bytes(buffer))
