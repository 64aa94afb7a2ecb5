"""The age of timestamps, including those that a wrong clock has made (docs/adr/0122). Pure.

A timestamp does not say which clock has made it. So it gets the lowest age that any known clock could explain.
"""

from __future__ import annotations

from typing import Final, NamedTuple

UNKNOWN: Final = 0
"""A time at which nothing is old."""
FUTURE_MS: Final = 3_600_000
"""A timestamp up to so far ahead can be right, as by the default of message.timestamp.after.max.ms."""


class Stretch(NamedTuple):
    """A clock has shown the times from `first_ms` to `last_ms` without a step. It was `ahead_ms` ahead of the clock that its holder names."""

    first_ms: int
    last_ms: int
    ahead_ms: int

    def shifted(self, by_ms: int) -> Stretch:
        return Stretch(self.first_ms, self.last_ms, self.ahead_ms + by_ms)


class Ages(NamedTuple):
    """The time for deletions at one moment. `passed_ms`: see `ClusterTime.passed_ms`. `stretches`: of the clocks that differ from that time."""

    passed_ms: int
    stretches: tuple[Stretch, ...] = ()

    def age_ms(self, stamp_ms: int) -> int:
        return self.passed_ms - self.dated_ms(stamp_ms)

    def dated_ms(self, stamp_ms: int) -> int:
        """Return the latest time at which this timestamp can have been made. A negative one means none, and stays."""
        if not self.stretches or stamp_ms < 0:
            return stamp_ms
        times_ms = [stamp_ms - one.ahead_ms for one in self.stretches if one.first_ms <= stamp_ms <= one.last_ms]
        if not times_ms or stamp_ms <= self.passed_ms + FUTURE_MS:
            times_ms.append(stamp_ms)
        return max(0, *times_ms)

    def newest_ms(self, largest_ms: int, ended_ms: int) -> int:
        """Return the latest time at which any of several timestamps can have been made, of which only the largest is known.

        `ended_ms`: a time at which all of them existed, already dated.
        """
        if self.dated_ms(largest_ms) < largest_ms:
            return ended_ms  # a timestamp from the future hides all later ones
        newest_ms = largest_ms
        for one in self.stretches:
            may_be_among_them = one.first_ms <= largest_ms and one.first_ms - one.ahead_ms <= ended_ms
            if may_be_among_them:
                made_ms = min(largest_ms, one.last_ms) - one.ahead_ms
                newest_ms = max(newest_ms, min(made_ms, ended_ms))
        return newest_ms
