"""Chooses the verdicts that name their task, so that a leader can tell a task that always fails from one that sometimes does. Pure.

A name splits a batch of verdicts. So each failure has one, but of a series of successes only one a second.
"""

from __future__ import annotations

from math import inf

from chronik._kafka.client.sharing.holdings import Job, TopicIdPartition

SUCCESS_GAP_S = 1.0
TASKS_MAX = 1_000


class TaskNames:
    """Remembers when one member has last reported a success of each task."""

    def __init__(self) -> None:
        self._reported_s: dict[tuple[TopicIdPartition, str], float] = {}

    def note(self, job: Job, task: str, has_failed: bool, now_s: float) -> None:
        """Let the job's final verdict name the task, if the leader needs that."""
        if not job.verdict.keeps_lock:
            return  # the job was accepted when it began, so the leader would hear only of failures
        key = job.source, task
        if has_failed:
            self._reported_s.pop(key, None)
            job.task = task
        elif now_s - self._reported_s.get(key, -inf) >= SUCCESS_GAP_S:
            if len(self._reported_s) >= TASKS_MAX:
                self._reported_s.clear()
            self._reported_s[key] = now_s
            job.task = task
