"""Takes the requests that list, cancel or run jobs from the coordinator of their group to the leader of their partition."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

import msgspec

from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_6, RELEASE_0_7, check_finalized, is_finalized
from broker.metadata.operations.controller import sleep
from broker.metadata.peers import TIMEOUT_MS, PeerCall, called_back
from broker.partition.partition import Partition
from broker.partition.shares import Progress
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.base.reasons import LAST_FAILURE
from broker.shares.delivery.queue import Queue
from broker.shares.delivery.table import QueueTable
from broker.shares.reports.job_scan import JobScan
from broker.shares.reports.unread import has_unread_jobs
from broker.shares.state.ledger import Ledger
from chronik._jobs.queries import (
    ACTION_RECORDS_MAX,
    SPANS_MAX,
    ActionResult,
    FailedJobs,
    JobAction,
    JobAnswer,
    JobQuery,
    JobSpan,
    exception_of,
    headline_of,
)
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock
from wal.entry import GroupId

READING_PAUSE_MS = 2
Spans = Sequence[tuple[int, int]]
"""Each span has a first offset, and the one after its last."""


class _QueueId(msgspec.Struct, frozen=True):
    """Names one queue for its leader."""

    group: str
    partition_id: bytes
    has_unread_jobs: bool
    """If the group has not begun to read the partition, all its records are jobs."""


class JobRequests:
    """Forwards these requests on the coordinator, and answers them on the leader. All methods raise KafkaError."""

    def __init__(self, context: ShareContext, cluster: Cluster, table: QueueTable) -> None:
        self._cluster = cluster
        self._context = context
        self._table = table
        self._queries = PeerCall(cluster.peers, "share.jobs", tuple[_QueueId, JobQuery], JobAnswer, self._serve_query)
        self._actions = PeerCall(cluster.peers, "share.touch", tuple[_QueueId, JobAction, Spans], ActionResult, self._serve_action)

    # On the coordinator

    async def query(self, group: str, topic: TopicImage, query: JobQuery) -> JobAnswer:
        check_query(query)
        queue_id = self._queue_id(group, topic, query.partition)
        return await self._queries.ask(self._cluster.peers.leader_of(GroupId(queue_id.partition_id)), (queue_id, query))

    async def act(self, group: str, topic: TopicImage, index: int, action: JobAction, spans: Spans) -> ActionResult:
        """Cancel or run jobs, and return when the change is committed. It can be repeated."""
        check_spans(spans)
        queue_id = self._queue_id(group, topic, index)
        if queue_id.has_unread_jobs:  # the coordinator must know each topic that has state of the group
            await self._cluster.run(group, lambda found: found.stored().add_topics([topic]), create=True)
        return await self._actions.ask(self._cluster.peers.leader_of(GroupId(queue_id.partition_id)), (queue_id, action, spans))

    def _queue_id(self, group: str, topic: TopicImage, index: int) -> _QueueId:
        partition_id = checked_partition(self._context.image(), topic, index, "The list of jobs")
        known = self._cluster.find_group(group)
        if known is not None and known.reserved:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "The offsets of the group are being changed; try again.")
        return _QueueId(group, partition_id, has_unread_jobs(group, known, topic, index))

    # On the leader

    async def _serve_query(self, question: tuple[_QueueId, JobQuery]) -> JobAnswer:
        queue_id, query = question
        context = self._context
        queues = self._table.get(GroupId(queue_id.partition_id))
        partition = queues.partition
        if query.position:
            return position_answer(context, partition, queue_id.group)
        queue = queues.queues.get(queue_id.group)
        if queue is None:
            ledger = Ledger(Progress(partition.log_start_offset if queue_id.has_unread_jobs else partition.high_watermark), Counter())
        else:
            queue.trim()
            ledger = queue.ledger
        settings = context.settings(queue_id.group)
        wall_ms = context.wall_time_ms()
        scan = JobScan(ledger, query, settings.readable_end(partition), context.clock.now_ms(), wall_ms, kept=partition.kept)
        spans = scan.spans() if query.spans_max else []
        counts = [] if query.spans_max else scan.counts()
        holders = [-1] * len(query.keys)
        if queue is not None:
            spans = [self._explained(queue, span, whole=query.stop == query.first + 1) for span in spans]
            holders = queue.scheduler.key_queues.holders(query.keys)
        finished = None
        if not query.spans_max and is_finalized(context.image(), RELEASE_0_7):
            finished = 0 if queue is None else scan.finished(partition.log_start_offset)
        answer = JobAnswer(partition.topic_id, wall_ms, settings.read_committed, scan.next_offset, spans, counts, holders)
        answer = msgspec.structs.replace(answer, finished=finished, is_in_backoff=scan.is_in_backoff())
        if queue is None or not query.failed:
            return answer
        failed = [self._with_traceback(queue, one) for one in ledger.failures.ended(wall_ms)]
        return msgspec.structs.replace(answer, failed=failed, keeps_failed=settings.keeps_failed)

    def _with_traceback(self, queue: Queue, failed: FailedJobs) -> FailedJobs:
        kept = self._context.tracebacks.get((queue.identity, failed.exception), LAST_FAILURE.start).decode()
        return msgspec.structs.replace(failed, reason=kept or failed.reason)

    def _explained(self, queue: Queue, span: JobSpan, whole: bool) -> JobSpan:
        """Add the part of a reason that is not stored, if the leader still has it in memory."""
        kept = self._context.tracebacks.get(queue.identity, span.first).decode()
        headline = headline_of(kept)
        is_of_last_failure = kept and span.reason in (headline, exception_of(headline))
        return msgspec.structs.replace(span, reason=kept if whole else headline) if is_of_last_failure else span

    async def _serve_action(self, question: tuple[_QueueId, JobAction, Spans]) -> ActionResult:
        queue_id, action, spans = question
        context = self._context
        if action != JobAction.CANCEL and context.node.journal_full():  # cancelled jobs no longer keep the disk full
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; no job was changed.")
        queues = self._table.get(GroupId(queue_id.partition_id))
        if queue_id.group not in queues.queues:
            if not queue_id.has_unread_jobs:
                return ActionResult()
            await called_back(partial(queues.reset, queue_id.group, queues.partition.log_start_offset), context.wheel)
        queue = await read_below(context.clock, queues.queues.get(queue_id.group), max(stop for _, stop in spans))
        result = _cancel(queue, spans) if action == JobAction.CANCEL else _run_now(queue, spans)
        queue.publish()
        queue.waiters.wake()
        error = await called_back(partial(queues.write, queue_id.group), context.wheel)
        if error:
            raise KafkaError(error)
        return result


def position_answer(context: ShareContext, partition: Partition, group: str) -> JobAnswer:
    """Return the committed position of a group, or of a dead-letter index."""
    progress = partition.shares.groups.get(group)
    position = b"" if progress is None else msgspec.msgpack.encode(progress.pack())
    takes_position = is_finalized(context.image(), RELEASE_0_7)
    return JobAnswer(partition.topic_id, context.wall_time_ms(), False, position=position, takes_position=takes_position)


def _run_now(queue: Queue, spans: Spans) -> ActionResult:
    wall_ms = queue.context.wall_time_ms()
    return ActionResult(sum(queue.ledger.run_now(first, stop, wall_ms) for first, stop in spans))


def _cancel(queue: Queue, spans: Spans) -> ActionResult:
    results = [queue.ledger.cancel(first, stop) for first, stop in spans]
    queue.scheduler.notice_cancellation(spans)
    held = [offset for _, offsets in results for offset in offsets]
    if held:
        queue.cancelled_locks.add(held, queue.context.clock.now_ms() + queue.settings().lock_ms)
    return ActionResult(sum(count for count, _ in results), len(held))


def checked_partition(image: MetadataImage, topic: TopicImage, index: int, feature: str) -> GroupId:
    """Return the id of a partition that a request names. Raises KafkaError, also until the upgrade to 0.6.0 is finalized."""
    check_finalized(image, RELEASE_0_6, feature)
    if not 0 <= index < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return topic.partitions[index].group_id


def check_query(query: JobQuery) -> None:
    if not 0 <= query.first < query.stop or query.spans_max < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The offsets of a query for jobs must ascend, and no number may be negative.")
    if query.soonest is not None and not 0 < query.soonest.count <= SPANS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A query must ask for 1 to {SPANS_MAX} of the jobs that are due first.")


def check_spans(spans: Spans) -> None:
    are_valid = spans and all(0 <= first < stop for first, stop in spans)
    if not are_valid or sum(stop - first for first, stop in spans) > ACTION_RECORDS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"An action must name from 1 to {ACTION_RECORDS_MAX} offsets.")


async def read_below(clock: Clock, queue: Queue | None, stop: int, until_full: bool = False) -> Queue:
    """Wait until the ledger knows the records below `stop`, because only those can change. After a timeout, the client's next attempt goes on."""
    until_ms = clock.now_ms() + TIMEOUT_MS // 2
    while queue is not None and queue.open and clock.now_ms() < until_ms:
        if queue.admit_below(stop, until_full):
            return queue
        await sleep(clock, READING_PAUSE_MS)
    raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "The leader is still reading the jobs before these; try again.")
