"""Extra time for timeouts while a node is overloaded (docs/adr/0090). Reads no clock; times are in ms."""

from __future__ import annotations

from typing import Final

TIMEOUTS_MAX: Final = 19
"""The slack is at most this many election timeouts."""
DELAYS_PER_TICK: Final = 20
"""A round trip takes several turns of two event loops, so a late tick justifies a slack of many times its delay."""
DELAYS_PER_RESPONSE: Final = 8
"""The same for a late response to a heartbeat. An election takes three round trips."""
FADING: Final = 4
"""Time that passes while the slack shrinks by 1 ms."""


class Slack:
    """`ms` is 0 on a calm machine. While delays last, it grows twice as fast as time passes, so no timeout ends before it has reached its limit."""

    __slots__ = ("_delays_max", "_late_ms", "ms")

    def __init__(self, delays_max: int) -> None:
        """`delays_max`: the slack grows up to this multiple of a delay."""
        self._delays_max = delays_max
        self._late_ms = 0  # when the last delay ended
        self.ms = 0

    def grow(self, now_ms: int, delay_ms: int, timeout_ms: int) -> None:
        """A delay has ended. Delays that overlap count once, and a single one adds at most `timeout_ms`: one pause is no overload."""
        step = min(2 * min(delay_ms, now_ms - self._late_ms), timeout_ms)
        self._late_ms = now_ms
        self.ms = max(self.ms, min(self.ms + step, self._delays_max * delay_ms, TIMEOUTS_MAX * timeout_ms))

    def fade(self, passed_ms: int) -> None:
        self.ms = max(0, self.ms - max(1, passed_ms // FADING))
