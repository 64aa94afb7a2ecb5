"""Chooses where a block of producer ids begins, so that no id is issued twice, even if all disks go back to an older copy (docs/adr/0157). Pure."""

from __future__ import annotations

IDS_PER_MS = 1_000
LEAD_MAX = 1_000 * IDS_PER_MS
"""Blocks that are reserved at the same moment get ahead of the clock. No restore is as quick as this second."""
SKIPPED_MS_MAX = 1 << 18
BY_TIME_MAX = 1 << 52
"""The year 2112. A later time is wrong, and must not use up the ids."""
SKIPPING_MAX = 3 << 51
"""No id is skipped from here on, so that they stay below 2^53, which JavaScript's numbers hold."""


def block_start(next_id: int, now_ms: int) -> int:
    """Return the first id of a block: the time in microseconds, which does not go back with the disks, and at least `next_id`.

    A clock that is behind the ids cannot tell which of them were issued and forgotten. Its last digits then serve as a random distance to skip.
    """
    by_time = now_ms * IDS_PER_MS
    is_clock_usable = next_id - LEAD_MAX <= by_time < BY_TIME_MAX
    if is_clock_usable:
        return max(next_id, by_time)
    if next_id >= SKIPPING_MAX:
        return next_id
    return next_id + now_ms % SKIPPED_MS_MAX * IDS_PER_MS
