"""The delivery state of one share group in one partition, on its leader. It knows no asyncio.

A queue holds its parts together, replicates the changes of its ledger, and ends locks and delays on time.
`dispatch` locks its jobs for members, and `verdicts` applies what the members report.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Protocol

from broker.io.timer_wheel import Slot
from broker.partition.partition import Partition
from broker.partition.shares import Progress
from broker.partition.waiters import FetchWaiters
from broker.shares.base.context import ShareContext
from broker.shares.base.limits import TopicLimits
from broker.shares.base.settings import ShareSettings
from broker.shares.delivery.counts import JobCounts, count_jobs
from broker.shares.keys.key_scheduler import KeyScheduler
from broker.shares.keys.scheduler import Scheduler
from broker.shares.rates.lease import TokenLease
from broker.shares.rates.requests import AskForTokens
from broker.shares.reading.intake import Intake
from broker.shares.reading.loader import READS_MAX, Loader
from broker.shares.reading.window import Window
from broker.shares.state.cancelled_locks import CancelledLocks
from broker.shares.state.ledger import Ledger
from broker.shares.state.stalls import StallTimer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import RECLAIM_MS

log = logging.getLogger("chronik_cluster")

TICK_MS = 250
"""A queue with locks or windows checks them at this interval."""
IDLE_MS = 2_000
"""A queue drops its windows when it has not used them for this long."""


class Owner(Protocol):
    """The part of `PartitionQueues` that its queues use."""

    partition: Partition
    context: ShareContext
    waiters: FetchWaiters

    def write(self, group: str, done: Callable[[ErrorCode], None] | None = None) -> None: ...

    def room(self, ledger: Ledger, has_members: bool) -> int: ...


class Queue:
    """The jobs of one share group in one partition, for one term of the leader."""

    has_members = True
    """This is False for a dead-letter index, whose records are not jobs."""
    window_type = Window

    def __init__(self, group: str, stored: Progress, owner: Owner, ask_for_tokens: AskForTokens, holds_back: Callable[[Queue], bool]) -> None:
        self.group = group
        self.partition = owner.partition
        self.context = owner.context
        self.waiters = owner.waiters
        self.ledger = Ledger(stored, owner.context.counts if self.has_members else Counter())
        self.loader = Loader(owner.partition, owner.context, owner.waiters.wake, self.window_type)
        self._replicate = partial(owner.write, group)
        self.intake = Intake(group, self.ledger, self.loader, partial(owner.room, self.ledger, self.has_members), self._replicate)
        self.scheduler = Scheduler(self.ledger)
        self.lease: TokenLease | None = None
        """The queue has a lease only while its group has a rate."""
        self.cancelled_locks = CancelledLocks()
        self.unmoved_timer = StallTimer()
        """It runs while due jobs exist and none makes progress."""
        self.renewing_timer = StallTimer()
        """It runs while members only renew their locks."""
        self.blocked_key_timer = StallTimer()
        """It runs while the same job waits for a slot of its key."""
        self.identity = object()
        """The node's `ReasonCache` knows the queue by this key, which does not keep the queue alive."""
        self.open = False
        """The queue may deliver: its start offset is committed, and it was neither replaced nor deposed."""
        self.inherited = False
        """The queue comes from an earlier leader, and no member that prefetches has reached this one yet."""
        self.may_overtake = True
        """Jobs of the same keys may still run in a topic that a restore has replaced with this one."""
        self.awaits_replaced = False
        """It was found that they do."""
        self.holds_back = holds_back
        """This is `Replacements.holds_back`."""
        self.letters_fail = False
        """The last attempt to write dead letters has failed."""
        self.is_blocked = False
        """A fetch has met the limit of locks or of memory, so the next change wakes it."""
        self.has_retried = False
        """The last response began with a retry."""
        self.has_expired_locks = False
        self.call_timeout_ms = 0
        """The member that has last sent a verdict ends its calls after this time."""
        self.asked_ms = owner.context.clock.now_ms()
        """A member has last fetched at this time."""
        self.used_ms = 0
        """The windows were last used at this time."""
        self.looked_ms = 0
        """The queue has last looked for due jobs at this wall time."""
        self.checked_stretches: tuple[int, ...] = ()
        """`end_wrong_delays` has looked for the times of the wrong clocks that began with these."""
        self._ask_for_tokens = ask_for_tokens
        self._reclaim_until_ms = 0
        self._tick_ms = 0
        self._timer: Slot | None = None
        if self.ledger.recall_started(self.asked_ms):
            self.arm_timer()

    def close(self) -> None:
        self.open = False
        self.loader.close()
        self._schedule_by_offset()
        if self._timer is not None:
            self._timer.pop(self._tick, None)

    def jobs(self) -> JobCounts:
        return count_jobs(self.ledger, self.scheduler.key_queues, self.partition, self.context.wall_time_ms())

    def settings(self) -> ShareSettings:
        """Return the group's settings for the end of a lock. An overfull node skips the backoff, because each waiting retry takes memory."""
        settings = self.context.settings(self.group)
        return settings._replace(backoff_ms=0) if self.is_overfull() else settings

    def is_overfull(self) -> bool:
        """Return whether the node is far beyond its memory for queues, and this queue has used up its own allowance."""
        return self.context.overfull and self.intake.room() <= 0

    # Facts for a fetch that waits

    @property
    def reads(self) -> int:
        """A fetch spends so many of its `READS_MAX` while it waits for this queue. It is 0 if the queue does not read now."""
        is_asking = self.lease is not None and self.lease.is_asking
        return READS_MAX if self.loader.large or is_asking else int(self.loader.busy)

    def is_inside_large_batch(self) -> bool:
        """Return whether the next job is in a large batch in memory. That batch should be used up before it is dropped and read again."""
        run = self.ledger.next_ready()
        return run is not None and self.loader.has_large_window(run.first)

    def available_bytes(self) -> int:
        ledger = self.ledger
        if ledger.waiting.parked:
            return self.partition.available_bytes(ledger.waiting.first_offset)
        run = ledger.next_ready()
        return self.partition.available_bytes(ledger.end_offset if run is None else run.first)

    def awaits_reclaims(self) -> bool:
        """Return whether members may still come to reclaim their locks. The time runs from the first one that has found this leader."""
        now_ms = self.context.clock.now_ms()
        if self.inherited:
            self.inherited = False
            if self.jobs().due:
                self._reclaim_until_ms = now_ms + RECLAIM_MS
                self.context.wheel.add(RECLAIM_MS, self.waiters.wake)
        return now_ms < self._reclaim_until_ms

    # The limits of the group

    def apply_limits(self, limits: TopicLimits) -> None:
        """Choose the scheduler and the lease that the limits need."""
        self.drop_old_limits(limits)
        if limits.keys is not None and self.scheduler.rule is None:
            self.scheduler = KeyScheduler(self.group, limits.keys, self.ledger, self.loader, self.intake, self._replicate, self.waiters.wake)
        if limits.rate is not None and self.lease is None:
            self.lease = TokenLease(self.group, self.partition, self.context, self._ask_for_tokens, self.waiters.wake)

    def drop_old_limits(self, limits: TopicLimits) -> None:
        if self.scheduler.rule not in (None, limits.keys):
            self._schedule_by_offset()
        if limits.rate is None:
            self.lease = None

    def _schedule_by_offset(self) -> None:
        self.scheduler.close()
        self.scheduler = Scheduler(self.ledger)

    # Records that no fetch asks for

    def look_ahead(self) -> None:
        """Read on while no member fetches, so that delayed jobs do not count as due."""
        now_ms = self.context.clock.now_ms()
        is_idle = self.open and now_ms - self.asked_ms >= IDLE_MS
        if is_idle and self.intake.look_ahead():
            self.used_ms = now_ms
            self.arm_timer()

    def admit_below(self, stop: int, until_full: bool = False) -> bool:
        """Call `Intake.admit_below`, and keep the windows for the next step."""
        self.loader.check_last_read()
        self.used_ms = self.context.clock.now_ms()
        is_done = self.intake.admit_below(stop, until_full)
        if not is_done:
            self.arm_timer()
        return is_done

    def trim(self, offset: int = 0) -> bool:
        """Count deleted jobs, and those below `offset`, as lost. Return whether there were any; more may follow."""
        partition, ledger = self.partition, self.ledger
        unread = max(ledger.end_offset, partition.log_start_offset)
        if offset > unread:
            ledger.end_offset += offset - unread - partition.kept.count(unread, offset)  # these were deleted before the group began
        offset = max(offset, partition.log_start_offset)
        lost = ledger.trim(offset)
        if lost:
            self.report_lost(lost, offset)
            self.scheduler.key_queues.remove(0, offset)
            self.write()
        return bool(lost)

    def report_lost(self, count: int, below_offset: int) -> None:
        self.context.counts["lost"] += count
        text = "share group %r has lost unfinished records of %s-%d, %d so far: offsets below %d were deleted"
        facts = self.partition.topic, self.partition.index, self.ledger.totals.lost, below_offset
        self.context.warn(text, self.group, *facts)
        is_on_purpose = self.context.settings(self.group).holds_retention  # as by `celery purge`
        if not is_on_purpose:
            self.context.report_loss(self.group, self.partition, text % (self.group, *facts), count)

    def report_dropped(self, event: str, reason: str) -> None:
        """Count the unfinished jobs of a queue that is deleted. Its own counters go with it, so only the metrics and the log can show them."""
        count = self.jobs().unfinished if self.has_members else 0
        if count:
            self.context.counts[event] += count
            place = f"{self.partition.topic}-{self.partition.index}"
            log.info("share group %r: %d unfinished jobs of %s are %s, because %s", self.group, count, place, event, reason)

    # Replication

    def write(self, done: Callable[[ErrorCode], None] | None = None) -> None:
        """Replicate the changes of the ledger. `done` gets the result."""
        self.scheduler.free_slots()
        self._replicate(done)

    def publish(self, done: Callable[[ErrorCode], None] | None = None) -> None:
        """Replicate the changes of the ledger, and wake the fetches that they may help."""
        self.write(done)
        self.arm_timer()
        if self.is_blocked or self.intake.is_blocked or self._has_work():
            self.is_blocked = False
            self.intake.is_blocked = False
            self.waiters.wake()

    def _has_work(self) -> bool:
        """Return whether a fetch that waits should look again."""
        return self.ledger.ready_count > 0 or self.scheduler.has_work(self.context.wall_time_ms())

    # Time

    def arm_timer(self) -> None:
        """Schedule the next tick. An idle queue has no timer."""
        context, loader = self.context, self.loader
        delays = [TICK_MS] if self.ledger.locks or loader.busy or loader.new or loader.old else []
        if (due_ms := self.scheduler.next_due_ms(self.looked_ms)) is not None:
            delays.append(due_ms - context.wall_time_ms())
        if not delays:
            return
        tick_ms = context.clock.now_ms() + min(delays)
        if self._timer is not None:
            if self._tick_ms <= tick_ms:
                return
            self._timer.pop(self._tick, None)
        self._tick_ms, self._timer = tick_ms, context.wheel.add(min(delays), self._tick)

    def _tick(self) -> None:
        self._timer = None
        now_ms, wall_ms = self.context.clock.now_ms(), self.context.wall_time_ms()
        if self.ledger.expire(self.settings(), now_ms, wall_ms):
            self.has_expired_locks = True
            self.publish()
        if self.ledger.give_up_orphans(now_ms, wall_ms):
            self.publish()
        self.looked_ms = wall_ms
        self.ledger.end_delays(wall_ms)
        self.look_ahead()
        if now_ms - self.used_ms >= IDLE_MS and not self.loader.busy:
            self.loader.drop()
        if self._has_work():
            self.waiters.wake()
        self.arm_timer()
