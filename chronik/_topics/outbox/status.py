"""Reads the status of the outbox for an operator, and retries or discards rows that are set aside."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from chronik._topics.errors import TopicError
from chronik._topics.outbox.database import Database
from chronik._topics.outbox.inspection import OUTDATED, inspect_for_relay, inspect_for_status, is_outdated
from chronik._topics.outbox.lease import PRUNING_PREFIX, end_tenure, has_relay_sql
from chronik._topics.outbox.store import HELD
from chronik._topics.outbox.tenants import OtherOutbox, other_outboxes, other_schemas

SHOWN_MAX = 20
OK, WARNING, CRITICAL, UNKNOWN = range(4)
"""The exit codes of Nagios's plugins."""


@dataclass
class TopicStatus:
    """`set_aside` includes the rows that are held back by another one."""

    topic: str
    waiting: int
    oldest_seconds: float
    set_aside: int


@dataclass
class RefusedRow:
    id: int
    topic: str
    error: str


@dataclass
class Status:
    """`relay`: the one at work, if there is any. `problem`: why it cannot send. `refused`: the first rows that are set aside.

    `doubt`: why the reader may not have seen all rows. `other_outboxes`: those of `other_schemas` that may have rows.
    `pruning_problem`: why the relay cannot delete handled ids.
    """

    relay: str | None
    problem: str | None
    topics: list[TopicStatus]
    refused: list[RefusedRow]
    other_schemas: list[str]
    other_outboxes: list[OtherOutbox]
    doubt: str | None
    is_outdated: bool
    pruning_problem: str | None

    @property
    def waiting(self) -> int:
        return sum(one.waiting for one in self.topics)

    @property
    def oldest_seconds(self) -> float:
        return max((one.oldest_seconds for one in self.topics), default=0.0)

    @property
    def set_aside(self) -> int:
        return sum(one.set_aside for one in self.topics)

    def verdict(self, age_s_max: float) -> tuple[int, str]:
        """An exit code, and its reason."""
        if self.relay is None:
            return CRITICAL, "no relay is running; start `chronik outbox URL`"
        if self.oldest_seconds > age_s_max:
            return CRITICAL, f"rows have waited for more than {age_s_max:g} s"
        for other in self.other_outboxes:
            if other.is_unserved:
                return CRITICAL, f"{other.waiting} rows wait in schema {other.schema}, which has no relay; start one for it"
            if other.oldest_seconds > age_s_max:
                return CRITICAL, f"rows in schema {other.schema} have waited for more than {age_s_max:g} s"
        if self.doubt is not None:
            return WARNING, self.doubt
        if self.problem is not None:
            return WARNING, "the relay cannot send some rows"
        if self.set_aside:
            return WARNING, "rows are set aside; mend the cause and run `chronik outbox retry`, or `chronik outbox discard`"
        for other in self.other_outboxes:
            if other.waiting is None:
                return WARNING, f"the outbox in schema {other.schema} cannot be read; grant select on its tables, or pass --own-schema"
            if other.set_aside:
                return WARNING, f"{other.set_aside} rows are set aside in schema {other.schema}; see the status of that outbox"
        if self.pruning_problem is not None:
            return WARNING, "the relay cannot prune the handled ids, so their table grows"
        return OK, "a relay is running"

    def lines(self) -> Iterator[str]:
        if self.relay is not None:
            yield f"relay: {self.relay}"
        if self.problem is not None:
            yield f"problem: {self.problem}"
        if self.pruning_problem is not None:
            yield f"pruning: {self.pruning_problem}"
        for one in self.topics:
            age = f", the oldest for {one.oldest_seconds:.1f} s" if one.waiting else ""
            yield f"topic {one.topic}: {one.waiting} waiting{age}, {one.set_aside} set aside"
        for row in self.refused:
            reason = row.error.removeprefix(f"topic {row.topic}: ")
            yield f"row {row.id} of topic {row.topic}: {reason}"
        yield from schema_notes(self.other_schemas)
        if self.is_outdated:
            yield f"note: {OUTDATED}"


def schema_notes(schemas: Sequence[str]) -> list[str]:
    options = {one: quote(one.replace("\\", "\\\\").replace(" ", "\\ "), safe="") for one in schemas}
    return [f"note: schema {one} has another outbox; to use that one, end the URL with ?options=-csearch_path%3D{options[one]}" for one in schemas]


def read_status(database: Database, with_others: bool = True) -> Status:
    """`with_others`: also read the outboxes in other schemas."""
    now_s = database.dialect.now_s
    relays = database.execute(f"select owner, problem from chronik_outbox_relay where {has_relay_sql(database.dialect)}")
    doubt = inspect_for_status(database)
    counts = database.execute(
        f"""select topic, count(*) filter (where error is null), {now_s} - min({database.dialect.created_s}) filter (where error is null),
        count(error) from chronik_outbox group by topic order by topic"""
    )
    topics = [TopicStatus(topic, waiting, max(age_s or 0.0, 0.0), aside) for topic, waiting, age_s, aside in counts]
    owner, problem = relays[0] if relays else (None, None)
    pruning_problem = None
    if problem is not None and problem.startswith(PRUNING_PREFIX):
        pruning_problem = problem.removeprefix(PRUNING_PREFIX)
        problem = None
    others = list(other_outboxes(database)) if with_others else []
    return Status(owner, problem, topics, refused_rows(database), other_schemas(database), others, doubt, is_outdated(database), pruning_problem)


def refused_rows(database: Database) -> list[RefusedRow]:
    found = database.execute(f"select id, topic, error from chronik_outbox where error <> ? order by id limit {SHOWN_MAX}", HELD)
    return [RefusedRow(*row) for row in found]


def retry(database: Database, ids: Sequence[int]) -> int:
    """Let rows that are set aside wait again, in their old order: those with `ids`, or all that were refused. Returns their number."""
    return _release(database, "update chronik_outbox set error = null", ids)


def discard(database: Database, ids: Sequence[int]) -> int:
    """Delete rows that are set aside: those with `ids`, or all that were refused. Returns their number."""
    return _release(database, "delete from chronik_outbox", ids)


def _release(database: Database, change: str, ids: Sequence[int]) -> int:
    """All rows that are held back wait again, too. The relay holds back those whose cause remains."""
    chosen = f"where error is not null and {database.dialect.ids}" if ids else "where error <> ?"
    parameters = [json.dumps(ids) if ids else HELD]
    inspect_for_relay(database)
    with database.transaction():
        end_tenure(database)
        ((count,),) = database.execute(f"select count(*) from chronik_outbox {chosen}", *parameters)
        if count < len(set(ids)):
            raise TopicError(f"only {count} of these {len(set(ids))} rows are set aside, so nothing was changed; see `chronik outbox status`")
        database.execute(f"{change} {chosen}", *parameters)
        database.execute("update chronik_outbox set error = null where error = ?", HELD)
    return int(count)
