"""The term with which a group continues when its last terms may be forgotten (docs/adr/0157). Pure.

One rule serves outages, forced recoveries and restores: a term is the number of seconds since 2026, plus the group's *lead*. Elections are rarer than
seconds, and the clock does not go back with the disks, so that number is above all terms of a forgotten history.

The lead is 0, unless the group's term is ahead of the clock. Then it is the least multiple of `LEAD_STEP` that makes up for that. Each start from the
same copy of a directory finds the same lead, so a later start still takes a higher term.
"""

from __future__ import annotations

TERMS_BEGIN_MS = 1_767_225_600_000
"""The start of 2026."""
SECONDS_MAX = 1 << 30
"""The year 2060. A later time is wrong, and must not use up the 31 bits of Kafka's epochs."""
TERM_MAX = (1 << 31) - (1 << 26)
"""No term is skipped beyond this one. The rest is left for elections."""
LEAD_STEP = 1 << 20
"""Twelve days. A wrong clock costs at most one step more than its error."""
OUTRUN_MAX = 5
"""Elections in quick succession get so many terms ahead of the clock. A start waits for the clock then, and takes no lead."""
WRITTEN_AGE_MS_MAX = 100 * 86_400_000
"""An older time of the last write may come from a wrong clock."""


def term_after(term: int, written_ms: int, now_ms: int) -> int:
    """Return the term that follows `term` and all forgotten ones. `written_ms`: time of the last write to the disk or backup that has `term`."""
    return max(_by_clock(term, written_ms, now_ms), term + 1)


def time_to_pass_ms(term: int, written_ms: int, now_ms: int) -> int:
    """Return the time until `term_after` follows the clock again; 0 if it does."""
    seconds = term + 1 - _by_clock(term, written_ms, now_ms)
    return max(0, seconds * 1000 - now_ms % 1000)


def _by_clock(term: int, written_ms: int, now_ms: int) -> int:
    is_written_plausible = 0 <= now_ms - written_ms <= WRITTEN_AGE_MS_MAX
    ahead = term - OUTRUN_MAX - _seconds(written_ms if is_written_plausible else now_ms)
    steps = -(-ahead // LEAD_STEP)
    if _seconds(now_ms) < SECONDS_MAX:
        steps = max(steps, 0)
    by_clock = _seconds(now_ms) + steps * LEAD_STEP
    return by_clock if by_clock <= TERM_MAX else term + 1


def _seconds(time_ms: int) -> int:
    return (time_ms - TERMS_BEGIN_MS) // 1000
