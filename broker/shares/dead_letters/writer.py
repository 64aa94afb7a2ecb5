"""Writes the jobs that share groups have given up to their dead-letter topics, one batch at a time for the node.

A job is finished only when its letter is committed, so a failure can repeat a letter but not lose it. While the topic cannot be used, the jobs wait.
A job whose record is deleted meanwhile gets no letter.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import islice

from broker.io.tasks import OneAtATime
from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import sleep
from broker.metadata.operations.operations import NewTopic
from broker.metadata.peers import TIMEOUT_MS, PeerCall, called_back
from broker.partition.api import AppendResult, ReadResult
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import BLOCKED, EMPTIED, ShareContext
from broker.shares.base.topics import takes_letters
from broker.shares.dead_letters.batch import LETTERS_MAX, LetterBatch, Origin
from broker.shares.delivery.queue import Queue
from broker.shares.reading.window import Window
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

PREFIX = "errors.deadletterqueue.topic.name.prefix"
AUTO_CREATE = "errors.deadletterqueue.auto.create.topics.enable"
RETRY_MS = 1_000
READ_BYTES = 512 << 10


class DeadLetterWriter:
    """Writes the letters of the queues on this node, and appends those that other nodes send for its partitions."""

    def __init__(self, context: ShareContext, cluster: Cluster, partitions: Mapping[GroupId, Partition]) -> None:
        self._cluster = cluster
        self._context = context
        self._partitions = partitions
        self._due: dict[Queue, None] = {}
        """These queues have dying jobs, in the order of their turns."""
        self._resting: set[Queue] = set()
        """The last attempt for these queues has just failed."""
        self._writing = OneAtATime(cluster.tasks.spawn)
        self._append = PeerCall(cluster.peers, "share.letters", tuple[bytes, bytes], int, self._serve_append)

    def add(self, queue: Queue) -> None:
        if queue not in self._resting:
            self._due[queue] = None
            self._writing.maybe_start(self._run)

    async def _run(self) -> None:
        while self._due:
            queue = next(iter(self._due))
            del self._due[queue]
            if queue.open and queue.ledger.waiting.dead:
                await self._attempt(queue)
            await sleep(self._context.clock, 0)

    async def _attempt(self, queue: Queue) -> None:
        if queue.partition.group_id not in self._partitions:
            self._rest(queue)  # its topic is deleted, and may be restored
            return
        try:
            await self._write(queue)
            queue.letters_fail = False
        except KafkaError as error:
            queue.letters_fail = True
            self._context.report(BLOCKED, "share group %r cannot write dead letters; the records wait: %s", queue.group, error)
            self._rest(queue)

    def _rest(self, queue: Queue) -> None:
        self._resting.add(queue)
        self._due.pop(queue, None)
        self._context.clock.call_later(RETRY_MS, partial(self._retry, queue))

    def _retry(self, queue: Queue) -> None:
        self._resting.remove(queue)
        self.add(queue)

    async def _write(self, queue: Queue) -> None:
        context, source = self._context, queue.partition
        runs = list(islice(queue.ledger.waiting.dead_runs(), LETTERS_MAX))
        await self._cluster.sync_metadata()  # the group may just have got a dead-letter topic
        settings, stop = context.settings(queue.group), runs[-1].stop
        if settings.dead_letter_topic:
            if runs[0].first < source.log_start_offset:
                if queue.open:
                    queue.trim()
                return
            topic = await self._topic(settings.dead_letter_topic)
            result: ReadResult = await called_back(partial(source.read, runs[0].first, READ_BYTES, -1, False, True), context.wheel)
            if result.error:
                raise KafkaError(result.error)
            config = TopicConfig.parse(topic.configs, context.broker_settings)
            origin = Origin(source.topic, source.index, queue.group)
            window = Window(runs[0].first, result)
            reasons = context.reasons.find(queue.identity, (run for run in runs if run.first < window.stop))
            letters = LetterBatch(origin, runs, reasons, window, settings.copies_records, config, context.wall_time_ms())
            if failure := await called_back(partial(context.node.run_on_thread, letters)):
                raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, repr(failure))
            if letters.count:
                target = topic.partitions[source.index % len(topic.partitions)].group_id
                await self._append.ask(self._cluster.peers.leader_of(target), (target, letters.batch))
                context.counts["dead_lettered"] += letters.count
            if letters.emptied:
                text = "share group %r has written a dead letter without its value: it is too large for %s"
                context.report(EMPTIED, text, queue.group, topic.name, topic_id=topic.topic_id)
            stop = letters.stop
        if queue.open:
            _finish(queue, [range(run.first, min(run.stop, stop)) for run in runs if run.first < stop])

    async def _topic(self, name: str) -> TopicImage:
        """Return the dead-letter topic. No ACL applies to letters, so the prefix and the topic's consent keep a group from writing elsewhere."""
        context = self._context
        prefix = str(context.broker_settings.get(PREFIX) or "")
        if not name.startswith(prefix):
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"the name of topic {name} does not begin with {prefix!r} ({PREFIX})")
        if name not in context.image().topics and context.broker_settings.get(AUTO_CREATE) is True:
            configs: dict[str, str | None] = {TAKES_LETTERS: "true", "cleanup.policy": "delete"}  # letters may have no key
            (created,) = await self._cluster.controller.create_topics([NewTopic(name, configs=configs)], TIMEOUT_MS, False)
            if created.error not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
                raise KafkaError(created.error, f"topic {name} cannot be created: {created.message}")
        topic = context.image().topics.get(name)
        if topic is None or not takes_letters(topic):
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"topic {name} must exist and have the setting {TAKES_LETTERS}=true")
        return topic

    async def _serve_append(self, question: tuple[bytes, bytes]) -> int:
        partition = self._partitions.get(GroupId(question[0]))
        if partition is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        append = partial(partition.append, memoryview(bytearray(question[1])), -1)
        result: AppendResult = await called_back(append, self._context.wheel)
        if result.error:
            raise KafkaError(result.error, f"topic {partition.topic}: {result.message}")
        return result.base_offset


def _finish(queue: Queue, spans: list[range]) -> None:
    """Finish dying jobs, because their letters are committed or their group has no dead-letter topic."""
    for offsets in spans:
        queue.context.reasons.remove(queue.identity, offsets)
        queue.ledger.finish_dead(offsets.start, offsets.stop)
    queue.publish()
