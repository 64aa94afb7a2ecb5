"""Looks in the database for the ids of finished values, and reports each that is missing (docs/adr/0142).

No driver says how a transaction has ended: a close, a pool and a commit after an error all roll back in silence. A missing id shows each of them.
It also shows a rollback on purpose, so it is only a warning.

An `Audit` looks on a connection of its own. In a database for which the process has no URL, a later `is_new` in that database looks.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from chronik._clock import monotonic
from chronik._topics.outbox import VARIABLE
from chronik._topics.outbox.database import Database, DatabaseError, open_database
from chronik._topics.outbox.handled import Entry, place_of, select_missing
from chronik._topics.outbox.tables import SQLITE

log = logging.getLogger("chronik")

BATCH_S = 1.0
IDS_MAX = 20_000
PLACES_MAX = 1000
"""A handler keeps no more ids for the next batch of a database, and no more databases. It forgets the oldest."""
RETRY_S = 60.0
STOP_S = 2.0
"""A stop waits so long for the last batch."""
_MISSING = (
    "is not in the database, although the handler has returned. Unless it has rolled back on purpose, the value is finished without its effects: "
    "commit before a close or the return to a pool, and catch errors of the database outside a savepoint"
)
_UNCHECKED = (
    "The worker stops with %d of the ids of is_new unchecked for group %s in topic %s, so a missing commit could go unnoticed. "
    f"If {VARIABLE} names the handler's database, the last ids are checked, too"
)


class FinishedIds:
    """The ids that one handler has finished, until they are checked. A place names their database. Any thread may use it."""

    def __init__(self) -> None:
        self.doubts = 0
        """The number of warnings."""
        self.unchecked = 0
        """The number of ids that wait, or were forgotten without a check."""
        self.audited_place: str | None = None
        """The database that an `Audit` checks."""
        self.awaits_audit = False
        """An `Audit` does not yet know its database. Until then the ids wait, because it may spare the handler the work."""
        self.only_place = ""
        """The handler's database. It is empty if there are several."""
        self._source = ("", "")
        self._waiting: dict[str, deque[Entry]] = {}
        self._due_s: dict[str, float] = {}
        self._lock = threading.Lock()

    def has_ids_in(self, place: str | None) -> bool:
        """Return whether ids of this database wait. None stands for any."""
        with self._lock:
            return any(self._waiting.values()) if place is None else bool(self._waiting.get(place))

    def add(self, place: str, entry: Entry) -> None:
        with self._lock:
            if place not in self._waiting:
                self._add_place(place)
                self._source = (entry.group, entry.topic)
            self._waiting[place].append(entry)
            self.unchecked += 1

    def _add_place(self, place: str) -> None:
        self.only_place = "" if self._waiting else place
        self._waiting[place] = deque(maxlen=IDS_MAX)
        if len(self._waiting) > PLACES_MAX:
            oldest = next(iter(self._waiting))
            del self._waiting[oldest]
            self._due_s.pop(oldest, None)

    def take(self, place: str) -> list[Entry]:
        """Remove and return the ids of a database, for `report_missing` or `put_back`."""
        with self._lock:
            waiting = self._waiting.get(place, deque())
            taken = list(waiting)
            waiting.clear()
        return taken

    def take_due(self, place: str) -> list[Entry]:
        """Return the batch that an `is_new` in this database must look for. It is usually empty."""
        is_left_to_audit = self.awaits_audit or place == self.audited_place
        if is_left_to_audit or not self._waiting.get(place) or monotonic() < self._due_s.get(place, 0):
            return []
        self._due_s[place] = monotonic() + BATCH_S
        return self.take(place)

    def put_back(self, place: str, batch: Sequence[Entry]) -> None:
        with self._lock:
            self._waiting.get(place, deque()).extend(batch)

    def report_missing(self, place: str, batch: Sequence[Entry], answer: str | bytes) -> None:
        """Report the answer of the database to `missing_among`. An undecided id waits for the next batch, unless it lacks an `xid`."""
        indexes = list(map(int, answer.split()))
        undecided = [batch[~index] for index in indexes if index < 0]
        self.put_back(place, [entry for entry in undecided if entry.xid])
        with self._lock:
            self.unchecked -= len(batch) - len(undecided)
        for index in indexes:
            if index >= 0:
                self.warn(batch[index], _MISSING)

    def report_unchecked(self) -> None:
        if self.unchecked:
            log.warning(_UNCHECKED, self.unchecked, *self._source)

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


@contextmanager
def auditing(handlers: Sequence[FinishedIds], url: str | None = None) -> Iterator[None]:
    """Run an `Audit` inside the block, if the process has the URL of an outbox. Report at its end how many ids are unchecked."""
    url = url or os.environ.get(VARIABLE)
    try:
        with Audit(url, handlers) if url and handlers else nullcontext():
            yield
    finally:
        for finished in handlers:
            finished.report_unchecked()


def _place_of_primary(database: Database) -> str:
    if database.dialect is not SQLITE and database.execute("select pg_is_in_recovery()")[0][0]:
        raise DatabaseError("the database is a standby, which may lack the latest commits; give the URL of the primary")
    return os.fsdecode(database.execute(f"select {place_of(database.dialect)}")[0][0])


def _check(database: Database, place: str, finished: FinishedIds) -> None:
    batch = finished.take(place)
    if not batch:
        return
    statement, parameters = select_missing(batch, database.dialect)
    try:
        rows = database.execute(statement, *parameters)
    except DatabaseError:
        finished.put_back(place, batch)
        raise
    finished.report_missing(place, batch, rows[0][0])
