"""Lets a node count what the deletion of topics drops, for the commands that have only the admin API."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import urlencode

import msgspec

from chronik._jobs.reports import JobLosses
from cli.ctl.command import CommandError, Exit, Session


def topic_losses(session: Session, topics: Iterable[str]) -> JobLosses:
    """The count ends at an error. After a timeout, each further request would wait as long."""
    parts = []
    try:
        for topic in topics:
            found = session.admin().get(f"/admin/jobs/losses?{urlencode({'topic': topic}, errors='replace')}")
            parts.append(msgspec.convert(found, JobLosses))
    except CommandError as error:
        parts.append(JobLosses(0, 0, [], [str(error)]))
    queues = [queue for part in parts for queue in part.queues]
    uncounted = dict.fromkeys(reason for part in parts for reason in part.uncounted)
    return JobLosses(sum(part.unfinished_jobs for part in parts), sum(part.open_letters for part in parts), queues, list(uncounted))


def mirror_losses(session: Session, mirror: str) -> JobLosses:
    """Count the jobs in the topics that are not promoted. Raises CommandError if there is no such mirror."""
    try:
        status = session.admin().get(f"/admin/mirrors/status?{urlencode({'name': mirror}, errors='replace')}")
    except CommandError as error:
        if error.code == Exit.NOT_FOUND:
            raise
        return JobLosses(0, 0, [], [str(error)])
    copies = {one["topic"] for one in status["topics"]}.union(status.get("closed_topics", ()))
    return topic_losses(session, sorted(copies))
