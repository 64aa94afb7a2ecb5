"""The deliveries that wait for one topic: it gives their records to the partitions, and follows the topic's metadata. No I/O.

The sender's lock protects it.
"""

from __future__ import annotations

import random
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from math import inf

from chronik._kafka.client.connection.metadata import TopicMetadata, check_topic
from chronik._kafka.client.errors import NetworkError, NoBrokerError, RefusedError, TopicReplacedError, UnreachableError
from chronik._kafka.client.producing.delivery import GRACE_S, Delivery
from chronik._kafka.client.producing.partition_queue import Chunk, PartitionQueue
from chronik._kafka.client.producing.partitioner import choose_partitions
from chronik._kafka.client.retries import QUICK_PAUSE_S, Backoff, is_retriable
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from chronik._kafka.security.rights import Needs

DOUBT_S = 1.0
"""Without a response for so long, the producer asks whether the partition has a new leader."""


class TopicQueue:
    """Routes the deliveries of one topic to the queues of its partitions.

    `refresh_at_s`: when it wants newer metadata. `_unrouted`: deliveries that wait for that. `_busy`: the partitions that may have records.
    """

    def __init__(self, name: str, needs: Needs | None = None) -> None:
        self.name = name
        self._needs = needs
        self.used_s = 0.0
        self.refresh_at_s = inf
        self._metadata: TopicMetadata | None = None
        self._unrouted: deque[Delivery] = deque()
        self._partitions: dict[int, PartitionQueue] = {}
        self._busy: dict[int, PartitionQueue] = {}
        self._turn = random.randrange(1 << 16)
        self._refreshed_s = 0.0
        self._backoff: Backoff | None = None
        """Paces the requests for metadata. None until the first since the last acknowledgement."""
        self._failure: Exception | None = None
        """Of the last request for metadata."""

    @property
    def is_idle(self) -> bool:
        return not self._unrouted and not any(queue.chunks for queue in self._busy.values())

    def add(self, delivery: Delivery, cached: TopicMetadata | None, now_s: float) -> None:
        """`cached`: metadata that is recent enough, if there is any."""
        if self.is_idle:
            self.refresh_at_s = inf
            self._backoff = None
            self._failure = None
        self.used_s = now_s
        if cached is not None and not self.is_replaced_by(cached) and not self._unrouted and _has_partitions(cached, delivery):
            self._metadata = cached
            self._route(delivery, cached)
        else:
            self._unrouted.append(delivery)

    def due(self) -> Iterator[tuple[int, PartitionQueue]]:
        """Yield the partitions that have a batch to send, each with its leader."""
        leaders = {} if self._metadata is None else self._metadata.leaders
        for number, queue in list(self._busy.items()):
            if not queue.chunks:
                del self._busy[number]
            elif queue.is_due(leaders.get(number)):
                yield leaders[number], queue

    def note_progress(self) -> None:
        if not any(map(self._is_stalled, self._busy.values())):
            self._backoff = None

    # Metadata

    def plan_refresh(self, now_s: float) -> bool:
        """Set `refresh_at_s` if anything waits for metadata. Returns whether that is news."""
        planned_s = self.refresh_at_s
        if planned_s == inf and (self._unrouted or any(map(self._is_stalled, self._busy.values()))):
            pause_s = 0.0 if self._backoff is None else self._backoff.fail(self._failure, now_s)
            self.refresh_at_s = now_s + pause_s
        if self._unrouted and self._failure is None:  # a partition without a leader must not delay the records of the others
            self.refresh_at_s = min(self.refresh_at_s, now_s + QUICK_PAUSE_S)
        return self.refresh_at_s < planned_s

    def doubt_leaders(self, late: Collection[int]) -> None:
        """Ask for metadata again and again while records wait for one of the `late` brokers, sent or not."""
        leaders = {} if self._metadata is None else self._metadata.leaders
        waiting = [(number, queue.batch) for number, queue in self._busy.items() if queue.chunks]
        if any(leaders.get(number) in late or (batch is not None and batch.node in late) for number, batch in waiting):
            self.refresh_at_s = min(self.refresh_at_s, self._refreshed_s + DOUBT_S / 2)

    def is_replaced_by(self, found: TopicMetadata | Exception) -> bool:
        if self._metadata is None or isinstance(found, Exception) or found.error_code:
            return False
        return found.topic_id != self._metadata.topic_id

    def doubtful_topic_id(self) -> bytes | None:
        """The id of the topic that may have stored a batch without acknowledging it, if there is such a batch."""
        return next((queue.topic_id for queue in self._busy.values() if queue.batch is not None), None)

    def refresh(self, found: TopicMetadata | Exception, asked_s: float, outlasts_outage: bool = False, is_restored: bool = False) -> None:
        """Take the result of a request that began at `asked_s`. Its errors do not fail later deliveries: their topic may be newer.

        `is_restored`: a restore has replaced the topic, and may have kept its producers and their batches.
        """
        self.refresh_at_s = inf
        self._refreshed_s = asked_s
        self._backoff = self._backoff or Backoff()
        try:
            if isinstance(found, Exception):
                raise found
            check_topic(self.name, found.error_code, self._needs)
        except Exception as error:  # noqa: BLE001 - the deliveries get it
            self._fail_refresh(error, asked_s, outlasts_outage)
            return
        self._failure = None
        if self.is_replaced_by(found):
            if any(queue.batch is not None and queue.batch.node is not None for queue in self._busy.values()):
                return  # the former topic may still acknowledge that batch, and a restore may keep its records
            if is_restored and max(self._partitions, default=0) < len(found.partitions):
                self._move_to(found.topic_id)
            else:
                self._start_again()
        self._metadata = found
        for queue in self._busy.values():
            queue.is_resting = False
        while self._unrouted and (self._unrouted[0].sent_s <= asked_s or _has_partitions(found, self._unrouted[0])):
            self._route(self._unrouted.popleft(), found)

    def _fail_refresh(self, error: Exception, asked_s: float, outlasts_outage: bool) -> None:
        self._failure = error
        if is_retriable(error) and (outlasts_outage or not isinstance(error, NoBrokerError)):
            return
        self.give_up(lambda delivery: delivery.sent_s <= asked_s, error, only_stalled=True)

    def _is_stalled(self, queue: PartitionQueue) -> bool:
        has_leader = self._metadata is not None and queue.tp[1] in self._metadata.leaders
        return bool(queue.chunks) and (queue.is_resting or not has_leader)

    def _fail_partly_written(self) -> None:
        replaced = TopicReplacedError(f"topic {self.name}", ErrorCode.UNKNOWN_TOPIC_ID, "it was deleted and created again while it was written")
        self.give_up(lambda delivery: not delivery.is_untouched, replaced)

    def _move_to(self, topic_id: bytes) -> None:
        """Send the same batches to the restored topic, which drops those that it has already."""
        self._fail_partly_written()
        for queue in self._partitions.values():
            queue.topic_id = topic_id

    def _start_again(self) -> None:
        """The topic was deleted and created again. Deliveries without any result go to the new one."""
        self._fail_partly_written()
        again = {chunk.delivery for queue in self._busy.values() for chunk in queue.chunks}
        for queue in self._busy.values():
            queue.clear()
        self._unrouted.extendleft(sorted(again, key=lambda delivery: delivery.number, reverse=True))
        self._partitions = {}
        self._busy = {}

    def _route(self, delivery: Delivery, topic: TopicMetadata) -> None:
        self._turn += 1
        by_partition: dict[int, list[Record]] = defaultdict(list)
        try:
            chosen = choose_partitions(topic, delivery.records, delivery.given, self._turn)
            for number, record in zip(chosen, delivery.records, strict=True):
                by_partition[number].append(record)
            for number in by_partition:
                topic.check_partition(number)
        except (RefusedError, TypeError) as error:
            delivery.fail(None, len(delivery.records), error)
            return
        delivery.partitions = chosen
        for number, records in by_partition.items():
            if number not in self._partitions:
                self._partitions[number] = PartitionQueue((self.name, number), topic.topic_id)
            self._busy[number] = self._partitions[number]
            self._busy[number].chunks.append(Chunk(delivery, records))

    # Failures

    def give_up(self, is_chosen: Callable[[Delivery], bool], error: Exception | None = None, only_stalled: bool = False) -> None:
        """Fail the records of the chosen deliveries. Without `error`, each fails with the reason why it waits."""
        for delivery in list(filter(is_chosen, self._unrouted)):
            self._unrouted.remove(delivery)
            delivery.fail(None, len(delivery.records), error or self._reason(delivery, None))
        for queue in self._busy.values():
            if only_stalled and not self._is_stalled(queue):
                continue
            for chunk in [one for one in queue.chunks if is_chosen(one.delivery)]:
                queue.give_up(chunk, error or self._reason(chunk.delivery, queue))

    def give_up_overdue(self, now_s: float) -> None:
        """A request that is on its way gets a moment more, so that its records have a definite result."""
        self.give_up(lambda delivery: now_s >= delivery.deadline_s, only_stalled=True)
        self.give_up(lambda delivery: now_s >= delivery.deadline_s + GRACE_S)

    def _reason(self, delivery: Delivery, queue: PartitionQueue | None) -> Exception:
        failure = self._failure
        if failure is None and queue is not None and self._metadata is not None:
            has_leader = queue.tp[1] in self._metadata.leaders
            failure = queue.failure if has_leader else RefusedError(f"partition {self.name}-{queue.tp[1]}", ErrorCode.LEADER_NOT_AVAILABLE)
        if isinstance(failure, NetworkError):
            return UnreachableError(str(failure), failure.cause)
        return failure or UnreachableError(f"write records to {self.name}: no broker has responded in {delivery.timeout_s:g} s")


def _has_partitions(topic: TopicMetadata, delivery: Delivery) -> bool:
    return delivery.highest_given < len(topic.partitions)
