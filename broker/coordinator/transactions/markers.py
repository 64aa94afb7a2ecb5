"""Sends transaction markers to the partitions of a transaction, and receives them on the partitions' leaders.

The sender retries until every partition has its marker: a partition without one would block its read_committed consumers forever. One request per
node is in flight. The receiver appends the markers and responds when they are committed. Loop thread only; no asyncio.

A transaction names its partitions by topic name. Deleted topics that can be restored may share that name, so each of them gets the marker too: a
transaction that stayed open there would be ended by the producer's next marker. A marker without a transaction has no effect.
Such a topic must get the marker if its leader has had a write verified, however late that leader heard of the deletion (`Written`).

A replaced partition refuses the marker of a sender that has not heard of the restore. The restored topic may have a copy of the transaction, and
that sender would leave it open there.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from broker.coordinator.transactions.state import TopicPartition, Transaction, TransactionState
from broker.coordinator.transactions.wire import (
    METHOD_MARKERS,
    MarkerItem,
    MarkerRequest,
    Send,
    decode_errors,
    decode_markers,
    encode_errors,
    encode_markers,
)
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.restores import running_restores
from broker.partition.api import AppendResult
from broker.partition.config import TopicConfig
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.control import Marker
from raft.api import Clock
from wal.entry import GroupId, group_id
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

MARKERS_PER_REQUEST = 1_000
BACKOFF_MS_MIN, BACKOFF_MS_MAX = 20, 1_000
ANSWER_MS_MAX = 500
"""Time limit of a response. Markers that are not committed by then are requested again, so that a slow partition does not delay the others."""
CLOCK_SKEW_MS = 5_000
"""For writes that were verified without a topic id, or not at all: a transaction that began later than this after a deletion has none there."""
STUCK = Trouble("transaction_stuck", "start the nodes of that partition, or free their disks", after_ms=30_000, expires_ms=10_000)


class SenderParts(NamedTuple):
    """Services that the sender uses. `topic_exists(name, done)` asks the controller: True, False, or None if it did not respond. After a response,
    `image` is as new as the controller's."""

    clock: Clock
    leaders: LeaderTable
    image: Callable[[], MetadataImage]
    send: Send
    topic_exists: Callable[[str, Callable[[bool | None], None]], None]
    troubles: Troubles | None = None


class Written:
    """The topics in which a transaction may have records: for each partition, the ids of those that had a write verified.

    They are not stored. So a transaction that `is_inherited` from an earlier coordinator may have records in any topic of the name.
    """

    __slots__ = ("is_inherited", "topic_ids")

    def __init__(self, is_inherited: bool = False) -> None:
        self.is_inherited = is_inherited
        self.topic_ids: dict[TopicPartition, set[bytes]] = {}


class MarkerJob:
    """All markers of one decision. `remaining`: partitions that have not confirmed theirs. `done` is called when none remains, unless `cancelled`.

    `served`: groups that need nothing more. `checked`: topics that the controller was asked about. `warned`: about a deleted or replaced topic.
    """

    __slots__ = ("cancelled", "checked", "coordinator_epoch", "done", "remaining", "served", "transaction", "warned", "written")

    def __init__(self, transaction: Transaction, written: Written, coordinator_epoch: int, done: Callable[[], None]) -> None:
        self.transaction = transaction
        self.written = written
        self.coordinator_epoch = coordinator_epoch
        self.remaining = set(transaction.partitions)
        self.done = done
        self.cancelled = self.warned = False
        self.served: set[GroupId] = set()
        self.checked: set[str] = set()

    def may_have_written(self, partition: TopicPartition, topic_id: bytes, until_ms: int) -> bool:
        """Whether the transaction may have records in a topic that had the partition's name until this wall-clock time."""
        was_verified = topic_id in self.written.topic_ids.get(partition, ())
        return was_verified or self.written.is_inherited or self.transaction.started_ms <= until_ms + CLOCK_SKEW_MS

    def has_served_verified(self, partition: TopicPartition) -> bool:
        """Whether each topic that had a write to this partition verified has its marker."""
        return all(group_id(topic_id, partition[1]) in self.served for topic_id in self.written.topic_ids.get(partition, ()))

    def item(self, target: _Target, leader_epoch: int) -> MarkerItem:
        decided = self.transaction
        commit = decided.state is TransactionState.PREPARE_COMMIT
        return MarkerItem(
            target.group, leader_epoch, decided.producer_id, decided.epoch, self.coordinator_epoch, commit, decided.updated_ms, target.is_open
        )


