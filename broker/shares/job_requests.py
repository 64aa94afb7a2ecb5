"""Takes the requests that list, cancel or hasten jobs from the coordinator of their group to the leader of their partition."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

import msgspec

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_6, check_finalized
from broker.metadata.operations.controller import sleep
from broker.partition.shares import Progress
from broker.shares.calls import TIMEOUT_MS, Call, Peers, called_back
from broker.shares.context import ShareContext
from broker.shares.ledger import Ledger
from broker.shares.queue import Queue
from broker.shares.survey import Survey
from broker.shares.table import QueueTable
from broker.shares.unread import has_unread_jobs
from chronik._jobs.queries import ACTION_RECORDS_MAX, ActionResult, JobAction, JobAnswer, JobQuery, JobSpan, exception_of, headline_of
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock
from wal.entry import GroupId

READING_PAUSE_MS = 2
Spans = Sequence[tuple[int, int]]
"""Each has a first offset, and the one after its last."""


class _Place(msgspec.Struct, frozen=True):
    """One queue. `has_unread_jobs`: if the group has not begun to read the partition, all its records are jobs."""

    group: str
    partition_id: bytes
    has_unread_jobs: bool


class JobRequests:
    """Serves both ends. All methods raise KafkaError."""

    def __init__(self, context: ShareContext, table: QueueTable, coordinators: Coordinators[GroupsMachine], peers: Peers) -> None:
        self._context = context
        self._table = table
        self._coordinators = coordinators
        self._peers = peers
        self._queries = Call(peers, "share.jobs", tuple[_Place, JobQuery], JobAnswer, self._serve_query)
        self._actions = Call(peers, "share.touch", tuple[_Place, JobAction, Spans], ActionResult, self._serve_action)

    # On the coordinator

    async def query(self, group: str, topic: TopicImage, query: JobQuery) -> JobAnswer:
        check_query(query)
        place = self._place(group, topic, query.partition)
        return await self._queries.ask(self._peers.leader_of(GroupId(place.partition_id)), (place, query))

    async def touch(self, group: str, topic: TopicImage, index: int, action: JobAction, spans: Spans) -> ActionResult:
        """Returns when the change is committed. It can be repeated."""
        check_spans(spans)
        place = self._place(group, topic, index)
        if place.has_unread_jobs:  # the coordinator must know each topic that has state of the group
            managed = self._coordinators.machine(group).managed
            await called_back(lambda done: managed.run(ShareGroup, group, lambda found: found.stored().add_topics([topic]), done, done, True))
        return await self._actions.ask(self._peers.leader_of(GroupId(place.partition_id)), (place, action, spans))

    def _place(self, group: str, topic: TopicImage, index: int) -> _Place:
        check_finalized(self._context.image(), RELEASE_0_6, "The list of jobs")
        if not 0 <= index < len(topic.partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        found = self._coordinators.machine(group).managed.groups.get(group)
        known = found if isinstance(found, ShareGroup) else None
        if known is not None and known.reserved:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "The offsets of the group are being changed; try again.")
        return _Place(group, topic.partitions[index].group_id, has_unread_jobs(group, known, topic, index))

    # On the leader

    async def _serve_query(self, question: tuple[_Place, JobQuery]) -> JobAnswer:
        place, query = question
        context = self._context
        queues = self._table.get(GroupId(place.partition_id))
        partition = queues.partition
        queue = queues.queues.get(place.group)
        if queue is None:
            ledger = Ledger(Progress(partition.log_start_offset if place.has_unread_jobs else partition.high_watermark), Counter())
        else:
            queue.trim()
            ledger = queue.ledger
        read_committed = context.settings(place.group).read_committed
        readable_end = partition.last_stable_offset if read_committed else partition.high_watermark
        wall_ms = context.wall_time_ms()
        survey = Survey(ledger, query, readable_end, context.clock.now_ms(), wall_ms, kept=partition.kept)
        spans = survey.spans() if query.spans_max else []
        counts = [] if query.spans_max else survey.counts()
        holders = [-1] * len(query.keys)
        if queue is not None:
            spans = [self._explained(queue, span, whole=query.stop == query.first + 1) for span in spans]
            holders = queue.holders(query.keys)
        return JobAnswer(partition.topic_id, wall_ms, read_committed, survey.next_offset, spans, counts, holders)

    def _explained(self, queue: Queue, span: JobSpan, whole: bool) -> JobSpan:
        """The leader's memory may have more of a reason than is stored."""
        kept = self._context.tracebacks.get(queue.token, span.first).decode()
        headline = headline_of(kept)
        is_of_last_failure = kept and span.reason in (headline, exception_of(headline))
        return msgspec.structs.replace(span, reason=kept if whole else headline) if is_of_last_failure else span

    async def _serve_action(self, question: tuple[_Place, JobAction, Spans]) -> ActionResult:
        place, action, spans = question
        context = self._context
        if action != JobAction.CANCEL and context.node.journal_full():  # cancelled jobs no longer keep the disk full
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; no job was changed.")
        queues = self._table.get(GroupId(place.partition_id))
        if place.group not in queues.queues:
            if not place.has_unread_jobs:
                return ActionResult()
            await called_back(partial(queues.reset, place.group, queues.partition.log_start_offset), context.wheel)
        queue = await read_below(context.clock, queues.queues.get(place.group), max(stop for _, stop in spans))
        touched = queue.touch(action, spans)
        error = await called_back(partial(queues.write, place.group), context.wheel)
        if error:
            raise KafkaError(error)
        return touched


def check_query(query: JobQuery) -> None:
    if not 0 <= query.first < query.stop or query.spans_max < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The offsets of a query for jobs must ascend, and no number may be negative.")


def check_spans(spans: Spans) -> None:
    are_valid = spans and all(0 <= first < stop for first, stop in spans)
    if not are_valid or sum(stop - first for first, stop in spans) > ACTION_RECORDS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"An action must name from 1 to {ACTION_RECORDS_MAX} offsets.")


async def read_below(clock: Clock, queue: Queue | None, stop: int) -> Queue:
    """Only a record that the ledger knows can change. The client's next attempt goes on where this one has ended."""
    until_ms = clock.now_ms() + TIMEOUT_MS // 2
    while queue is not None and queue.open and clock.now_ms() < until_ms:
        if queue.admit_below(stop):
            return queue
        await sleep(clock, READING_PAUSE_MS)
    raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "The leader is still reading the jobs before these; try again.")
