"""Looks in the database for the ids of finished values, and reports each that is missing (docs/adr/0142).

No driver says how a transaction has ended: a close, a pool and a commit after an error all roll back in silence. A missing id shows each of them.
It also shows a rollback on purpose, so it is only a warning.

An `Audit` looks on a connection of its own. In a database for which the process has no URL, a later `is_new` looks within its own statement.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

from chronik._clock import monotonic
from chronik._topics.outbox import VARIABLE
from chronik._topics.outbox.database import Database, DatabaseError, open_database
from chronik._topics.outbox.handled import Entry, missing_among, place_of
from chronik._topics.outbox.tables import SQLITE

log = logging.getLogger("chronik")

BATCH_S = 1.0
IDS_MAX = 20_000
"""A handler keeps no more ids for the next batch, and forgets the oldest."""
RETRY_S = 60.0
STOP_S = 2.0
"""A stop waits so long for the last batch."""
_MISSING = (
    "is not in the database, although the handler has returned. Unless it has rolled back on purpose, the value is finished without its effects: "
    "commit before a close or the return to a pool, and catch errors of the database outside a savepoint"
)
_UNCHECKED = (
    "Some ids of is_new for group %s in topic %s are not checked, so a missing commit can go unnoticed. The handler uses several databases, "
    f"or an isolation above read committed. Set {VARIABLE} to have one database checked at any isolation"
)


class Stored(NamedTuple):
    """An id for which `is_new` has returned True, and its database."""

    place: str
    entry: Entry


class FinishedIds:
    """The ids that one handler has finished, until they are checked. Any thread may use it."""

    def __init__(self) -> None:
        self.doubts = 0
        """The number of warnings."""
        self.audited_place: str | None = None
        """The database that an `Audit` checks."""
        self.awaits_audit = False
        """An `Audit` does not yet know its database. Until then the ids wait, because a statement may be unable to check them."""
        self._has_skipped_ids = False
        self._waiting: deque[Stored] = deque(maxlen=IDS_MAX)
        self._due_s = 0.0
        self._lock = threading.Lock()

    def has_ids_in(self, place: str | None) -> bool:
        """Return whether ids of this database wait. None stands for any."""
        with self._lock:
            return any(place in (None, one.place) for one in self._waiting)

    def add(self, ids: Sequence[Stored]) -> None:
        with self._lock:
            self._waiting.extend(ids)

    def take(self, is_wanted: Callable[[str], bool]) -> list[Stored]:
        """Remove and return the ids whose place is wanted."""
        with self._lock:
            taken = [one for one in self._waiting if is_wanted(one.place)]
            self._waiting = deque((one for one in self._waiting if not is_wanted(one.place)), IDS_MAX)
        return taken

    def take_for_statement(self) -> list[Stored]:
        """Return the batch that the next `is_new` must look for. It is usually empty."""
        if not self._waiting or self.awaits_audit or monotonic() < self._due_s:
            return []
        self._due_s = monotonic() + BATCH_S
        return self.take(lambda place: place != self.audited_place)

    def report_missing(self, batch: Sequence[Stored], place: str, answer: Any) -> None:
        """Report the answer of the database `place` to `missing_among`. It says nothing about the ids of other databases."""
        skips_ids = answer is None or any(one.place != place for one in batch)
        if skips_ids and not self._has_skipped_ids:
            self._has_skipped_ids = True
            log.warning(_UNCHECKED, batch[0].entry.group, batch[0].entry.topic)
        for index in (answer or "").split():
            missing = batch[int(index)]
            if missing.place == place:
                self.warn(missing.entry, _MISSING)

    def warn(self, entry: Entry, text: str) -> None:
        with self._lock:
            self.doubts += 1
        log.warning("The id %s that is_new has stored for group %s in topic %s %s", entry.id, entry.group, entry.topic, text)


class Audit:
    """A thread that checks the finished ids at a URL, inside a `with` block. It has a connection only while ids come."""

    def __init__(self, url: str, handlers: Sequence[FinishedIds]) -> None:
        self._url = url
        self._handlers = handlers
        self._place: str | None = None
        """The database at the URL, once it has answered."""
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="chronik-audit", daemon=True)

    def __enter__(self) -> None:
        for finished in self._handlers:
            finished.awaits_audit = True
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(STOP_S)

    def _run(self) -> None:
        pause_s = BATCH_S
        while not self._stop.wait(pause_s):
            pause_s = BATCH_S if self._check_while_ids_come() else RETRY_S
        self._check_while_ids_come()

    def _has_work(self) -> bool:
        return any(finished.has_ids_in(self._place) for finished in self._handlers)

    def _check_while_ids_come(self) -> bool:
        """Return False if the database has failed."""
        if not self._has_work():
            return True
        try:
            with open_database(self._url) as database:
                self._place = _place_of_primary(database)
                self._announce(self._place)
                while self._has_work():
                    for finished in self._handlers:
                        _check(database, self._place, finished)
                    self._stop.wait(BATCH_S)
        except DatabaseError as error:
            log.warning("The ids of is_new cannot be checked at the outbox's URL, so the handlers' own connections do that: %s", error)
            self._announce(None)
            return False
        return True

    def _announce(self, place: str | None) -> None:
        """Leave the ids of all other databases to the statements of `is_new`."""
        for finished in self._handlers:
            finished.audited_place = place
            finished.awaits_audit = False


def auditing(handlers: Sequence[FinishedIds], url: str | None = None) -> AbstractContextManager[None]:
    """Run an `Audit` inside the block, if the process has the URL of an outbox."""
    url = url or os.environ.get(VARIABLE)
    return Audit(url, handlers) if url and handlers else nullcontext()


def _place_of_primary(database: Database) -> str:
    if database.dialect is not SQLITE and database.execute("select pg_is_in_recovery()")[0][0]:
        raise DatabaseError("the database is a standby, which may lack the latest commits; give the URL of the primary")
    return os.fsdecode(database.execute(f"select {place_of(database.dialect)}")[0][0])


def _check(database: Database, place: str, finished: FinishedIds) -> None:
    batch = finished.take(place.__eq__)
    if not batch:
        return
    expression, parameters = missing_among(database.dialect, [one.entry for one in batch])
    try:
        rows = database.execute(f"select {expression}", *parameters)
    except DatabaseError:
        finished.add(batch)
        raise
    finished.report_missing(batch, place, rows[0][0])
