"""Moves the rows of one topic to its partitions, in rounds: store a plan, send its batches, delete its rows.

Each row is stored once, because whoever finds a plan sends the same batches, and the broker drops a repetition. Each round has a new epoch, so
the broker refuses a batch of an earlier round. A row is planned again only if its partition is known to lack it.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import msgspec

from chronik._clock import monotonic, wall_time
from chronik._jobs.client.provisioning import ensure_topic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import TopicMetadata, check_topic
from chronik._kafka.client.errors import DENIED, TOO_LARGE, ClientError, LeaderRefusedError, RefusedError, refusal
from chronik._kafka.client.producing.request import EncodedBatch, produce
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.produce import PartitionProduceResponse
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.security.rights import on_topic
from chronik._topics.errors import explained
from chronik._topics.outbox.finding import find_batch
from chronik._topics.outbox.planning import Planner
from chronik._topics.outbox.rows import Converter, InvalidRowError
from chronik._topics.outbox.store import Batch, Page, Plan, Row, Store
from chronik._topics.outbox.tables import printable
from chronik._topics.provisioning import create_topic
from chronik._topics.schemas import Schemas

log = logging.getLogger("chronik")

ROWS_MAX = 5000
REMEMBERED_S = 60.0
"""So long a broker is trusted to remember a producer; by default it does for a day. The batches of an older plan are looked for in the log."""
_FAULTS_OF_ROWS = TOO_LARGE | {ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP, ErrorCode.INVALID_TOPIC_EXCEPTION}
_OUTDATED = {ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.UNKNOWN_PRODUCER_ID}
"""The database was restored, or somebody has deleted rows of the plan."""


@dataclass
class _Round:
    """`is_repeated`: its batches may have been sent before. `unfinished`: those that stay in the plan, by partition."""

    plan: Plan
    records: Mapping[int, Record]
    is_repeated: bool
    unfinished: dict[int, Batch]
    stored: list[int] = field(default_factory=list)
    refused: dict[int, str] = field(default_factory=dict)
    is_narrowed: bool = False
    failure: Exception | None = None


class TopicRelay:
    """Moves the outbox rows of one topic to the cluster, in rounds.

    One thread at a time runs its rounds. It remembers nothing that a successor needs.
    """

    def __init__(self, topic: str, store: Store, schemas: Schemas) -> None:
        self._topic = topic
        self._store = store
        self._schemas = schemas
        self._converter = Converter(topic, schemas)
        self._planner: Planner | None = None
        self._rows_max = ROWS_MAX

    def run_round(self, client: Client) -> int:
        """Returns the number of rows that it has stored. Raises ClientError, OSError, DatabaseError and LeaseLostError."""
        page = self._store.read(self._topic, self._rows_max)
        try:
            return self._move(client, page)
        except ClientError, OSError:
            self._planner = None  # another cluster may answer next, with other producers and schemas
            self._converter = Converter(self._topic, self._schemas)
            client.cache.expire()
            client.close()
            raise

    def _move(self, client: Client, page: Page) -> int:
        if not page.rows and page.plan is None:
            return 0
        try:
            topic = self._metadata(client, page.plan is not None)
        except RefusedError as error:
            if error.code != ErrorCode.INVALID_TOPIC_EXCEPTION or page.plan is not None:
                raise
            self._begin_in_store(None, page.rows, dict.fromkeys((row.id for row in page.rows), explained(error)), [])
            return 0
        work = self._begin(client, topic, page.rows) if page.plan is None else self._resume(client, topic, page, page.plan)
        if work is None:
            return 0
        self._send(client, topic, work)
        self._end(work)
        return len(work.stored)

    def _metadata(self, client: Client, has_plan: bool) -> TopicMetadata:
        """The maker of a plan may have known a newer topic, or more partitions, than our cache."""
        if has_plan:
            client.metadata([self._topic], at_controller=True)
        found = client.cache.topic(self._topic, monotonic())
        if found is None:
            created = ensure_topic(client, self._topic, create_topic)
            check_topic(self._topic, created.error_code)
            found = TopicMetadata.of(created, client.brokers, monotonic())
        return found

    def _begin(self, client: Client, topic: TopicMetadata, rows: Sequence[Row]) -> _Round | None:
        if self._planner is None or self._planner.topic_id != topic.topic_id:
            self._planner = Planner(topic.topic_id, client.cluster_id)
            self._converter = Converter(self._topic, self._schemas)
        records, refused, held = self._convert(rows)
        plan = self._planner.plan(client, topic, records) if records else None
        self._begin_in_store(plan, rows, refused, held)
        return None if plan is None else _Round(plan, records, False, {batch.partition: batch for batch in plan.batches})

    def _convert(self, rows: Sequence[Row]) -> tuple[dict[int, Record], dict[int, str], list[int]]:
        """Returns the records, the reasons of the invalid rows, and the rows that are held back."""
        records: dict[int, Record] = {}
        refused: dict[int, str] = {}
        held: list[int] = []
        stopped_keys: set[bytes | None] = set()
        self._converter.forget_refusals()
        now_ms = int(1000 * wall_time())
        for row in rows:
            if row.is_held or (row.key in stopped_keys and row.key is not None):
                held.append(row.id)
                continue
            try:
                records[row.id] = self._converter.record(row, now_ms)
            except InvalidRowError as error:
                refused[row.id] = str(error)
                stopped_keys.add(row.key)
        return records, refused, held

    def _begin_in_store(self, plan: Plan | None, rows: Sequence[Row], refused: Mapping[int, str], held: Sequence[int]) -> None:
        self._store.begin_round(self._topic, plan, max(row.created_s for row in rows), refused, held)
        self._log_refused(refused)

    def _resume(self, client: Client, topic: TopicMetadata, page: Page, plan: Plan) -> _Round:
        try:
            records = {row.id: self._converter.record(row, int(1000 * wall_time())) for row in page.rows}
        except InvalidRowError as error:
            raise ClientError(f"a row of topic {self._topic} that may have been sent is no longer valid: {error}") from None
        work = _Round(plan, records, True, {})
        is_replaced = plan.topic_id != topic.topic_id
        for batch in plan.batches:
            batch.ids = [one for one in batch.ids if one in records]
            is_gone = is_replaced and batch.partition >= len(topic.partitions)
            if not batch.ids or is_gone:
                continue
            if (is_replaced or abs(page.age_s) > REMEMBERED_S) and self._is_in_log(client, plan, batch, is_replaced):
                work.stored += batch.ids
            elif not is_replaced:
                work.unfinished[batch.partition] = batch
        return work

    def _send(self, client: Client, topic: TopicMetadata, work: _Round) -> None:
        by_leader: dict[int, list[Batch]] = {}
        for batch in work.unfinished.values():
            if batch.partition in topic.leaders:
                by_leader.setdefault(topic.leaders[batch.partition], []).append(batch)
            else:
                work.failure = RefusedError(f"partition {self._topic}-{batch.partition}", ErrorCode.LEADER_NOT_AVAILABLE)
        for leader, batches in by_leader.items():
            try:
                self._send_to(client, leader, batches, work)
            except (ClientError, OSError) as error:
                work.failure = error

    def _send_to(self, client: Client, leader: int, batches: Sequence[Batch], work: _Round) -> None:
        identity = work.plan.producer_id, work.plan.epoch, 0
        encoded = {}
        for batch in batches:
            data = build_batch([work.records[one] for one in batch.ids], producer=identity)
            encoded[self._topic, batch.partition] = EncodedBatch(work.plan.topic_id, bytes(data))
        self._store.lease.check()
        results = client.attempt(lambda: produce(client, leader, encoded))  # it may leave a hung leader, because the plan stays
        for (_, number), result in results.items():
            if result.error_code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
                work.stored += work.unfinished.pop(number).ids
                continue
            needs = client.access.needs(on_topic(self._topic, "write"))
            error = refusal(result.error_code, f"topic {self._topic}", result.error_message, LeaderRefusedError, needs)
            if result.error_code in _FAULTS_OF_ROWS | _OUTDATED:
                self._give_up(client, work, work.unfinished[number], error, result)
            else:
                work.failure = error

    def _give_up(self, client: Client, work: _Round, batch: Batch, error: ClientError, result: PartitionProduceResponse) -> None:
        """The broker will never accept this batch, but it may have done so earlier. Unless it names the rows, rounds of half the size find them."""
        named = {one.batch_index: one.batch_index_error_message for one in result.record_errors if 0 <= one.batch_index < len(batch.ids)}
        if work.is_repeated and self._is_in_log(client, work.plan, batch):
            work.stored += batch.ids
        elif result.error_code in _OUTDATED:
            work.failure = error
        elif len(batch.ids) == 1:
            work.refused[batch.ids[0]] = explained(error)
        elif named:
            work.refused |= {batch.ids[place]: f"topic {self._topic}: {reason or error}" for place, reason in named.items()}
        else:
            work.is_narrowed = True
        del work.unfinished[batch.partition]

    def _is_in_log(self, client: Client, plan: Plan, batch: Batch, is_replaced: bool = False) -> bool:
        """If that cannot be found out, a copy is better than a loss."""
        reason = "the topic's retention or compaction has deleted the place"
        try:
            found = find_batch(client, (self._topic, batch.partition), batch.floor, (plan.producer_id, plan.epoch))
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            found = None
            reason = "the relay lacks the right READ"
        if found and is_replaced and plan.cluster_id != client.cluster_id:
            found = None
            reason = "the cluster may have been replaced, and have given the relay's producer id to another client"
        if found is None:
            text = "Outbox: %d rows from id %d may be stored twice in topic %s. They cannot be looked for there, because %s"
            log.warning(text, len(batch.ids), batch.ids[0], self._topic, reason)
        return bool(found)

    def _end(self, work: _Round) -> None:
        unfinished = msgspec.structs.replace(work.plan, batches=list(work.unfinished.values()))
        self._store.end_round(self._topic, work.stored, work.refused, unfinished)
        self._log_refused(work.refused)
        if work.is_narrowed:
            self._rows_max = max(len(work.records) // 2, 1)
        elif work.stored:
            self._rows_max = min(2 * self._rows_max, ROWS_MAX)
        if work.failure is not None:
            raise work.failure

    def _log_refused(self, refused: Mapping[int, str]) -> None:
        if refused:
            row_id, reason = next(iter(refused.items()))
            others = f" with {len(refused) - 1} others" if len(refused) > 1 else ""
            log.error("Outbox: row %d is set aside%s: %s", row_id, others, printable(reason))
