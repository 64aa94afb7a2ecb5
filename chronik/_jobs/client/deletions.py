"""Plans the deletion of a share group for the command and the console: counts the jobs that it drops, and those that it lets run again.

A group remembers which records are finished. Without that memory, a worker that starts under the same name takes all stored records for new jobs.
"""

from __future__ import annotations

import shlex
from contextlib import suppress
from typing import NamedTuple

from chronik._jobs.client.losses import group_losses, loss_lines
from chronik._jobs.client.resets import plan_reset
from chronik._jobs.reports import JobLosses
from chronik._jobs.settings import SCHEDULE_PREFIX
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.administration.offsets import EARLIEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, UnsupportedApiError, ignoring
from chronik._kafka.errors import ErrorCode
from chronik._values.count import counted

START = "share.auto.offset.reset"


class Repeats(NamedTuple):
    """The finished jobs that would run again. Unless it `is_exact`, `jobs` is an upper bound. `uncounted`: why the number is unknown."""

    jobs: int = 0
    is_exact: bool = True
    uncounted: str | None = None


class DeletionPlan(NamedTuple):
    """A plan says what the deletion of a group does, or that of one `topic` from it."""

    group: str
    topic: str | None
    losses: JobLosses
    repeats: Repeats

    def lines(self) -> list[str]:
        """Return a sentence for each consequence, and none if there is no consequence."""
        return [*loss_lines(self.losses), *self._repeat_lines()]

    def _repeat_lines(self) -> list[str]:
        if self.repeats.uncounted is not None:
            return [f"this may let finished jobs run again, which could not be counted: {self.repeats.uncounted}"]
        if not self.repeats.jobs:
            return []
        jobs = f"{'' if self.repeats.is_exact else 'up to '}{counted(self.repeats.jobs, 'finished job')}"
        repeats = f"it repeats {jobs}{', and also runs the dropped jobs' if self.losses.unfinished_jobs else ''}"
        if self.topic is not None:
            return [f"if a worker of group {self.group} reads {self.topic} again, {repeats}"]
        cancel = shlex.join(["chronik", "jobs", self.group, "cancel"])
        return [
            f"if a worker of group {self.group} starts again, {repeats}",
            f"to get rid of jobs and go on working, keep the group, and run: {cancel}",
        ]


def plan_deletion(client: Client, group: str, topic: str | None = None) -> DeletionPlan:
    """Count the consequences. A count never prevents the deletion."""
    losses = group_losses(client, group, topic)
    try:
        repeats = _count_repeats(client, group, topic)
    except ClientError as error:
        repeats = Repeats(uncounted=str(error))
    return DeletionPlan(group, topic, losses, repeats)


def _count_repeats(client: Client, group: str, topic: str | None) -> Repeats:
    """The new group is like the old one after a reset to the oldest records."""
    if group.startswith(SCHEDULE_PREFIX):  # a schedule skips the runs of its deleted group
        return Repeats()
    tps = []
    with suppress(UnsupportedApiError), ignoring(ErrorCode.GROUP_ID_NOT_FOUND):  # Kafka's answers for a consumer group
        tps = [tp for tp in share_groups.positions(client, group) if topic in (None, tp[0])]
    if not tps:
        return Repeats()
    start = _start_of(client, group)
    if start == "latest":
        return Repeats()
    replay = plan_reset(client, group, list_offsets(client, dict.fromkeys(tps, EARLIEST)), is_replay=True)
    return Repeats(replay.counts()["repeated_jobs"], is_exact=replay.is_exact and start == "earliest")


def _start_of(client: Client, group: str) -> str | None:
    """Return where a new group of this name begins, or None if the user may not see that."""
    with ignoring(*DENIED):
        return topics.setting_values(client, "group", group).get(START, "").strip().lower()
    return None
