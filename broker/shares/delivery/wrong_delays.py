"""Ends the backoffs that a clock has begun while it was far ahead. Their jobs, and all later ones of their keys, would wait for that time.

A job that was never delivered stays as it is: its time may be meant.
"""

from __future__ import annotations

from broker.io.ages import FUTURE_MS, Ages
from broker.io.steps import LOOK, Steps
from broker.partition.runs import NEVER
from broker.shares.delivery.queue import Queue

BACKOFF_MS_MAX = 6 * 3_600_000
"""A retry that is due later after the wrong clock's last time is not blamed on it."""


def end_wrong_delays(queue: Queue, ages: Ages) -> Steps[None]:
    """Look at the waiting jobs once for each stretch of time that lies in the future."""
    context = queue.context
    future_ms = max(ages.passed_ms, context.wall_time_ms()) + FUTURE_MS
    stretches = [one for one in ages.stretches if one.first_ms > future_ms and one.first_ms not in queue.checked_stretches]
    if not stretches:
        return
    first = queue.ledger.waiting.first_offset
    while queue.open and first != NEVER:
        stop = queue.ledger.waiting.after_pages(first, 1)
        runs = queue.ledger.waiting.between(first, stop)
        retries = [run for run in runs if run.was_delivered or run.has_failed]
        late = [run for run in retries if any(one.first_ms <= run.due_ms <= one.last_ms + BACKOFF_MS_MAX for one in stretches)]
        for run in late:
            queue.ledger.run_now(run.first, run.stop, context.wall_time_ms())
        if late:
            queue.publish()
        first = stop
        yield LOOK * len(runs)
    if first == NEVER:
        queue.checked_stretches += tuple(one.first_ms for one in stretches)
