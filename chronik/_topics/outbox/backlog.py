"""Finds the rows that wait, without visiting the deleted ones that PostgreSQL keeps for a held snapshot.

Ids commit out of order, so a plain cursor would skip rows. But an INSERT locks the table before it draws an id, and until its transaction ends.
So when the cursor passes an id, only those who have that lock can still add a row behind it. When one of them ends, that stretch is read again.
A slow sweep of the whole table finds what else gets there, such as the rows after a restart of the ids.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from chronik._clock import monotonic
from chronik._topics.outbox.database import Database

log = logging.getLogger("chronik")

LOWEST_ID = -(1 << 63) + 1
HIGHEST_ID = (1 << 63) - 1
STEP_IDS = 200
"""The cursor moves when so many ids are ahead of it, and at each sweep."""
WINDOW_ROWS = 50_000
SWEEP_S_MIN = 1.0
SWEEP_S_MAX = 120.0
SWEEP_PAUSES = 200
"""The pause after a sweep, in multiples of its duration."""

_FIRST = "select {} from chronik_outbox where error is null {} order by topic, id limit 1"
_FIRST_IDS = f"""with recursive found (name) as (
    select ({_FIRST.format("topic", "")})
    union all
    select ({_FIRST.format("topic", "and topic > name")}) from found where name is not null
) select name, ({_FIRST.format("id", "and topic >= name")}) from found where name is not null"""
"""Two steps in the index for each topic, however many rows wait."""
_STRETCH = """select topic, min(id) filter (where error is null), max(id) from (
    select topic, id, error from chronik_outbox where id >= ? and id <= ? order by id limit ?
) as stretch group by topic"""
_WRITERS = """select txid_snapshot_xmax(txid_current_snapshot()),
    array_agg(transactionid::text::bigint) filter (where locktype = 'transactionid' and mode = 'ExclusiveLock')
from pg_locks where granted group by virtualtransaction having bool_or(mode = 'RowExclusiveLock' and relation = 'chronik_outbox'::regclass
    and database = (select oid from pg_database where datname = current_database()))"""
"""A row for each transaction that may insert, with the short ids of itself and its savepoints."""
_ENDED = "select one from unnest(?::bigint[]) as one where txid_visible_in_snapshot(one, txid_current_snapshot())"
_SEQUENCE = """select nspname::text, relname::text, has_sequence_privilege(seqrelid, 'select, usage'), seqcache = 1 and seqincrement > 0
from pg_sequence join pg_class on pg_class.oid = seqrelid join pg_namespace on pg_namespace.oid = relnamespace
where seqrelid = pg_get_serial_sequence('chronik_outbox', 'id')::regclass"""
_SEES_LOCKS = "select 1 where has_table_privilege('pg_locks', 'select') and has_function_privilege('pg_lock_status()', 'execute')"
_AHEAD_OF_SEQUENCE = """select id from chronik_outbox where error is null
and id > (select coalesce(last_value, 0) from pg_sequences where schemaname = ? and sequencename = ?) order by id limit 1"""


class _HasId(Protocol):
    @property
    def id(self) -> int: ...


Row = TypeVar("Row", bound=_HasId)


class Backlog:
    """The waiting rows, without a cursor. That suffices for SQLite and for the connection of a test."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def topics(self) -> list[str]:
        """Those with waiting rows. A topic may stay in the list until `oldest` has found none."""
        return [name for name, _ in self._database.execute(_FIRST_IDS)]

    def oldest(self, topic: str, read: Callable[[int], list[Row]]) -> list[Row]:
        """Call it in a transaction. `read` returns the first waiting rows of `topic` from an id on."""
        return read(LOWEST_ID)


