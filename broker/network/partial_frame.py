"""Buffer of a request that arrives in several pieces.

A connection has to show that it completes large requests: until then the buffer is mapped, and filled in steps, so that only received data takes
memory.
"""

from __future__ import annotations

import mmap
from typing import Final

from broker.memory import MemoryBudget
from wal.system import PRIVATE_MEMORY

USUAL_BYTES_MAX: Final = 1088 * 1024
"""With their default settings, clients send no larger requests."""
_AT_ONCE_BYTES_MAX: Final = 4 * 1024 * 1024
_KEPT_SHARE: Final = 12
"""The last twelfth of the budget is for small requests and responses, which never wait."""
_FIRST_BYTES: Final = 16 * 1024
_STEP_BYTES: Final = 1024 * 1024


class PartialFrame:
    """`filled` of `length` bytes have arrived. `ready_bytes`: how much of `buffer` may be filled now; only this much takes memory."""

    __slots__ = ("buffer", "filled", "length", "ready_bytes")

    def __init__(self, arrived: memoryview, length: int, at_once: bool) -> None:
        """`at_once`: make the buffer in full, because the connection has completed such a frame before and there is room. Not if it is huge."""
        self.filled = len(arrived)
        self.length = length
        self.ready_bytes = length if at_once and length <= _AT_ONCE_BYTES_MAX else min(length, max(_FIRST_BYTES, 4 * self.filled))
        self.buffer = memoryview(bytearray(self.ready_bytes))
        self.buffer[: self.filled] = arrived

    def step_bytes(self) -> int:
        """Memory that `grow` will take."""
        return min(self.length - self.filled, _STEP_BYTES)

    def is_huge(self) -> bool:
        """Whether more than a usual request is still to come."""
        return self.length - self.filled > USUAL_BYTES_MAX

    def has_room(self, budget: MemoryBudget) -> bool:
        """Whether the frame may grow. While memory is short, all the rest of a huge one must fit, and leave an eighth to others."""
        if not (budget.short and self.is_huge()):
            return self.step_bytes() + budget.limit_bytes // _KEPT_SHARE <= budget.free_bytes
        return self.length - self.filled + budget.part(budget.limit_bytes) <= budget.free_bytes

    def grow(self) -> None:
        """Accept the next step of data. Raises OSError when there is no memory.

        The first step moves the frame to a mapping of its full length. Unlike memory from malloc, it takes no memory before data arrives, never has
        to be copied again, and leaves no hole behind that is too small for the next, larger buffer.
        """
        if len(self.buffer) < self.length:
            mapped = memoryview(mmap.mmap(-1, self.length, **PRIVATE_MEMORY))
            mapped[: self.filled] = self.buffer
            self.buffer = mapped
        self.ready_bytes = self.filled + self.step_bytes()
