"""Lists, counts and closes open letters, on the leaders of their dead-letter topic. A partition gets its book when that is first needed."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import msgspec

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.runtime.coordinators import Coordinators
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_6, check_finalized, is_finalized
from broker.metadata.operations.controller import sleep
from broker.partition.partition import Partition
from broker.partition.shares import Memo, MemoKind
from broker.shares.calls import Call, Peers, called_back, coordinator_of
from broker.shares.context import ShareContext
from broker.shares.job_requests import Spans, check_query, check_spans, read_below
from broker.shares.ledger import Ledger
from broker.shares.letter_book import book_of, holds_letters, label_of, takes_letters
from broker.shares.queues import PartitionQueues
from broker.shares.survey import Survey
from broker.shares.table import QueueTable
from chronik._jobs.dead_letters import PROGRESS_SUFFIX
from chronik._jobs.queries import END, ActionResult, JobAnswer, JobQuery, LetterAction, LetterState
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

_FEATURE = "The list of open dead letters"
_NO_ROOM = "their leader has room only for the oldest; resend or discard these, and the next ones follow"
_STATES = {MemoKind.RESENT: LetterState.RESENT, MemoKind.DISCARDED: LetterState.DISCARDED, None: LetterState.CLOSED}


class LetterRequests:
    """Serves both ends. All methods but `awaits_book` raise KafkaError."""

    def __init__(self, context: ShareContext, table: QueueTable, coordinators: Coordinators[GroupsMachine], peers: Peers) -> None:
        self._context = context
        self._table = table
        self._coordinators = coordinators
        self._peers = peers
        self._queries = Call(peers, "share.letters.list", tuple[str, bytes, JobQuery], JobAnswer, self._serve_query)
        self._actions = Call(peers, "share.letters.close", tuple[str, bytes, LetterAction, Spans], int, self._serve_action)
        self._progress = Call(peers, "share.letters.progress", tuple[str, bytes, int], int, self._serve_progress)

    # On any node

    def find_topic(self, group: str, named: str) -> JobAnswer:
        """See `JobAnswer.letter_topic`."""
        context = self._context
        check_finalized(context.image(), RELEASE_0_6, _FEATURE)
        name = named if takes_letters(context.image().topics.get(named)) else context.settings(group).dead_letter_topic
        return JobAnswer(b"", context.wall_time_ms(), False, letter_topic=name)

    async def query(self, group: str, topic: TopicImage, query: JobQuery) -> JobAnswer:
        check_query(query)
        partition_id = self._partition_id(topic, query.partition)
        return await self._queries.ask(self._peers.leader_of(partition_id), (group, partition_id, query))

    async def close(self, group: str, topic: TopicImage, index: int, action: LetterAction, spans: Spans) -> ActionResult:
        """Returns when the change is committed. It can be repeated. Without spans, it shows whether the action is possible."""
        if spans:
            check_spans(spans)
        partition_id = self._partition_id(topic, index)
        return ActionResult(await self._actions.ask(self._peers.leader_of(partition_id), (group, partition_id, action, spans)))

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

    def _partition_id(self, topic: TopicImage, index: int) -> GroupId:
        check_finalized(self._context.image(), RELEASE_0_6, _FEATURE)
        if not 0 <= index < len(topic.partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return topic.partitions[index].group_id

    # On the leader

    def awaits_book(self, partition: Partition) -> bool:
        """Whether retention must wait, because all letters of the partition are open until it has a book. It begins one."""
        image = self._context.image()
        topic = image.topics_by_id.get(partition.topic_id)
        if topic is None or not takes_letters(topic) or book_of(topic.topic_id) in partition.shares.groups:
            return False
        if not holds_letters(topic) or not is_finalized(image, RELEASE_0_6):
            return False
        with suppress(KafkaError):  # the next check of the retention tries again
            self._maybe_begin(self._table.led(partition))
        return True

    def _maybe_begin(self, queues: PartitionQueues) -> None:
        """The letters of a mirror's copy are handled in its source."""
        partition = queues.partition
        book = book_of(partition.topic_id)
        has_own_records = partition.log_start_offset < partition.high_watermark and not partition.config.is_copy
        if book not in queues.queues and has_own_records and takes_letters(self._context.image().topics_by_id.get(partition.topic_id)):
            queues.reset(book, partition.log_start_offset, lambda _: None)

    async def _ledger(self, queues: PartitionQueues, group: str) -> Ledger | None:
        """Return the book, which has all letters up to now in `waiting`, as far as it has room. None if there is no need for one."""
        partition = queues.partition
        self._maybe_begin(queues)
        queue = queues.queues.get(book_of(partition.topic_id))
        if queue is None:
            return None
        if not queue.open:
            await self._commit(queues)
        queue.trim()
        await read_below(self._context.clock, queue, partition.high_watermark)
        if queue.ledger.waiting or queue.ledger.runs:
            await self._close_sent(queues, queue.ledger, group)
        if not queue.open:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        queue.ledger.park_ready()
        return queue.ledger

    async def _close_sent(self, queues: PartitionQueues, ledger: Ledger, group: str) -> None:
        """Close the letters that were resent before there was a book, or by the command of an earlier release."""
        partition = queues.partition
        name = group + PROGRESS_SUFFIX
        node = coordinator_of(name, self._coordinators, self._context.image(), self._peers)
        stop = await self._progress.ask(node, (name, partition.topic_id, partition.index))
        first = 0
        while first < stop:
            ledger.park_ready()
            survey = self._survey(ledger, group, JobQuery(partition.topic, partition.index, first, stop))
            spans = [(span.first, span.stop) for span in survey.spans()]
            first = survey.next_offset
            if spans:
                _close(ledger, group, LetterAction.RESEND, spans)
                await self._commit(queues)

    def _survey(self, ledger: Ledger, group: str, query: JobQuery) -> Survey:
        return Survey(ledger, query, 0, self._context.clock.now_ms(), self._context.wall_time_ms(), label_of(group))

    async def _commit(self, queues: PartitionQueues) -> None:
        error = await called_back(partial(queues.write, book_of(queues.partition.topic_id)), self._context.wheel)
        if error or queues.partition.shares.writer is not queues:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    async def _serve_query(self, question: tuple[str, bytes, JobQuery]) -> JobAnswer:
        group, partition_id, query = question
        queues = self._table.get(GroupId(partition_id))
        end_offset = queues.partition.high_watermark
        ledger = await self._ledger(queues, group)
        answer = JobAnswer(queues.partition.topic_id, self._context.wall_time_ms(), False)
        if ledger is None:
            return answer
        answer = msgspec.structs.replace(answer, lacks_letters=ledger.end_offset < end_offset)
        label = label_of(group)
        survey = self._survey(ledger, group, query)
        if not query.spans_max:
            counts = [(state, exception.removeprefix(label), count) for state, exception, count in survey.counts()]
            return msgspec.structs.replace(answer, next_offset=survey.next_offset, counts=counts)
        spans = [msgspec.structs.replace(span, reason=span.reason.removeprefix(label)) for span in survey.spans()]
        state = _state_of(ledger, query.first) if query.stop == query.first + 1 else None
        return msgspec.structs.replace(answer, next_offset=survey.next_offset, spans=spans, letter_state=state)

    async def _serve_action(self, question: tuple[str, bytes, LetterAction, Spans]) -> int:
        group, partition_id, action, spans = question
        if action != LetterAction.DISCARD and self._context.node.journal_full():  # discarded letters no longer keep the disk full
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; no letter was closed.")
        queues = self._table.get(GroupId(partition_id))
        ledger = await self._ledger(queues, group)
        if ledger is None or not spans:
            return 0
        count = _close(ledger, group, action, spans)
        await self._commit(queues)
        return count

    # On the coordinator of GROUP.resent

    async def _serve_progress(self, question: tuple[str, bytes, int]) -> int:
        group, topic_id, index = question
        entry = self._coordinators.machine(group).state.entries.get(group)
        topic = self._context.image().topics_by_id.get(topic_id)
        if entry is None or topic is None:
            return 0
        stored = (value for name, number, value in entry.all_offsets() if (name, number) == (topic.name, index))
        return next((value.offset for value in stored if value.topic_id in (b"", topic_id)), 0)


def _state_of(ledger: Ledger, offset: int) -> LetterState:
    is_open = offset >= ledger.end_offset or ledger.waiting.find(offset) is not None
    return LetterState.OPEN if is_open else _STATES[ledger.memos.closing_of(offset)]


def _close(ledger: Ledger, group: str, action: LetterAction, spans: Spans) -> int:
    """Return how many of these were open letters of the group. One whose copy is written is resent, even if it was discarded meanwhile."""
    label = label_of(group)
    count = 0
    for first, stop in spans:
        for run in ledger.waiting.between(first, stop):
            if not run.failure.startswith(label):
                continue
            own = max(run.first, first), min(run.stop, stop)
            closed, _ = ledger.cancel(*own)
            count += closed
            if action == LetterAction.DISCARD:
                ledger.memos.add(Memo(MemoKind.DISCARDED, *own))
        if action == LetterAction.RESEND:
            ledger.memos.add(Memo(MemoKind.RESENT, first, stop))
    return count