class CursorBacklog(Backlog):
    """The waiting rows in PostgreSQL. Its state changes only inside transactions, which threads take in turns.

    Invariant: a waiting row before `_cursor` is at or after its topic's entry in `_starts`, or at or after its transaction's entry in `_writers`.
    """

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._cursor = LOWEST_ID
        self._starts: dict[str, int] = {}
        self._writers: dict[int, int] = {}
        self._sweep_at_s = 0.0
        self._inherited: int | None = None
        """The first waiting id that the sequence has not reached. Such rows came with a move of the database, and are older than all others."""
        self._sequence: Sequence[str] = ()
        """Its schema and name, if it may be read."""
        self._may_advance = False
        for *name, is_readable, is_ascending in database.execute(_SEQUENCE):
            self._sequence = name if is_readable else ()
            self._may_advance = is_ascending and database.has_rows(_SEES_LOCKS)
            if not is_ascending:
                log.warning("Outbox: rows can be sent out of order, because their ids do not ascend. Give the sequence %s CACHE 1", name[1])

    def topics(self) -> list[str]:
        is_sweep_due = monotonic() >= self._sweep_at_s
        is_quiet = not (is_sweep_due or self._starts or self._writers)
        if is_quiet and not self._database.has_rows(f"select id from chronik_outbox where id >= {self._cursor} order by id limit 1"):
            return []  # an idle relay spares the database the longer queries
        with self._database.transaction():
            if is_sweep_due:
                self._sweep()
            self._follow_ended_writers()
            ahead = self._database.execute(_STRETCH, self._cursor, HIGHEST_ID, WINDOW_ROWS)
            last_id = max((last for _, _, last in ahead), default=None)
            if last_id is not None and (is_sweep_due or last_id - self._cursor >= STEP_IDS):
                self._maybe_advance(last_id)
            return sorted(self._starts.keys() | {topic for topic, first, _ in ahead if first is not None})

    def oldest(self, topic: str, read: Callable[[int], list[Row]]) -> list[Row]:
        """A writer that has ended meanwhile may have an earlier row with the same key, so the rows are then read again."""
        inherited = [] if self._inherited is None else read(self._inherited)
        if inherited:
            return inherited
        while True:
            rows = read(min(self._starts.get(topic, self._cursor), self._cursor))
            if rows and rows[0].id < self._cursor:
                self._starts[topic] = rows[0].id
            else:
                self._starts.pop(topic, None)
            if topic not in self._follow_ended_writers():
                return rows

    def _maybe_advance(self, last_id: int) -> None:
        """`last_id` was committed before the locks are read, and the stretch is read after them."""
        if not self._may_advance or self._inherited is not None:
            return
        writers = self._database.execute(_WRITERS)
        if any(short_ids is None for _, short_ids in writers):
            return  # it may have drawn an id, but cannot be followed before its first write
        for near, short_ids in writers:
            self._writers.setdefault(min(_widened(one, near) for one in short_ids), self._cursor)
        self._note(self._cursor, last_id)
        self._cursor = min(last_id + 1, HIGHEST_ID)

    def _follow_ended_writers(self) -> set[str]:
        """Returns the topics that they may have written to."""
        ended = self._database.execute(_ENDED, list(self._writers)) if self._writers else []
        if not ended:
            return set()
        topics = self._note(min(self._writers[one] for (one,) in ended), self._cursor - 1)
        for (one,) in ended:
            del self._writers[one]
        return topics

    def _note(self, first_id: int, last_id: int) -> set[str]:
        """Enter the waiting rows of a stretch in `_starts`. Returns their topics."""
        found = {topic: first for topic, first, _ in self._database.execute(_STRETCH, first_id, last_id, HIGHEST_ID) if first is not None}
        for topic, first in found.items():
            self._starts[topic] = min(first, self._starts.get(topic, first))
        return set(found)

    def _sweep(self) -> None:
        began_s = monotonic()
        first_ids = {topic: first for topic, first in self._database.execute(_FIRST_IDS) if first is not None}
        self._look_for_inherited_rows()
        self._follow_ended_writers()
        has_missed = any(first < min(self._starts.get(topic, self._cursor), self._cursor) for topic, first in first_ids.items())
        if has_missed or self._inherited is not None:
            self._cursor = LOWEST_ID
            self._writers.clear()
        self._starts = first_ids | {topic: min(start, first_ids.get(topic, start)) for topic, start in self._starts.items()}
        now_s = monotonic()
        self._sweep_at_s = now_s + min(max(SWEEP_PAUSES * (now_s - began_s), SWEEP_S_MIN), SWEEP_S_MAX)

    def _look_for_inherited_rows(self) -> None:
        found = self._database.execute(_AHEAD_OF_SEQUENCE, *self._sequence) if self._sequence else []
        if found and self._inherited is None:
            text = "Outbox: the sequence %s is behind row %d, as after a move without setval. The rows from there on are sent first"
            log.warning(text, self._sequence[1], found[0][0])
        self._inherited = found[0][0] if found else None


def _widened(short_id: int, near: int) -> int:
    """The 64-bit id of a running transaction. pg_locks has only its lower half, and it is within 2³¹ of `near`."""
    half = 1 << 31
    return near + (short_id - near + half) % (2 * half) - half
