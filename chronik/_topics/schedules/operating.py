"""Describes, starts and removes schedules, for the command and the console. Everything blocks, and raises ClientError."""

from __future__ import annotations

from typing import Any, Literal

from chronik._jobs.client.group_setup import remove_settings
from chronik._jobs.client.letters import LetterList
from chronik._jobs.client.pausing import paused_topics
from chronik._jobs.client.provisioning import find_topic
from chronik._jobs.client.record_states import state_in
from chronik._jobs.client.unfinished import Place, Selection
from chronik._jobs.schedules import State, notices_of
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, ignoring
from chronik._topics.rollouts import members_of
from chronik._topics.schedules.states import with_manual_run
from chronik._topics.schedules.store import PREFIX, TRIES, Look, Store

LATE_S = 10
"""A tick is late if its run has not begun after this time."""

Row = dict[str, Any]


class ScheduleError(Exception):
    """The state of a schedule forbids an action. The message says why, and `hint` what to do."""

    def __init__(self, code: Literal["not_found", "stale"], message: str, hint: str) -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint


def list_names(client: Client) -> tuple[list[str], list[int]]:
    """Return the names of the schedules, and the nodes that did not respond."""
    found, silent = groups.all_groups(client)
    queues = (row["group"] for row in found if row["type"] == "share" and row["group"].startswith(PREFIX))
    return sorted(queue.removeprefix(PREFIX) for queue in queues), silent


def describe(client: Client, name: str, observer: Client) -> Row:
    """Return a schedule's rule, runs and status. `observer` reads its pause and counts its letters, and may have more rights than `client`."""
    queue = PREFIX + name
    try:
        return {"name": name, "group": queue} | _facts(client, queue, observer)
    except ClientError as error:
        return {"name": name, "group": queue, "status": "unknown", "problem": str(error)}


def _facts(client: Client, queue: str, observer: Client) -> Row:
    look = Store(client, queue).look()
    state = look.state
    if state is None:
        return {"status": "unknown", "problem": "no process has set its rule"}
    letters = LetterList(observer, queue, Selection())
    open_letters = letters.counts().total()
    if letters.hidden_topics:
        return {"status": "unknown", "problem": f"you may not read its dead letters in {letters.topic}"}
    members = members_of(client, queue)
    row = {
        "rule": state.rule,
        "next_ms": 1000 * state.next_s,
        "last": _last_run(client, queue, state),
        "succeeded_ms": 1000 * state.succeeded_s or None,
        "deadline_ms": 1000 * state.deadline_s,
        "notices": [notice._asdict() for notice in notices_of(state, members)],
        "processes": len(members),
        "open_letters": open_letters,
    }
    return row | {"status": "paused" if paused_topics(observer, queue) else _status(row, state, look)}


def _last_run(client: Client, queue: str, state: State) -> Row | None:
    run = state.run
    if run is None:
        return None
    found = state_in(client, queue, True, Place(queue, 0, run.offset))
    exception = found["job"].exception if "job" in found else None
    return {"due_ms": 1000 * run.due_s, "is_manual": run.is_manual, "state": found["state"], "exception": exception}


def _status(row: Row, state: State, look: Look) -> str:
    """A killed process stays a member for a while, so a missing run counts, too."""
    last = row["last"] or {}
    if not row["processes"]:
        return "stopped"
    if row["open_letters"] or last.get("exception") or row["notices"]:
        return "failing"
    is_waiting = last.get("state") in ("waiting", "unread")
    owed_since_s = last["due_ms"] // 1000 if is_waiting else state.next_s
    if look.now_s - owed_since_s >= LATE_S:
        return "late"
    return "overdue" if look.now_s > state.deadline_s else "ok"


def run_now(client: Client, name: str) -> None:
    """Add a run with the present time. The next tick stays as it is. Raises ScheduleError."""
    store = Store(client, PREFIX + name)
    for _ in range(TRIES):
        look = store.look()
        if look.state is None:
            raise ScheduleError("not_found", f"no process has set the rule of schedule {name}", "start one with `chronik run`")
        if look.is_busy:
            raise ScheduleError("stale", "the last run is not finished", f"wait for it, or act on it as a job of group {PREFIX}{name}")
        if store.maybe_change(look, with_manual_run(look.state, look.end, look.now_s)):
            return
    raise ScheduleError("stale", "the schedule keeps changing, so no run was started", "look at its last run, and try again")


def check_stopped(client: Client, name: str) -> None:
    """Raises ScheduleError if a process runs the schedule."""
    if members_of(client, PREFIX + name):
        raise ScheduleError("stale", f"a process still runs schedule {name}", "remove it from the code first; a killed process counts for a minute")


def remove(client: Client, name: str) -> None:
    """The group goes last: while it is listed, this can be repeated. Raises ScheduleError."""
    check_stopped(client, name)
    queue = PREFIX + name
    existing = [topic for topic in (f"dlq.{queue}", queue) if find_topic(client, topic) is not None]
    if existing:
        topics.delete(client, existing)
    if any(row["group"] == queue for row in groups.all_groups(client)[0]):
        groups.delete(client, queue)
    with ignoring(*DENIED):  # without the right they stay, as those of any deleted group
        remove_settings(client, queue)
