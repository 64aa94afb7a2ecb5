"""Metrics of the share groups in the partitions that this node leads. Their lag is reported with that of other groups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from broker.metrics import COUNTER, GAUGE, Family, Sample, gauge
from broker.node.parts.consumer_lag import GroupLag
from broker.shares.service import ShareService
from chronik._jobs.obstacles import CHOSEN_OBSTACLES
from chronik._jobs.schedules import State

EVENTS = (
    "delivered",
    "accepted",
    "released",
    "rejected",
    "renewed",
    "skipped",
    "expired",
    "abandoned",
    "exhausted",
    "dead_lettered",
    "cancelled",
    "replaced",
    "lost",
    "unreadable_time",
)


def share_metrics(shares: ShareService) -> Iterator[Family]:
    yield gauge("chronik_share_sessions", "Share sessions on this node.", len(shares.sessions))
    events = tuple(Sample({"event": event}, shares.context.counts[event]) for event in EVENTS)
    yield Family("chronik_share_records_total", COUNTER, "Records of share groups, by what has happened to them.", events)
    states: Counter[tuple[str, str, str]] = Counter()
    failed: Counter[tuple[str, str, str]] = Counter()
    attempts: Counter[tuple[str, str, str]] = Counter()
    for queue in shares.table.queues():
        for exception, count in queue.ledger.failures.attempts(shares.context.wall_time_ms()).items():
            attempts[queue.group, queue.partition.topic, exception] += count
        jobs = queue.jobs()
        for outcome, count in (("dead", jobs.dead), ("lost", jobs.lost)):
            failed[queue.group, queue.partition.topic, outcome] += count
        pending = {"due": jobs.due, "locked": jobs.locked, "delayed": jobs.delayed, "behind_key": jobs.behind_key, "dead": jobs.dying}
        for state, count in pending.items():
            states[queue.group, queue.partition.topic, state] += count
    samples = tuple(Sample({"group": group, "topic": topic, "state": state}, count) for (group, topic, state), count in states.items())
    yield Family(
        "chronik_share_pending_records", GAUGE, "Records that are due, locked, delayed, behind their key, or dead without a letter.", samples
    )
    samples = tuple(Sample({"group": group, "topic": topic, "outcome": outcome}, count) for (group, topic, outcome), count in failed.items())
    yield Family("chronik_share_failed_records", GAUGE, "Records that are dead or lost, since the group began or was reset.", samples)
    samples = tuple(Sample({"group": group, "topic": topic, "exception": name}, count) for (group, topic, name), count in attempts.items())
    yield Family("chronik_share_failures_total", COUNTER, "Failed attempts and tasks by their exception, which includes a task's name.", samples)


def runnable_metric(by_group: Mapping[str, Mapping[str, int]]) -> Family:
    """Of the groups that this node coordinates, from the counts of their topics."""
    samples = tuple(Sample({"group": group, "topic": topic}, count) for group, topics in by_group.items() for topic, count in topics.items())
    return Family("chronik_share_runnable_records", GAUGE, "Jobs that are with a member, or that a further one could begin. Scale by it.", samples)


def schedule_metrics(states: Mapping[str, State]) -> Iterator[Family]:
    """Report the schedules that this node coordinates, also those that no process runs."""
    samples = tuple(Sample({"group": group}, state.succeeded_s) for group, state in states.items())
    yield Family("chronik_schedule_last_success_timestamp_seconds", GAUGE, "When a run of a schedule has last succeeded, 0 never.", samples)
    samples = tuple(Sample({"group": group}, state.deadline_s) for group, state in states.items())
    yield Family("chronik_schedule_deadline_timestamp_seconds", GAUGE, "When a schedule is overdue, unless a run succeeds before.", samples)


def waiting_metrics(groups: Iterable[GroupLag]) -> Iterator[Family]:
    """Of the groups that this node coordinates. They include topics that no member has read."""
    due: Counter[tuple[str, str]] = Counter()
    blocked: list[Sample] = []
    limited: list[Sample] = []
    letters: list[Sample] = []
    failing: list[Sample] = []
    retrying: Counter[tuple[str, str]] = Counter()
    for group in groups:
        if group.history:  # only share groups have one
            letters.append(Sample({"group": group.group}, group.open_letters))
        for task in group.failing_tasks:
            labels = {"group": group.group, "topic": task.topic, "task": task.task, "exception": task.exception}
            failing.append(Sample(labels, task.jobs))
        for one in group.waiting:
            sample = Sample({"group": group.group, "topic": one.topic, "reason": one.reason}, one.records)
            (limited if one.reason in CHOSEN_OBSTACLES else blocked).append(sample)
        for partition in group.partitions:
            if partition.jobs is not None:
                due[group.group, partition.topic] += partition.jobs.due + partition.jobs.locked
                retrying[group.group, partition.topic] += partition.jobs.retrying
    samples = tuple(Sample({"group": group, "topic": topic}, count) for (group, topic), count in due.items())
    yield Family("chronik_share_backlog_records", GAUGE, "Jobs that are due or with a member, also in topics that nobody has read.", samples)
    yield Family("chronik_share_blocked_records", GAUGE, "Jobs that wait because nobody reads them, or because a limit is reached.", tuple(blocked))
    yield Family("chronik_share_limited_records", GAUGE, "Jobs that wait as their group wants: for its rate, or for their key.", tuple(limited))
    samples = tuple(Sample({"group": group, "topic": topic}, count) for (group, topic), count in retrying.items())
    yield Family("chronik_share_retrying_records", GAUGE, "Jobs that have failed, and wait for their next attempt.", samples)
    yield Family("chronik_share_open_letters", GAUGE, "Dead letters that are neither resent nor discarded.", tuple(letters))
    yield Family("chronik_share_failing_task_jobs", GAUGE, "Jobs in a row that have failed, of up to 20 tasks that always fail.", tuple(failing))