_Delivery = tuple[MarkerJob, TopicPartition]


class _Target(NamedTuple):
    """A group that gets a marker. One that is not `required` gets a single attempt. `is_open`: its topic is neither deleted nor replaced."""

    group: GroupId
    required: bool = True
    deleted: bool = False
    is_open: bool = False


class MarkerSender:
    """One per node. Its memory is bounded by the transactions of this node: each partition is in exactly one queue, request or retry list."""

    __slots__ = (
        "_asking",
        "_backoff_ms",
        "_being_replaced",
        "_busy",
        "_incarnation",
        "_later",
        "_parts",
        "_pumping",
        "_queues",
        "_renamed",
        "_renamed_in",
        "_sequence",
        "_timer",
    )

    def __init__(self, parts: SenderParts, incarnation: int) -> None:
        self._parts = parts
        self._incarnation = incarnation
        self._sequence = 0
        self._queues: dict[int, deque[_Delivery]] = {}
        self._busy: set[int] = set()
        self._later: list[_Delivery] = []
        self._asking: dict[str, list[_Delivery]] = {}  # by topics that are not in our image
        self._backoff_ms = BACKOFF_MS_MIN
        self._timer = False
        self._pumping = False
        self._renamed: list[TopicImage] = []
        self._being_replaced: set[bytes] = set()  # topic ids
        self._renamed_in: MetadataImage | None = None

    def begin(self, job: MarkerJob) -> None:
        if not job.remaining:
            self._parts.clock.call_soon(partial(self._maybe_done, job))
        for partition in sorted(job.remaining):
            self._route((job, partition))

    def _targets(self, delivery: _Delivery) -> list[_Target]:
        """The groups of this name that still lack the marker, that of the existing topic before those of deleted ones.

        A replaced topic comes first while a restore copies its records, and so may have to copy the marker. While its restore runs, it gets
        the marker whenever the transaction began: its leader may have heard of the restore late.
        """
        job, (topic, partition) = delivery
        image = self._parts.image()
        present = image.partition(topic, partition)
        found = [] if present is None else [_Target(present.group_id, is_open=not image.topics[topic].replaced)]
        for one in image.trash.values():
            if one.topic.name == topic and 0 <= partition < len(one.topic.partitions):
                was_open = job.may_have_written((topic, partition), one.topic.topic_id, one.deleted_ms)
                found.append(_Target(one.topic.partitions[partition].group_id, was_open, deleted=True))
        for renamed in self._renamed_topics(image):
            until_ms = renamed.former_names.get(topic)
            was_open = until_ms is not None and job.may_have_written((topic, partition), renamed.topic_id, until_ms)
            is_being_replaced = until_ms is not None and renamed.topic_id in self._being_replaced
            if (was_open or is_being_replaced) and renamed.name != topic and 0 <= partition < len(renamed.partitions):
                found.insert(0 if renamed.being_copied else len(found), _Target(renamed.partitions[partition].group_id))
        return [one for one in found if one.group not in job.served and (one.required or self._parts.leaders.leader_of(one.group)[0] >= 0)]

    def _renamed_topics(self, image: MetadataImage) -> list[TopicImage]:
        """A transaction names its partitions, and may have written to a topic that a restore has replaced since."""
        if image is not self._renamed_in:
            topics = (*image.topics.values(), *(one.topic for one in image.trash.values()))
            self._renamed = [one for one in topics if one.former_names]
            self._being_replaced = {one.replaced_id for one in running_restores(image).values()}
            self._renamed_in = image
        return self._renamed

    def _route(self, delivery: _Delivery) -> None:
        job, (topic, partition) = delivery
        if job.cancelled:
            return
        targets = self._targets(delivery)
        if not targets:
            is_known = self._parts.image().partition(topic, partition) is not None and job.has_served_verified((topic, partition))
            if is_known or topic in job.checked:
                job.remaining.discard((topic, partition))
                self._maybe_done(job)
            else:
                self._check_topic(topic, delivery)
            return
        node, _ = self._parts.leaders.leader_of(targets[0].group)
        if node < 0:
            if targets[0].deleted and not job.warned:
                job.warned = True
                text = "%.200s: the transaction waits for a leader of the deleted partition %s-%d; start its nodes, or lower %s to delete its data"
                log.warning(text, job.transaction.transactional_id, topic, partition, KEEP_DELETED)
            elif not targets[0].is_open and not job.warned:
                job.warned = True
                text = "%.200s: the transaction waits for a leader of %s-%d from before its restore; start its nodes, or delete the replaced topic"
                log.warning(text, job.transaction.transactional_id, topic, partition)
            self._retry_later(delivery)
            return
        self._queues.setdefault(node, deque()).append(delivery)
        if not self._pumping:
            self._pumping = True
            self._parts.clock.call_soon(self._pump_all)

    def _pump_all(self) -> None:
        self._pumping = False
        for node in list(self._queues):
            self._pump(node)

    def _pump(self, node: int) -> None:
        queue = self._queues.get(node)
        if not queue or node in self._busy:
            return
        taken: list[tuple[_Delivery, _Target]] = []
        items: list[MarkerItem] = []
        moved: list[_Delivery] = []
        while queue and len(taken) < MARKERS_PER_REQUEST:
            delivery = queue.popleft()
            job, targets = delivery[0], self._targets(delivery)
            leader, term = self._parts.leaders.leader_of(targets[0].group) if targets else (-1, -1)
            if job.cancelled:
                continue
            if leader != node:
                moved.append(delivery)
                continue
            taken.append((delivery, targets[0]))
            items.append(job.item(targets[0], term))
        if not queue:
            del self._queues[node]
        for delivery in moved:
            self._route(delivery)
        if not taken:
            return
        self._busy.add(node)
        self._sequence += 1
        payload = encode_markers(MarkerRequest(self._incarnation, self._sequence, items))
        self._parts.send(node, METHOD_MARKERS, payload, partial(self._answered, node, taken))

    def _answered(self, node: int, taken: list[tuple[_Delivery, _Target]], payload: bytes | None) -> None:
        self._busy.discard(node)
        errors = decode_errors(payload, len(taken))
        for place, (delivery, target) in enumerate(taken):
            self._settle(delivery, target, ErrorCode.NETWORK_EXCEPTION if errors is None else errors[place])
        self._pump(node)

    def _settle(self, delivery: _Delivery, target: _Target, error: int) -> None:
        job, partition = delivery
        if job.cancelled:
            return
        if error == ErrorCode.TRANSACTION_COORDINATOR_FENCED:
            # A newer coordinator continues from the log.
            log.info(
                "%.200s: the successor of the coordinator of term %d completes the transaction",
                job.transaction.transactional_id,
                job.coordinator_epoch,
            )
            job.cancelled = True
            return
        if error == ErrorCode.INVALID_PRODUCER_EPOCH:
            # An administrator's marker with a newer epoch has ended the transaction there, and fences later writes.
            log.warning(
                "%.200s: %s-%d has a newer epoch than %d and needs no marker",
                job.transaction.transactional_id,
                *partition,
                job.transaction.epoch,
            )
        elif error and target.required:
            self._retry_later(delivery)
            return
        self._backoff_ms = BACKOFF_MS_MIN
        job.served.add(target.group)
        self._route(delivery)

    def _maybe_done(self, job: MarkerJob) -> None:
        if not job.remaining and not job.cancelled:
            job.cancelled = True
            job.done()

    def _retry_later(self, delivery: _Delivery) -> None:
        self._later.append(delivery)
        if self._parts.troubles is not None:
            name = "{}-{}".format(*delivery[1])
            self._parts.troubles.report(STUCK, f"transactions cannot end, because {name} does not take their markers", name)
        if not self._timer:
            self._timer = True
            self._parts.clock.call_later(self._backoff_ms, self._retry)
            self._backoff_ms = min(2 * self._backoff_ms, BACKOFF_MS_MAX)

    def _retry(self) -> None:
        self._timer = False
        deliveries, self._later = self._later, []
        for delivery in deliveries:
            try:
                self._route(delivery)
            except Exception:  # otherwise the transactions of the others would stay open
                log.exception("unexpected error while a transaction marker was sent; retrying")
                self._retry_later(delivery)

    def _check_topic(self, topic: str, delivery: _Delivery) -> None:
        """Handle a partition that is missing in our metadata. The metadata may be old: only the controller knows whether the topic is deleted."""
        asking = self._asking.get(topic)
        if asking is not None:
            asking.append(delivery)
            return
        self._asking[topic] = [delivery]
        self._parts.topic_exists(topic, partial(self._topic_checked, topic))

    def _topic_checked(self, topic: str, exists: bool | None) -> None:
        deliveries = self._asking.pop(topic, ())
        for delivery in deliveries:
            if exists is None:
                self._retry_later(delivery)
            else:
                delivery[0].checked.add(topic)
                self._route(delivery)


