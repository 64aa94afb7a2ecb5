"""Keeps the order of keys while a restore replaces a topic. It runs on the event loop.

The replaced topic keeps its id and its locks, and its members go on renewing them. For a group with a rule for keys, that topic delivers no more
jobs, and the restored one delivers none until those locks have ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.metadata.operations.controller import sleep
from broker.metadata.peers import PeerCall
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.delivery.queue import Queue
from broker.shares.delivery.table import QueueTable
from chronik._kafka.errors import KafkaError
from wal.entry import GroupId

POLL_MS = 200
CLOSED_MS = 60_000
"""A replaced topic delivers nothing for so long. By then its members read the restored one, and others have asked for it by its new name."""


class Replacements:
    """Decides whether a queue must wait because of a replacement."""

    def __init__(self, context: ShareContext, cluster: Cluster, table: QueueTable) -> None:
        self._context = context
        self._peers = cluster.peers
        self._table = table
        self._waiting = OneAtATime(cluster.tasks.spawn)
        self._has_locks = PeerCall(cluster.peers, "share.has_locks", tuple[str, bytes], bool, self._serve_has_locks)
        self._replaced: dict[str, list[GroupId]] = {}
        """It has the partitions of the replaced topics by their former names, as of `_indexed`."""
        self._indexed: MetadataImage | None = None

    def holds_back(self, queue: Queue) -> bool:
        """Return whether the queue must not deliver now. Its fetches are woken when the locks of the replaced topic have ended."""
        if queue.partition.config.replaced:
            return self._is_closed(queue)
        partitions = self._replaced_partitions(queue.partition.topic) if self._has_key_rule(queue.group, queue.partition.topic) else ()
        if not partitions:
            queue.may_overtake = False
            return False
        self._waiting.maybe_start(partial(self._wait_for_locks, queue, partitions), key=queue.identity)
        return True

    def _has_key_rule(self, group: str, topic: str) -> bool:
        return self._context.settings(group).limits.of(topic).keys is not None

    def _is_closed(self, queue: Queue) -> bool:
        topic = self._context.image().topics_by_id.get(queue.partition.topic_id)
        since_ms = self._context.wall_time_ms() - CLOSED_MS
        names = [] if topic is None else [name for name, until_ms in topic.former_names.items() if until_ms > since_ms]
        return any(self._has_key_rule(queue.group, name) for name in names)

    def _replaced_partitions(self, name: str) -> Sequence[GroupId]:
        """Older nodes cannot be asked for their locks."""
        image = self._context.image()
        if image is not self._indexed:
            self._replaced = {}
            self._indexed = image
            for topic in image.topics.values():
                if topic.replaced:
                    first_name = next(iter(topic.former_names))
                    self._replaced.setdefault(first_name, []).extend(one.group_id for one in topic.partitions)
        return self._replaced.get(name, ()) if is_finalized(image, RELEASE_0_7) else ()

    async def _wait_for_locks(self, queue: Queue, partitions: Sequence[GroupId]) -> None:
        """A partition whose leader does not answer has no locks once their duration has passed."""
        clock = self._context.clock
        answered_ms = clock.now_ms()
        left = list(partitions)
        while left and queue.open:
            try:
                is_busy = await self._has_locks.ask(self._peers.leader_of(left[-1]), (queue.group, left[-1]))
                answered_ms = clock.now_ms()
            except KafkaError:
                exists = left[-1] in self._replaced_partitions(queue.partition.topic)
                is_busy = exists and clock.now_ms() - answered_ms < self._context.settings(queue.group).lock_ms
            queue.awaits_replaced = is_busy
            if is_busy:
                await sleep(clock, POLL_MS)
            else:
                left.pop()
        queue.may_overtake = bool(left)
        queue.waiters.wake()

    async def _serve_has_locks(self, question: tuple[str, bytes]) -> bool:
        """Answer on the leader of a replaced partition. Until that knows of the replacement, it may lock further jobs."""
        group, partition_id = question
        queues = self._table.get(GroupId(partition_id))
        if not queues.partition.config.replaced:
            return True
        queue = queues.queues.get(group)
        return queue is not None and (queue.ledger.locked_records > 0 or queue.awaits_reclaims())
