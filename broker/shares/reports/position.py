"""Reports the position of one queue to its coordinator: its counts, whether it stands still, and why its jobs wait."""

from __future__ import annotations

from itertools import islice

import msgspec

from broker.partition.share_failures import Streak
from broker.shares.base.problems import GroupProblem
from broker.shares.delivery.counts import JobCounts
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.delivery.queue import Queue
from chronik._jobs.obstacles import Obstacle
from chronik._kafka.errors import ErrorCode

STALLED_LOCKS = 2
"""A queue with work is stalled when it has not moved for so many times the duration of a lock."""
HANGING_LOCKS = 20
"""While other jobs end, one counts as long-running after so many times that duration."""
SUCCESSES_MAX = 2_000
"""The partitions of a topic report the last successes of so many tasks together, and each at least one."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A leader's report on one share group in one partition. Nodes send it as an array, so new fields come last; 0.2.0 has the first six."""

    error: ErrorCode = ErrorCode.NONE
    message: str = ""
    start_offset: int = -1
    """It is -1 if the group has not read the partition. So is `lag`, and `jobs` then counts from offset 0."""
    end_offset: int = -1
    lag: int = -1
    leader_epoch: int = -1
    jobs: JobCounts | None = None
    overdue_ms: int = 0
    """A delayed job has been due for at most this long."""
    due_offset: int = -1
    """The first due job without a delay has this offset. It is -1 if there is none."""
    stalled: bool = False
    obstacle: str = ""
    """The leader has found this `Obstacle`, if any. It is text, because a later version may know more."""
    long_running_offset: int = -1
    """The oldest locked job has this offset if it seems to hang. Otherwise it is -1."""
    repeated: int = 0
    """So many records have repeated a failed job, as Celery's retries do, since this leader began."""
    problems: tuple[GroupProblem, ...] = ()
    has_blocked_key: bool = False
    """A key queue has stood still for long."""
    key_obstacle: str = ""
    """The jobs behind their key wait for this `Obstacle`."""
    beyond_slots: int = 0
    """So many due jobs could not begin now, because earlier ones would take the free slots of their keys."""
    streaks: dict[str, Streak] = {}
    """Failures of each task since its last success in this partition."""
    successes: dict[str, int] = {}
    """Time of the last success of recent tasks, which ends their streaks in the topic's other partitions."""
    inherited_done: int = 0
    """The part of `jobs.done` that comes from an earlier leader or from a restore."""
    inherited_failed: int = 0


def position_of(queue: Queue) -> Position:
    """Return the queue's position. The coordinator asks every few seconds, and these calls also measure whether the queue moves."""
    context, ledger, partition = queue.context, queue.ledger, queue.partition
    settings = context.settings(queue.group)
    queue.trim()
    queue.drop_old_limits(settings.limits.of(partition.topic))
    obstacle = _obstacle_of(queue)
    jobs, ready, end = queue.jobs(), ledger.ready(), partition.high_watermark
    now_ms, wall_ms = context.clock.now_ms(), context.wall_time_ms()
    ledger.failures.forget_old(wall_ms)
    stalled_ms = STALLED_LOCKS * settings.lock_ms
    is_held_back = obstacle in (Obstacle.PAUSED, Obstacle.RATE_LIMIT)
    should_move = jobs.unfinished > jobs.resting and not is_held_back
    unmoved_ms = queue.unmoved_timer.measure(ledger.moves, should_move, now_ms)
    first_parked = list(islice(ledger.waiting.parked_runs(), 1))
    blocked_ms = queue.blocked_key_timer.measure(queue.scheduler.key_queues.blocking_offset(), jobs.behind_key > 0, now_ms)
    due_offset = min([ledger.end_offset, *(run.first for run in (*ready, *first_parked) if not run.due_ms)])
    return Position(
        start_offset=max(min(ledger.end_offset, ledger.waiting.first_offset, *ledger.runs), partition.log_start_offset),
        end_offset=end,
        lag=jobs.unfinished,
        leader_epoch=partition.leader_epoch,
        jobs=jobs,
        overdue_ms=wall_ms - min(wall_ms, ledger.waiting.earliest_ms, *(run.due_ms for run in ready if run.due_ms)),
        due_offset=due_offset if due_offset < end else -1,
        stalled=unmoved_ms > stalled_ms,
        obstacle=obstacle,
        long_running_offset=_long_running_offset(queue, settings.lock_ms, now_ms),
        repeated=ledger.repeated,
        problems=context.problems.of(queue.group, context.image().topics_by_id, now_ms),
        has_blocked_key=blocked_ms > stalled_ms + queue.call_timeout_ms,
        key_obstacle="" if queue.scheduler.rule is None else queue.scheduler.rule.obstacle,
        beyond_slots=_beyond_slots(queue, jobs, settings.locks_max),
        streaks=dict(ledger.failures.streaks),
        successes=_last_successes(queue),
        inherited_done=ledger.inherited.done,
        inherited_failed=ledger.inherited.failed,
    )


