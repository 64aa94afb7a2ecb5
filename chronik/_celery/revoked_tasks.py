"""Cancels the tasks in the broker that `revoke()` has revoked, so that the lists do not show them as if they would run.

Each worker drops those that it holds. The others can only be found by reading records, so one worker searches, on a thread and at a low pace.
A task that it misses is discarded by the worker that gets it, as with other brokers.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterator, Set
from typing import Any

from celery import signals
from celery.worker import state

from chronik._celery import dead_tasks, log
from chronik._celery.channel import Channel
from chronik._clock import monotonic
from chronik._jobs.client.requests import Targets, send_action
from chronik._jobs.client.unfinished import BEGINNING, JobList, ListedJob, Place, Selection
from chronik._jobs.queries import JobAction, JobState
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError

LOOK_S = 1.0
AGAIN_S = 30.0
"""After this time, a worker that has not searched asks again whether it is its turn."""
PAGE_JOBS = 1_000
PAGES_MAX = 100
"""A search reads so many pages of delayed and retrying tasks, and as many of waiting ones."""
REST_FACTOR = 9
"""After each page, it rests so many times as long as the page has taken."""
_SEARCHED = (frozenset({JobState.DELAYED, JobState.RETRYING}), frozenset({JobState.WAITING}))


class RevokedTasks:
    """Follows the revoked ids of one worker. `consumer`: that of Celery's worker, on whose timer it runs until `stop`."""

    def __init__(self, consumer: Any, channel: Channel) -> None:
        self._consumer = consumer
        self._channel = channel
        self._settings = channel.link.settings
        self._searched: Set[str] = frozenset()
        """A whole search has looked for these ids."""
        self._expired: set[str] = set()
        """Celery counts the tasks that this worker has found expired as revoked, but nothing is left of them to find."""
        self._revoked_count = 0
        self._is_stopped = False
        self._again_at_s = 0.0
        self._thread: threading.Thread | None = None
        self._cancelled: deque[ListedJob] = deque()
        """Their results and chords have yet to learn of it."""
        self._timer = consumer.timer.call_repeatedly(LOOK_S, self._look)
        signals.task_revoked.connect(self._on_revoked)

    def _on_revoked(self, request: Any, expired: bool = False, **_: Any) -> None:
        if expired:
            self._expired.add(request.id)

    def _look(self) -> None:
        self._report_cancelled()
        if not state.revoked:
            return
        for message in self._channel.held():
            if message.drop is not None and message.headers.get("id") in state.revoked:
                message.drop()
        is_searching = self._thread is not None and self._thread.is_alive()
        has_news = len(state.revoked) != self._revoked_count  # a copy of the ids would take too long each time
        if not is_searching and (has_news or monotonic() >= self._again_at_s):
            self._maybe_search(frozenset(state.revoked))

    def _report_cancelled(self) -> None:
        while self._cancelled:
            job = self._cancelled.popleft()
            dead_tasks.revoke(self._consumer, self._channel.message_of(job.record, job.place.topic, is_redelivered=False))

    def _maybe_search(self, revoked: Set[str]) -> None:
        self._revoked_count = len(revoked)
        self._again_at_s = monotonic() + AGAIN_S
        self._expired &= revoked
        ids = revoked - self._expired
        if not ids <= self._searched:
            self._thread = threading.Thread(target=self._search, args=(ids,), name="chronik-revoked", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        """Report what is cancelled. The thread cancels no further task."""
        self._is_stopped = True
        self._timer.cancel()
        signals.task_revoked.disconnect(self._on_revoked)
        self._report_cancelled()

    def _search(self, ids: Set[str]) -> None:
        wanted = {str(one).encode(errors="replace") for one in ids - self._searched}
        try:
            with self._settings.cluster.client() as client:
                if not self._has_turn(client):
                    return
                for job in self._unfinished(client):
                    if dict(job.record.headers).get("id") in wanted and not self._is_stopped:
                        self._cancel(client, job)
            self._searched = ids
        except (ClientError, OSError) as error:
            log.warning("Revoked tasks are still listed, though they will not run: %s. Trying again", error)

    def _has_turn(self, client: Client) -> bool:
        """The first of the group's Celery workers searches."""
        group = describe_members(client, self._settings.names.group) or {"members": []}
        workers = [one["member"] for one in group["members"] if ":celery:" in one["member"]]
        return min(workers, default="") == self._channel.member

    def _unfinished(self, client: Client) -> Iterator[ListedJob]:
        for states in _SEARCHED:
            jobs = JobList(client, self._settings.names.group, Selection(states))
            start: Place | None = BEGINNING
            for _ in range(PAGES_MAX):
                if start is None or self._is_stopped:
                    break
                began_s = monotonic()
                found, start = jobs.page(PAGE_JOBS, start)
                rest_s = REST_FACTOR * (monotonic() - began_s)
                yield from found
                time.sleep(rest_s)

    def _cancel(self, client: Client, job: ListedJob) -> None:
        """A worker that has just got the task reports it itself."""
        topic, partition, offset = job.place
        target = Targets(topic, client.topic(topic).topic_id, partition, [range(offset, offset + 1)])
        result = send_action(client, self._settings.names.group, JobAction.CANCEL, [target])
        if result.jobs and not result.running:
            self._cancelled.append(job)
