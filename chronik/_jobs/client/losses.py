"""Counts the unfinished jobs and open letters that a change would drop, for the command, the admin API and the console.

A count never prevents the change. What the user may not see, or a leader does not answer, is named in `JobLosses.uncounted`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from chronik._jobs.client.requests import ask_all
from chronik._jobs.queries import END, JobQuery
from chronik._jobs.reports import JobLoss, JobLosses, State
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.partitions import TopicPartition

ALL_OFFSETS = range(END)
Dropped = Mapping[TopicPartition, range]
"""A change drops these offsets of each partition."""


class LossCount:
    """Adds up the losses of one change."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._states: defaultdict[tuple[str, str], Counter[State]] = defaultdict(Counter)
        """It has the jobs by group and topic."""
        self._uncounted: list[str] = []

    def add_jobs(self, group: str, dropped: Dropped) -> None:
        """Count the unfinished jobs of a group among these offsets."""
        with self._noting_errors():
            for tp, offsets in dropped.items():
                for answer in ask_all(self._client, group, JobQuery(*tp, offsets.start, offsets.stop, spans_max=0)):
                    for state, _, jobs in answer.counts:
                        self._states[group, tp[0]][state.value] += jobs

    def result(self) -> JobLosses:
        queues = [JobLoss(*names, dict(+states)) for names, states in sorted(self._states.items()) if states.total()]
        letters = sum(one.states.get("dead", 0) for one in queues)
        total = sum(sum(one.states.values()) for one in queues)
        return JobLosses(total - letters, letters, queues, self._uncounted)

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except ClientError as error:
            self._uncounted.append(str(error))


def loss_lines(losses: JobLosses) -> list[str]:
    """Return a sentence for each loss, and none if nothing is dropped."""
    lines = [line for one in losses.queues for line in _lines_of(one)]
    return lines + [f"this may drop jobs that could not be counted: {reason}" for reason in losses.uncounted]


def _lines_of(loss: JobLoss) -> Iterator[str]:
    place = f"of group {loss.group} in {loss.topic}"
    unfinished = {state: jobs for state, jobs in loss.states.items() if state != "dead"}
    if unfinished:
        states = ", ".join(f"{jobs} {state}" for state, jobs in sorted(unfinished.items()))
        yield f"this drops {_counted(sum(unfinished.values()), 'unfinished job')} {place} ({states})"
    if "dead" in loss.states:
        yield f"this drops {_counted(loss.states['dead'], 'open dead letter')} {place}"


def _counted(number: int, noun: str) -> str:
    return f"1 {noun}" if number == 1 else f"{number} {noun}s"