def _last_successes(queue: Queue) -> dict[str, int]:
    successes = queue.ledger.failures.successes
    topic = queue.context.image().topics_by_id.get(queue.partition.topic_id)
    if not successes or topic is None or len(topic.partitions) == 1:
        return {}
    count = max(SUCCESSES_MAX // len(topic.partitions), 1)
    return dict(islice(reversed(successes.items()), count))


def _beyond_slots(queue: Queue, jobs: JobCounts, locks_max: int) -> int:
    """The limit of locks bounds the work of counting. No more jobs could begin anyway."""
    key_queues = queue.scheduler.key_queues
    with_free_slot = min(key_queues.waiting - jobs.behind_key, jobs.due)
    return max(with_free_slot - key_queues.offered(locks_max), 0)


def unread_position(queues: PartitionQueues, group: str) -> Position:
    """Return the position of a group that has no queue in this partition yet."""
    partition = queues.partition
    start, end = partition.log_start_offset, partition.high_watermark
    obstacle = ""
    if queues.is_full:
        obstacle = Obstacle.GROUP_LIMIT
    elif queues.context.refuses_sessions(group):
        obstacle = Obstacle.SESSION_LIMIT
    jobs = JobCounts(end - start, lost=start)
    return Position(end_offset=end, leader_epoch=partition.leader_epoch, jobs=jobs, due_offset=start if start < end else -1, obstacle=obstacle)


def _obstacle_of(queue: Queue) -> str:
    """Return the first reason why jobs wait that the leader can see, or "". The coordinator adds its own in `status`."""
    context, ledger, partition = queue.context, queue.ledger, queue.partition
    settings = context.settings(queue.group)
    needs_new_records = ledger.next_ready() is None and ledger.end_offset < partition.high_watermark
    found = {
        Obstacle.PAUSED: settings.pauses(partition.topic),
        Obstacle.DISK_FULL: context.node.journal_full(),
        Obstacle.REPLACED_TOPIC: queue.awaits_replaced,
        Obstacle.DEAD_LETTER_TOPIC: queue.letters_fail and ledger.waiting.dead > 0,
        Obstacle.DYING_JOBS: ledger.waiting.dead > 0 and queue.is_overfull(),
        Obstacle.LOCK_LIMIT: ledger.locked_records >= settings.locks_max,
        Obstacle.KEY_LIMIT: queue.scheduler.is_full(),
        Obstacle.RUN_LIMIT: needs_new_records and queue.intake.room() <= 0,
        Obstacle.OPEN_TRANSACTION: needs_new_records and settings.read_committed and ledger.end_offset >= partition.last_stable_offset,
        Obstacle.SESSION_LIMIT: context.refuses_sessions(queue.group),
    }
    of_rate = "" if queue.lease is None else queue.lease.obstacle()
    return next((obstacle for obstacle, is_met in found.items() if is_met), of_rate)


def _long_running_offset(queue: Queue, lock_ms: int, now_ms: int) -> int:
    oldest = queue.ledger.oldest_lock()
    only_renewed_ms = queue.renewing_timer.measure(queue.ledger.unlocks, oldest is not None, now_ms)
    if oldest is None:
        return -1
    all_hang = only_renewed_ms > STALLED_LOCKS * lock_ms + queue.call_timeout_ms
    one_hangs = now_ms - oldest.since_ms > HANGING_LOCKS * lock_ms + queue.call_timeout_ms
    return oldest.first if all_hang or one_hangs else -1
