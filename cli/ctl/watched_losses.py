"""Counts the unfinished jobs of a topic for a command that has only the admin API. The coordinators' counts are a few seconds old."""

from __future__ import annotations

from collections import Counter
from urllib.parse import quote

from chronik._jobs.reports import JobLoss, JobLosses, State
from cli.ctl.command import CommandError, Session

_STATES: dict[str, State] = {"due": "waiting", "behind_key": "waiting", "delayed": "delayed", "locked": "running", "dying": "dying"}


def watched_losses(session: Session, topic: str) -> JobLosses:
    queues = []
    uncounted = []
    try:
        for group in session.admin().get("/admin/groups"):
            states = _jobs_in(session, group["group"], topic) if group["lag"] else {}
            if states:
                queues.append(JobLoss(group["group"], topic, states))
    except CommandError as error:
        uncounted.append(str(error))
    return JobLosses(sum(sum(one.states.values()) for one in queues), 0, queues, uncounted)


def _jobs_in(session: Session, group: str, topic: str) -> dict[State, int]:
    states: Counter[State] = Counter()
    for partition in session.admin().get(f"/admin/groups/{quote(group, safe='')}")["partitions"]:
        if partition["topic"] == topic and partition.get("jobs"):
            for field, state in _STATES.items():
                states[state] += partition["jobs"].get(field, 0)
    return dict(+states)
