"""The relay's queries: it reads the oldest rows of a topic, stores the plan for them, and deletes them or sets them aside.

Rows that are set aside have an `error`, and hold back the other rows with their key.
A topic keeps its row in the table of the plans. Behind a held snapshot, each INSERT there would check all deleted rows of the topic.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from chronik._topics.errors import TopicError
from chronik._topics.outbox import home
from chronik._topics.outbox.backlog import Backlog, CursorBacklog
from chronik._topics.outbox.bookmark import Bookmark
from chronik._topics.outbox.database import Database
from chronik._topics.outbox.lease import Lease
from chronik._topics.outbox.tables import KEY_PREFIX, printable

ROUND_BYTES = 1_000_000
"""Brokers accept batches of 1 MiB by default. A larger row has a round of its own."""
ROW_BYTES_MAX = 64 << 20
"""No topic accepts more. A larger row is not even read."""
HELD = "held back by a row with the same key"

_SIZE = "64 + coalesce(length(key), 0) + coalesce(length(value), 0) + coalesce(length(headers), 0)"
_IS_HELD = f"""exists (select 1 from chronik_outbox as aside where aside.error is not null and aside.topic = own.topic
    and aside.id < own.id and substr(aside.key, {KEY_PREFIX}) = substr(own.key, {KEY_PREFIX}) and aside.key = own.key)"""


class UnchangedRowError(TopicError):
    """The database has ignored a change without an error. The round is undone, so its plan remains, and the broker drops the repetitions."""


class Row(NamedTuple):
    id: int
    key: bytes | None
    value: bytes | None
    headers: str | None
    value_schema: str | None
    created_s: float
    size_bytes: int
    is_held: bool


class Batch(msgspec.Struct):
    """The rows of a round for one partition. If the partition has them, then at `floor` or later."""

    partition: int
    floor: int
    ids: list[int]


class Plan(msgspec.Struct):
    """The batches of one round. Each has this producer id and epoch, and begins with sequence 0. Without batches, it is finished.

    `cluster_id`: the cluster that has given the producer id. Plans of 0.5.0 lack it.
    """

    topic_id: bytes
    producer_id: int
    epoch: int
    batches: list[Batch]
    cluster_id: str | None = None


class Page(NamedTuple):
    """The rows of an unfinished round with their plan and its age, or else the oldest rows."""

    rows: list[Row]
    plan: Plan | None = None
    age_s: float = 0.0


class Store:
    """The relay's queries on the outbox tables.

    Raises DatabaseError, LeaseLostError and UnchangedRowError.
    """

    def __init__(self, database: Database, lease: Lease) -> None:
        self.lease = lease
        self._database = database
        self._dialect = dialect = database.dialect
        self._backlog = CursorBacklog(database) if database.keeps_deleted_rows else Backlog(database)
        self._plans: dict[str, Bookmark] = {}
        value = f"case when size <= {ROW_BYTES_MAX} then cast(value as {dialect.binary}) end"
        self._is_planned = f"topic = ? and {dialect.created_s} <= ? and {dialect.ids}"
        """An id alone can name a newer row, after somebody has emptied the table and restarted its ids."""
        self._columns = f"id, cast(key as {dialect.binary}), {value} as value, headers, value_schema, {dialect.created_s} as seconds, size"

    def waiting_topics(self) -> list[str]:
        return self._backlog.topics()

    def read(self, topic: str, rows_max: int) -> Page:
        with self._database.transaction():
            found = None if topic == home.ROW_NAME else self._plan_of(topic).select(f"plan, {self._dialect.now_s} - made, newest")
            if found is not None:
                text, age_s, newest_s = found
                plan = msgspec.json.decode(text, type=Plan)
                if plan.batches:
                    return Page(self._planned(topic, plan, newest_s), plan, age_s)
            return Page(self._backlog.oldest(topic, partial(self._oldest, topic, rows_max)))

    def _plan_of(self, topic: str) -> Bookmark:
        if topic not in self._plans:
            self._plans[topic] = Bookmark(self._database, "chronik_outbox_plan", "topic", topic)
        return self._plans[topic]

    def _oldest(self, topic: str, rows_max: int, first_id: int) -> list[Row]:
        """With `topic = ?`, the planner could scan the primary key, through the backlog of all other topics."""
        statement = f"""select {self._columns}, {_IS_HELD} from (
            select *, sum(size) over (order by topic, id rows unbounded preceding) as total from (
                select *, {_SIZE} as size from chronik_outbox
                where error is null and (topic, id) >= (?, cast(? as bigint)) and topic <= ? order by topic, id limit ?
            ) as oldest
        ) as own where total = size or total <= {ROUND_BYTES} order by topic, id"""
        return list(map(Row._make, self._database.execute(statement, topic, first_id, topic, rows_max)))

    def _planned(self, topic: str, plan: Plan, newest_s: float) -> list[Row]:
        statement = f"select {self._columns}, false from (select *, {_SIZE} as size from chronik_outbox where {self._is_planned}) as own"
        ids = [one for batch in plan.batches for one in batch.ids]
        return list(map(Row._make, self._database.execute(statement, topic, newest_s, _json(ids))))

    def begin_round(self, topic: str, plan: Plan | None, newest_s: float, refused: Mapping[int, str], held: Collection[int]) -> None:
        """`newest_s`: the latest `created` of the rows. `refused`: the reasons by id.

        An operator may have ended the cause for `held` since they were read, so that is checked again.
        """
        with self.lease.transaction():
            self._set_aside(topic, refused)
            if held:
                self._database.execute(f"update chronik_outbox as own set error = ? where {self._dialect.ids} and {_IS_HELD}", HELD, _json(held))
            if plan is not None:
                self._store_plan(topic, plan, newest_s)

    def _store_plan(self, topic: str, plan: Plan, newest_s: float) -> None:
        now_s = self._dialect.now_s
        if self._plan_of(topic).update(f"plan = ?, made = {now_s}, newest = ?", _json(plan), newest_s):
            return
        if not self._database.execute(f"insert into chronik_outbox_plan values (?, ?, {now_s}, ?) returning 1", topic, _json(plan), newest_s):
            raise _unchanged("store the plan of", topic, "chronik_outbox_plan")

    def end_round(self, topic: str, stored: Sequence[int], refused: Mapping[int, str], unfinished: Plan) -> None:
        with self.lease.transaction():
            self._set_aside(topic, refused)
            found = self._plan_of(topic).select("newest")
            if found is None or not self._plan_of(topic).update("plan = ?", _json(unfinished)):
                raise _unchanged("update the plan of", topic, "chronik_outbox_plan")
            planned = topic, found[0], _json(stored)
            self._database.execute(f"delete from chronik_outbox where {self._is_planned}", *planned)
            if self._database.execute(f"select 1 from chronik_outbox where {self._is_planned} limit 1", *planned):
                raise _unchanged("delete sent rows of", topic, "chronik_outbox")

    def _set_aside(self, topic: str, refused: Mapping[int, str]) -> None:
        by_reason: dict[str, list[int]] = {}
        for row_id, reason in refused.items():
            by_reason.setdefault(reason, []).append(row_id)
        for reason, ids in by_reason.items():
            self._database.execute(f"update chronik_outbox set error = ? where {self._dialect.ids}", printable(reason), _json(ids))
            if any(error is None for (error,) in self._database.execute(f"select error from chronik_outbox where {self._dialect.ids}", _json(ids))):
                raise _unchanged("set aside refused rows of", topic, "chronik_outbox")


def _unchanged(action: str, topic: str, table: str) -> UnchangedRowError:
    return UnchangedRowError(
        f"the database did not {action} topic {printable(topic)}; remove the policy, trigger or rule on {table} that prevents it"
    )


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
