"""Adds up what the leaders of a group have counted of failed tasks. Celery and Taskiq finish such a task, so it is no job any more."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping

from chronik._jobs.queries import JobAnswer
from chronik._jobs.reports import FailedTask
from chronik._jobs.settings import KEEPS_FAILED
from chronik._kafka.client.partitions import TopicPartition


class FailedTasks:
    """Has the number of failed tasks by exception, and the last of each. `answers` come from `JobList.failed`."""

    def __init__(self, group: str, answers: Mapping[TopicPartition, JobAnswer]) -> None:
        self.counts: Counter[str] = Counter()
        self.last: dict[str, FailedTask] = {}
        found = [(tp, one) for tp, answer in answers.items() for one in answer.failed]
        for tp, one in sorted(found, key=lambda pair: pair[1].last_ms):
            self.counts[one.exception] += one.jobs
            self.last[one.exception] = FailedTask(*tp, one.offset, one.last_ms, one.reason)
        is_kept = any(answer.keeps_failed for answer in answers.values())
        self.advice = _advice(group) if found and not is_kept else None


def _advice(group: str) -> str:
    command = f"chronik config set group {shlex.quote(group)} {KEEPS_FAILED}=true"
    return f"Failed tasks are only counted, and cannot be resent. To keep further ones as dead letters: {command}"
