"""A span of wall time that does not count towards the age of records and committed offsets. A restore sets it (docs/adr/0103)."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

RETENTION_PAUSE: Final = "chronik.retention.pause"
"""A restore gives its topics this setting, as FROM-UNTIL in milliseconds. The second time is that of the restore."""
PAUSE_FORM: Final = r"([0-9]{1,15})-([0-9]{1,15})"
PAUSE_MS_MIN: Final = 300_000
"""A shorter absence gets no pause. Retention is no more exact than that anyway."""


class Pause(NamedTuple):
    """Invariant: `from_ms` ≤ `until_ms`."""

    from_ms: int = 0
    until_ms: int = 0

    def age_begins_ms(self, time_ms: int) -> int:
        """The time from which something of `time_ms` ages. What is older than the pause has, at its end, the age that it had at its beginning."""
        if time_ms >= self.until_ms:
            return time_ms
        moved_ms = time_ms + self.until_ms - self.from_ms
        return min(moved_ms, self.until_ms)

    def oldest_aging_from(self, time_ms: int) -> int:
        """The earliest time whose age begins at `time_ms` or later."""
        if time_ms > self.until_ms:
            return time_ms
        return time_ms - (self.until_ms - self.from_ms)

    def followed_by(self, later: Pause) -> Pause:
        """One pause with the length of both, so that nothing expires earlier than with the two."""
        return Pause(max(later.from_ms - (self.until_ms - self.from_ms), 0), later.until_ms)

    def text(self) -> str:
        return f"{self.from_ms}-{self.until_ms}"


NO_PAUSE: Final = Pause()


def parse_pause(value: object) -> Pause:
    """Anything that is no span of time is no pause."""
    found = re.fullmatch(PAUSE_FORM, value) if isinstance(value, str) else None
    if found is None:
        return NO_PAUSE
    pause = Pause(int(found[1]), int(found[2]))
    return pause if pause.from_ms <= pause.until_ms else NO_PAUSE
