"""Decides which backups are kept (docs/adr/0093). Pure.

The time of the newest backup is the clock. So nothing expires while no new backup succeeds.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from broker.backup.archive import Backup, BackupError
from broker.io.ages import UNKNOWN
from broker.remote.limits import BackupLimits

CLOCK_AHEAD_MS_MAX = 600_000


def period_ms(keep_ms: int, limits: BackupLimits) -> int:
    """The length of the periods whose first backups are settled and outlast the others: an hour, unless backups are kept for less."""
    return min(keep_ms, limits.kept_ms)


def collection_pause_ms(keep_ms: int, limits: BackupLimits) -> int:
    return period_ms(keep_ms, limits) // 6


def check_clock(newest_ms: int, usual_ms: int) -> None:
    """Raise BackupError if the newest backup's time is far ahead of the clocks of most nodes. All other backups would seem to have expired."""
    if usual_ms == UNKNOWN:
        raise BackupError("the clocks of most nodes are not known; start the nodes that are down")
    if newest_ms > usual_ms + CLOCK_AHEAD_MS_MAX:
        raise BackupError(f"the controller's clock is {(newest_ms - usual_ms) // 60_000} minutes ahead of the other nodes; correct it")


def kept_numbers(backups: Sequence[Backup], keep_ms: int, history_ms: int, limits: BackupLimits) -> set[int]:
    """`backups`: oldest first. `history_ms`: when the history of the newest one began."""
    newest = backups[-1]
    own = [one for one in backups if one.history == newest.history]
    earlier = [one for one in backups if one.history != newest.history]
    kept = _unexpired(_thinned(own, period_ms(keep_ms, limits), limits), newest.time_ms - keep_ms)
    kept += _inherited(earlier, keep_ms, newest.time_ms - history_ms)
    return {one.number for one in kept}


def _thinned(backups: Sequence[Backup], period_ms: int, limits: BackupLimits) -> list[Backup]:
    """Each backup stays for a period after the next one. The first of each period stays longer, and the first of each day for good."""
    now_ms = backups[-1].time_ms
    kept = [backups[0]]
    for before, backup, after in zip(backups, backups[1:], [*backups[2:], None], strict=False):
        is_recent = after is None or now_ms - after.time_ms < period_ms
        begins_period = backup.time_ms // period_ms != before.time_ms // period_ms
        begins_day = backup.time_ms // limits.day_ms != before.time_ms // limits.day_ms
        is_hourly = begins_period and now_ms - backup.time_ms < limits.hourly_ms
        if is_recent or is_hourly or begins_day or backup.requested:
            kept.append(backup)
    return kept


def _unexpired(backups: Sequence[Backup], horizon_ms: int) -> list[Backup]:
    """A backup stays while it is the newest at or before some time after `horizon_ms`."""
    return [backup for backup, after in pairwise([*backups, None]) if backup is not None and (after is None or after.time_ms > horizon_ms)]


def _inherited(backups: Sequence[Backup], keep_ms: int, since_takeover_ms: int) -> list[Backup]:
    """Backups from before a takeover are not thinned any further. Their time counts from the takeover, however long their cluster was down."""
    last_keep_ms = {one.history: one.keep_ms for one in backups}
    return [one for one in backups if since_takeover_ms < max(keep_ms, last_keep_ms[one.history])]