class MarkerPartition(Protocol):
    """The methods of a partition that the receiver calls."""

    @property
    def leader_epoch(self) -> int: ...

    @property
    def config(self) -> TopicConfig: ...

    def append_marker(self, marker: Marker, done: Callable[[AppendResult], None]) -> None: ...


class MarkerReceiver:
    """One per node. `find(group)` returns the local replica. Remembers the last (incarnation, sequence) of each node."""

    __slots__ = ("_clock", "_find", "_last")

    def __init__(self, clock: Clock, find: Callable[[GroupId], MarkerPartition | None]) -> None:
        self._clock = clock
        self._find = find
        self._last: dict[int, tuple[int, int]] = {}

    def receive(self, sender: int, payload: bytes, reply: Callable[[bytes], None]) -> None:
        """Append the markers that node `sender` requests. Calls `reply` once: when all are committed or refused, or after ANSWER_MS_MAX."""
        try:
            request = decode_markers(payload)
        except msgspec.MsgspecError as error:
            log.warning("cannot decode the markers sent by node %d: %s", sender, error)
            reply(encode_errors([]))
            return
        number = (request.incarnation, request.sequence)
        if number <= self._last.get(sender, (-1, -1)):
            reply(encode_errors([]))
            return
        self._last[sender] = number
        errors = [int(ErrorCode.REQUEST_TIMED_OUT)] * len(request.markers)
        waiting = 1 + len(errors)

        def settled(place: int, result: AppendResult) -> None:
            nonlocal waiting
            if place >= 0:
                errors[place] = result.error
            waiting -= 1
            if waiting == 0:
                reply(encode_errors(errors))

        def time_limit() -> None:
            nonlocal waiting
            if waiting > 0:
                waiting = -1  # stays below 0: later results are returned to the retried request
                reply(encode_errors(errors))

        for place, item in enumerate(request.markers):
            partition = self._find(GroupId(item.group))
            if partition is None or partition.leader_epoch != item.leader_epoch or (item.takes_for_open and partition.config.replaced):
                settled(place, AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER))
                continue
            marker = Marker(item.producer_id, item.producer_epoch, item.coordinator_epoch, item.commit, item.decided_ms)
            partition.append_marker(marker, partial(settled, place))
        settled(-1, AppendResult(ErrorCode.NONE))
        if waiting > 0:
            self._clock.call_later(ANSWER_MS_MAX, time_limit)
