"""Lists, counts and closes open letters, on the leaders of their dead-letter topic. A partition gets its index when that is first needed."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import msgspec

from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_6, RELEASE_0_7, check_finalized, is_finalized
from broker.metadata.operations.controller import sleep
from broker.metadata.peers import PeerCall, called_back
from broker.partition.partition import Partition
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.base.topics import holds_letters, index_name, takes_letters
from broker.shares.dead_letters.index import DeadLetterIndex
from broker.shares.dead_letters.window import label_of
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.delivery.table import QueueTable
from broker.shares.operators.job_requests import Spans, check_query, check_spans, checked_partition, position_answer, read_below
from broker.shares.operators.positions import FindPartition
from broker.shares.reports.job_scan import JobScan
from chronik._jobs.dead_letters import PROGRESS_SUFFIX
from chronik._jobs.queries import ACTION_RECORDS_MAX, END, ActionResult, JobAnswer, JobQuery, LetterAction, portions
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

_FEATURE = "The list of open dead letters"
_NO_ROOM = "their leader has room only for the oldest; resend or discard these, and the next ones follow"


class LetterRequests:
    """Forwards these requests from any node, and answers them on the leader. All methods but `awaits_index` raise KafkaError."""

    def __init__(self, context: ShareContext, cluster: Cluster, table: QueueTable, find: FindPartition) -> None:
        self._cluster = cluster
        self._context = context
        self._table = table
        self._find = find
        self._queries = PeerCall(cluster.peers, "share.letters.list", tuple[str, bytes, JobQuery], JobAnswer, self._serve_query)
        self._actions = PeerCall(cluster.peers, "share.letters.close", tuple[str, bytes, LetterAction, Spans], int, self._serve_action)
        self._progress = PeerCall(cluster.peers, "share.letters.progress", tuple[str, bytes, int], int, self._serve_progress)

    # On any node

    def find_topic(self, group: str, named: str) -> JobAnswer:
        """Return the group's dead-letter topic in `JobAnswer.letter_topic`, or `named` if that is one."""
        context = self._context
        check_finalized(context.image(), RELEASE_0_6, _FEATURE)
        name = named if takes_letters(context.image().topics.get(named)) else context.settings(group).dead_letter_topic
        rule = context.settings(group).limits.of(named).keys if named in context.image().topics else None
        return JobAnswer(b"", context.wall_time_ms(), False, letter_topic=name, keeps_latest=rule is not None and rule.keeps_latest)

    async def query(self, group: str, topic: TopicImage, query: JobQuery) -> JobAnswer:
        check_query(query)
        partition_id = checked_partition(self._context.image(), topic, query.partition, _FEATURE)
        return await self._queries.ask(self._cluster.peers.leader_of(partition_id), (group, partition_id, query))

    async def close(self, group: str, topic: TopicImage, index: int, action: LetterAction, spans: Spans) -> ActionResult:
        """Close letters, and return when that is committed. It can be repeated. Without spans, it shows whether the action is possible."""
        if spans:
            check_spans(spans)
        partition_id = checked_partition(self._context.image(), topic, index, _FEATURE)
        return ActionResult(await self._actions.ask(self._cluster.peers.leader_of(partition_id), (group, partition_id, action, spans)))

    async def count(self, group: str) -> int:
        """Return the open letters in the group's dead-letter topic, or 0 until the upgrade is finalized."""
        image = self._context.image()
        topic = image.topics.get(self._context.settings(group).dead_letter_topic)
        if topic is None or not is_finalized(image, RELEASE_0_6):
            return 0
        total = 0
        for index in range(len(topic.partitions)):
            first = 0
            while first < END:
                answer = await self.query(group, topic, JobQuery(topic.name, index, first, spans_max=0))
                if answer.lacks_letters:
                    raise KafkaError(ErrorCode.POLICY_VIOLATION, _NO_ROOM)
                total += sum(count for _, _, count in answer.counts)
                first = answer.next_offset
                await sleep(self._context.clock, 0)
        return total

    async def discard_all(self, group: str) -> None:
        """Close the open letters of a group that is deleted, also in the deleted topics that can come back as its dead-letter topic."""
        image = self._context.image()
        name = self._context.settings(group).dead_letter_topic
        topics = [image.topics[name]] if name in image.topics and is_finalized(image, RELEASE_0_6) else []
        if is_finalized(image, RELEASE_0_7):  # older leaders do not answer for a deleted topic
            topics += [one.topic for one in image.trash.values() if one.topic.name == name]
        for topic in topics:
            for partition in topic.partitions:
                if partition.group_id not in image.lost:
                    await self._discard_partition(group, topic, partition.partition)

    async def _discard_partition(self, group: str, topic: TopicImage, index: int) -> None:
        """An index without room learns of newer letters when older ones are closed, so an answer with letters is never the last."""
        first = 0
        while first < END:
            answer = await self.query(group, topic, JobQuery(topic.name, index, first))
            for part in portions((range(span.first, span.stop) for span in answer.spans), ACTION_RECORDS_MAX):
                await self.close(group, topic, index, LetterAction.DISCARD, [(one.start, one.stop) for one in part])
            first = answer.spans[-1].stop if answer.spans else answer.next_offset

    # On the leader

    def awaits_index(self, partition: Partition) -> bool:
        """Return whether retention must wait, because all letters of the partition are open until it has an index. If so, begin one."""
        image = self._context.image()
        topic = image.topics_by_id.get(partition.topic_id)
        if topic is None or not takes_letters(topic) or index_name(topic.topic_id) in partition.shares.groups:
            return False
        if not holds_letters(topic) or not is_finalized(image, RELEASE_0_6):
            return False
        with suppress(KafkaError):  # the next check of the retention tries again
            self._maybe_begin(self._table.led(partition))
        return True

    def _maybe_begin(self, queues: PartitionQueues) -> None:
        """Begin an index if the partition needs one. A mirror's copy gets that of its source."""
        partition = queues.partition
        name = index_name(partition.topic_id)
        has_own_records = partition.log_start_offset < partition.high_watermark and not partition.config.is_copy
        if name not in queues.queues and has_own_records and takes_letters(self._context.image().kept_topic(partition.topic_id)):
            queues.reset(name, partition.log_start_offset, lambda _: None)

    async def _index(self, queues: PartitionQueues, group: str) -> DeadLetterIndex | None:
        """Return the index, with all letters up to now in `ledger.waiting`, as far as it has room. Return None if the partition needs none."""
        partition = queues.partition
        self._maybe_begin(queues)
        index = queues.queues.get(index_name(partition.topic_id))
        if not isinstance(index, DeadLetterIndex) or partition.config.is_copy:  # the letters of a copy are handled in its source
            return None
        if not index.open:
            await self._commit(queues)
        index.trim()
        await read_below(self._context.clock, index, partition.high_watermark, until_full=True)
        if index.ledger.waiting or index.ledger.runs:
            await self._close_sent(queues, index, group)
        if not index.open:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        index.ledger.park_ready()
        return index

    async def _close_sent(self, queues: PartitionQueues, index: DeadLetterIndex, group: str) -> None:
        """Close the letters that were resent before there was an index, or by the command of an earlier release."""
        partition = queues.partition
        name = group + PROGRESS_SUFFIX
        node = self._cluster.coordinator_of(name, self._context.image())
        stop = await self._progress.ask(node, (name, partition.topic_id, partition.index))
        first = 0
        while first < stop:
            index.ledger.park_ready()
            scan = self._scan(index, group, JobQuery(partition.topic, partition.index, first, stop))
            spans = [(span.first, span.stop) for span in scan.spans()]
            first = scan.next_offset
            if spans:
                index.close_letters(group, LetterAction.RESEND, spans)
                await self._commit(queues)

    def _scan(self, index: DeadLetterIndex, group: str, query: JobQuery) -> JobScan:
        return JobScan(index.ledger, query, 0, self._context.clock.now_ms(), self._context.wall_time_ms(), label_of(group))

    async def _commit(self, queues: PartitionQueues) -> None:
        error = await called_back(partial(queues.write, index_name(queues.partition.topic_id)), self._context.wheel)
        if error or queues.partition.shares.writer is not queues:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    async def _serve_query(self, question: tuple[str, bytes, JobQuery]) -> JobAnswer:
        group, partition_id, query = question
        queues = self._table.led(self._find(GroupId(partition_id)))
        if query.position:
            return position_answer(self._context, queues.partition, index_name(queues.partition.topic_id))
        end_offset = queues.partition.high_watermark
        index = await self._index(queues, group)
        answer = JobAnswer(queues.partition.topic_id, self._context.wall_time_ms(), False)
        if index is None:
            return answer
        answer = msgspec.structs.replace(answer, lacks_letters=index.ledger.end_offset < end_offset)
        label = label_of(group)
        scan = self._scan(index, group, query)
        if not query.spans_max:
            counts = [(state, exception.removeprefix(label), count) for state, exception, count in scan.counts()]
            return msgspec.structs.replace(answer, next_offset=scan.next_offset, counts=counts)
        spans = [msgspec.structs.replace(span, reason=span.reason.removeprefix(label)) for span in scan.spans()]
        state = index.state_of(query.first) if query.stop == query.first + 1 else None
        return msgspec.structs.replace(answer, next_offset=scan.next_offset, spans=spans, letter_state=state)

    async def _serve_action(self, question: tuple[str, bytes, LetterAction, Spans]) -> int:
        group, partition_id, action, spans = question
        if action != LetterAction.DISCARD and self._context.node.journal_full():  # discarded letters no longer keep the disk full
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; no letter was closed.")
        queues = self._table.led(self._find(GroupId(partition_id)))
        index = await self._index(queues, group)
        if index is None or not spans:
            return 0
        count = index.close_letters(group, action, spans)
        await self._commit(queues)
        return count

    # On the coordinator of GROUP.resent

    async def _serve_progress(self, question: tuple[str, bytes, int]) -> int:
        group, topic_id, index = question
        entry = self._cluster.coordinators.machine(group).state.entries.get(group)
        topic = self._context.image().topics_by_id.get(topic_id)
        if entry is None or topic is None:
            return 0
        stored = (value for name, number, value in entry.all_offsets() if (name, number) == (topic.name, index))
        return next((value.offset for value in stored if value.topic_id in (b"", topic_id)), 0)
