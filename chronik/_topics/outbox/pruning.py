"""Deletes the rows of handled values that cannot come again (docs/adr/0142).

Age alone is not safe: a value whose acknowledgement was lost, or whose dead letter is open, can come after any time. So a pass first renews the
rows of all such values, and only then deletes those that have expired. If the cluster cannot list them, the rows stay.
"""

from __future__ import annotations

import logging
import shlex
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from chronik._clock import monotonic
from chronik._jobs.client.letters import LetterList
from chronik._jobs.client.paging import Budget
from chronik._jobs.client.unfinished import BEGINNING, JobList, Place, Selection
from chronik._jobs.record_ids import id_of
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import Backoff, WarnOnce
from chronik._topics.errors import TopicError, explained
from chronik._topics.link import Link
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.handled import Condition, Handled, Source
from chronik._topics.outbox.home import Home, check_home
from chronik._topics.outbox.lease import PRUNING_PREFIX
from chronik._topics.outbox.tables import printable

log = logging.getLogger("chronik")

INTERVAL_S = 6 * 3600.0
RETRY_S_MIN = 5.0
RETRY_S_MAX = 60.0
SLOW_RETRY_S_MAX = 600.0
PAGE_IDS = 500
PAGE_S = 1.0
"""It limits the memory that a page of large values takes."""


@dataclass
class Pruned:
    """The result of a pass. `problems`: one line for each group and topic whose rows had to stay."""

    rows: int = 0
    problems: dict[Source, str] = field(default_factory=dict)


def prune(url: str, link: Link, only: Collection[Source] | None = None) -> Pruned:
    """Make one pass over all groups and topics, or over those in `only`. Raises DatabaseError if the table cannot be read."""
    result = Pruned()
    with open_database(url) as database, link.client() as client:
        handled = Handled(database)
        for source in handled.sources() if handled.exists() else ():
            if only is not None and source not in only:
                continue
            try:
                check_home(database, Home.of(link, client))  # another cluster can have the same group, with other jobs
                result.rows += _prune_source(handled, client, source)
            except (ClientError, OSError, TopicError) as error:
                result.problems[source] = printable(f"the handled ids of group {source.group} in topic {source.topic} stay: {explained(error)}")
    return result


def _prune_source(handled: Handled, client: Client, source: Source) -> int:
    """A job can become a letter, and a letter a job, while they are listed. So the letters are listed before and after the jobs."""
    began_s = handled.now_s()
    if all(topic != source.topic for topic, _ in share_groups.positions(client, source.group)):
        forget = shlex.join(["chronik", "outbox", "forget", "--group", source.group, "--topic", source.topic, "--all"])
        raise TopicError(f"the group does not read this topic in this cluster. If it is gone for good, run `{forget}`")
    for pages in (_open_letters, _unfinished_jobs, _open_letters):
        for ids in pages(client, source):
            handled.renew(source, ids)
    return handled.delete(source, Condition("seen + keep < ?", [began_s]))


def _unfinished_jobs(client: Client, source: Source) -> Iterator[list[str]]:
    jobs = JobList(client, source.group, Selection(topic=source.topic))
    start: Place | None = BEGINNING
    while start is not None:
        page, start = jobs.page(PAGE_IDS, start, Budget(PAGE_S))
        yield [id_of(job.record, job.place.topic, job.place.partition) for job in page]


def _open_letters(client: Client, source: Source) -> Iterator[list[str]]:
    letters = LetterList(client, source.group, Selection(topic=source.topic))
    start: Place | None = BEGINNING
    while start is not None:
        page, start = letters.page(PAGE_IDS, start, Budget(PAGE_S))
        yield [id_of(letter.record, letter.origin.topic, letter.origin.partition) for letter in page]
    if letters.hidden_topics:
        raise TopicError(f"its dead letters cannot be listed without the right to READ the topic {min(letters.hidden_topics)}")


class Pruner:
    """The relay's passes. After a failure, it retries only the groups and topics that have failed.

    `problem`, which any thread may read: why ids stay, once a retry has failed, too. It begins with `PRUNING_PREFIX`.
    """

    def __init__(self, url: str, link: Link) -> None:
        self.problem: str | None = None
        self._url = url
        self._link = link
        self._pending: Collection[Source] | None = None  # None: all
        self._warnings = WarnOnce()

    def run(self, ended: threading.Event) -> None:
        while not ended.is_set():
            next_pass_s = monotonic() + INTERVAL_S
            self._pending = None
            self._finish_pass(ended, next_pass_s)
            ended.wait(next_pass_s - monotonic())

    def _finish_pass(self, ended: threading.Event, deadline_s: float) -> None:
        """An attempt can read a group's whole backlog, so a slow one is followed by a long pause."""
        backoff = Backoff(INTERVAL_S, RETRY_S_MIN, RETRY_S_MAX)
        while monotonic() < deadline_s:
            began_s = monotonic()
            failures = self._attempt()
            self.problem = PRUNING_PREFIX + failures[0] if failures and self._warnings.problems else None
            self._warnings.report(*(f"Outbox: {failure}" for failure in failures))
            slow_pause_s = min(10 * (monotonic() - began_s), SLOW_RETRY_S_MAX)
            if not failures or ended.wait(max(backoff.fail(None, monotonic()), slow_pause_s)):
                return

    def _attempt(self) -> list[str]:
        """Return its failures."""
        try:
            result = prune(self._url, self._link, self._pending)
        except TopicError as error:
            return [f"the handled ids stay: {error}"]
        if result.rows:
            log.info("Outbox: deleted %d handled ids that have expired", result.rows)
        self._pending = set(result.problems)
        return list(result.problems.values())


@contextmanager
def pruning(url: str, link: Link) -> Iterator[Pruner]:
    """Inside it, a thread makes a pass at once, and then at intervals. The end waits for none, because a pass may be cut off at any point."""
    pruner = Pruner(url, link)
    ended = threading.Event()
    threading.Thread(target=pruner.run, args=[ended], name="chronik-pruning", daemon=True).start()
    try:
        yield pruner
    finally:
        ended.set()
