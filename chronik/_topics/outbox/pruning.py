"""Deletes the rows of handled values that cannot come again (docs/adr/0142).

Age alone is not safe: a value whose acknowledgement was lost, or whose dead letter is open, can come after any time. So a pass first renews the
rows of all such values, and only then deletes those that have expired. If the cluster cannot list them, the rows stay.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.queues.jobs import BEGINNING, JobList, Place, Selection
from chronik._kafka.client.queues.letters import LetterList
from chronik._kafka.record_ids import id_of
from chronik._topics.errors import TopicError, explained
from chronik._topics.link import Link
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.handled import Condition, Handled, Source
from chronik._topics.outbox.home import Home, check_home
from chronik._topics.outbox.tables import printable

log = logging.getLogger("chronik")

INTERVAL_S = 6 * 3600.0
RETRY_S = 600.0
PAGE_IDS = 500
PAGE_S = 1.0
"""It limits the memory that a page of large values takes."""


@dataclass
class Pruned:
    """The result of a pass. `problems`: one line for each group and topic whose rows had to stay."""

    rows: int = 0
    problems: list[str] = field(default_factory=list)


def prune(url: str, link: Link) -> Pruned:
    """Make one pass over all groups. Raises DatabaseError if the table cannot be read."""
    result = Pruned()
    with open_database(url) as database, link.client() as client:
        handled = Handled(database)
        for source in handled.sources() if handled.exists() else ():
            try:
                check_home(database, Home.of(link, client))  # another cluster can have the same group, with other jobs
                result.rows += _prune_source(handled, client, source)
            except (ClientError, OSError, TopicError) as error:
                result.problems.append(printable(f"the handled ids of group {source.group} in topic {source.topic} stay: {explained(error)}"))
    return result


def _prune_source(handled: Handled, client: Client, source: Source) -> int:
    """A job can become a letter, and a letter a job, while they are listed. So the letters are listed before and after the jobs."""
    began_s = handled.now_s()
    if all(topic != source.topic for topic, _ in share_groups.positions(client, source.group)):
        raise TopicError("the group does not read this topic in this cluster. If it is gone for good, run `chronik outbox forget`")
    for pages in (_open_letters, _unfinished_jobs, _open_letters):
        for ids in pages(client, source):
            handled.renew(source, ids)
    return handled.delete(source, Condition("seen + keep < ?", [began_s]))


def _unfinished_jobs(client: Client, source: Source) -> Iterator[list[str]]:
    jobs = JobList(client, source.group, Selection(topic=source.topic))
    start: Place | None = BEGINNING
    while start is not None:
        page, start = jobs.page(PAGE_IDS, start, PAGE_S)
        yield [id_of(job.record, job.place.topic, job.place.partition) for job in page]


def _open_letters(client: Client, source: Source) -> Iterator[list[str]]:
    letters = LetterList(client, source.group, Selection(topic=source.topic))
    start: Place | None = BEGINNING
    while start is not None:
        page, start = letters.page(PAGE_IDS, start, PAGE_S)
        yield [id_of(letter.record, letter.origin.topic, letter.origin.partition) for letter in page]
    if letters.hidden_topics:
        raise TopicError(f"its dead letters cannot be listed without the right to READ the topic {min(letters.hidden_topics)}")


@contextmanager
def pruning(url: str, link: Link) -> Iterator[None]:
    """Inside it, a thread makes a pass at once, and then at intervals. The end waits for none, because a pass may be cut off at any point."""
    ended = threading.Event()

    def run() -> None:
        pause_s = 0.0
        while not ended.wait(pause_s):
            pause_s = INTERVAL_S if _prune_and_log(url, link) else RETRY_S

    threading.Thread(target=run, name="chronik-pruning", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _prune_and_log(url: str, link: Link) -> bool:
    """Return False if the pass has achieved nothing but problems."""
    try:
        result = prune(url, link)
    except TopicError as error:
        log.warning("Outbox: the handled ids stay: %s", error)
        return False
    for problem in result.problems:
        log.warning("Outbox: %s", problem)
    if result.rows:
        log.info("Outbox: deleted %d handled ids that have expired", result.rows)
    return bool(result.rows or not result.problems)
