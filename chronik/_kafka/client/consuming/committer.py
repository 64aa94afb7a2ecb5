"""Commits the offsets of a consumer, as a member of its group or from outside, and knows which returned records no commit covers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial

from chronik._clock import monotonic
from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.groups import BY_NAME_VERSION, Committed
from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.assignment import Assignment, Partition
from chronik._kafka.client.consuming.membership import Generation
from chronik._kafka.client.consuming.settings import ConsumerSettings
from chronik._kafka.client.errors import NO_TOPIC, ConsumerStateError, RefusedError, check
from chronik._kafka.client.partitions import NO_TOPIC_ID, TopicPartition, by_topic
from chronik._kafka.client.retries import QUICK_PAUSE_S
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik._kafka.security.rights import on_group, on_topic

log = logging.getLogger(__name__)

RENEWAL_S = 3_600.0
"""Automatic commits repeat unchanged positions this often, because the offsets of a group without members expire."""


class Committer:
    """For the consumer's thread. `generation` is None for a consumer that is no member."""

    def __init__(self, background: BackgroundClient, assignment: Assignment, settings: ConsumerSettings) -> None:
        self._background = background
        self._assignment = assignment
        self._settings = settings
        self._due_s = monotonic() + (settings.auto_commit_s or 0)
        self._renewal_due_s = monotonic() + RENEWAL_S
        self._last_report = ""

    def commit(self, offsets: Mapping[TopicPartition, Committed], generation: Generation | None) -> None:
        work = partial(_send, group=self._settings.group, generation=generation, offsets=offsets, topic_ids=self._topic_ids())
        missing = self._background.run(work, self._settings.patience_s)
        for tp in offsets.keys() - missing:
            self._assignment.dropped.pop(tp, None)
            if tp in self._assignment.partitions:
                _note(self._assignment.partitions[tp], offsets[tp].offset)
        if missing:
            raise RefusedError(f"commit the offsets of {_names(missing)}", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition")

    def commit_positions(self, generation: Generation | None) -> None:
        self._background.finish()
        if self._positions():
            work, done = self._plan(generation)
            done(self._background.run(work, self._settings.patience_s))

    def check_covered(self) -> None:
        """Raise an error, once, if the consumer has lost partitions whose returned records nobody has committed since."""
        dropped = self._assignment.dropped
        if not dropped:
            return
        stored = self._background.run(partial(groups.committed, group=self._settings.group, tps=list(dropped)), self._settings.patience_s)
        uncovered = {tp for tp, offset in dropped.items() if stored.get(tp, 0) < offset}
        dropped.clear()
        if uncovered:
            raise ConsumerStateError(
                f"The commit does not cover the records of {_names(uncovered)}: the consumer has lost them in a rebalance, or their topic is deleted."
                " The group may get them again. All other positions are committed. Commit before the next poll to avoid this."
            )

    def make_due(self) -> None:
        self._due_s = 0.0

    def maybe_commit(self, generation: Generation | None) -> None:
        """Begin the automatic commit if it is due."""
        now_s = monotonic()
        if self._settings.auto_commit_s is None or now_s < self._due_s or not self._background.is_free:
            return
        self._due_s = now_s + self._settings.auto_commit_s
        positions = self._positions()
        has_moved = any(self._assignment.partitions[tp].committed != offset for tp, offset in positions.items())
        if has_moved or (positions and now_s >= self._renewal_due_s):
            self._renewal_due_s = now_s + RENEWAL_S
            work, done = self._plan(generation)
            self._background.start(partial(_with_retries, work), done, self._fail)

    def _fail(self, error: Exception) -> None:
        """The interval paces commits. After a longer pause the next would always be due, and a rebalance would never get its turn."""
        self._background.backoff.reset()
        self._background.throttle(QUICK_PAUSE_S)
        self.report(error)

    def report(self, error: Exception) -> None:
        """Log the failure of an automatic commit, unless it repeats the last one."""
        if str(error) != self._last_report:
            log.warning("an automatic commit of group %r has failed, so the group may get records again: %s", self._settings.group, error)
        self._last_report = str(error)

    def _positions(self) -> dict[TopicPartition, int]:
        return {tp: one.position for tp, one in self._assignment.partitions.items() if one.position is not None}

    def _topic_ids(self) -> dict[str, bytes]:
        return {name: one.topic_id for (name, _), one in self._assignment.partitions.items() if one.topic_id is not None}

    def _plan(self, generation: Generation | None) -> tuple[Callable[[Client], set[TopicPartition]], Callable[[set[TopicPartition]], None]]:
        """The request that commits the current positions, and the function that takes its result."""
        offsets = {tp: Committed(offset) for tp, offset in self._positions().items()}
        partitions = {tp: self._assignment.partitions[tp] for tp in offsets}

        def done(missing: set[TopicPartition]) -> None:
            for tp, partition in partitions.items():
                if tp in missing and partition.has_uncommitted:
                    self._assignment.dropped[tp] = offsets[tp].offset
                _note(partition, offsets[tp].offset)

        return partial(_send, group=self._settings.group, generation=generation, offsets=offsets, topic_ids=self._topic_ids()), done


def _note(partition: Partition, offset: int) -> None:
    partition.committed = offset
    if partition.position is None or offset >= partition.position:
        partition.has_uncommitted = False


def _names(tps: set[TopicPartition]) -> str:
    return ", ".join(f"{name}-{number}" for name, number in sorted(tps))


def _with_retries(work: Callable[[Client], set[TopicPartition]], client: Client) -> set[TopicPartition]:
    return client.retry(lambda: work(client))


def _send(
    client: Client, group: str, generation: Generation | None, offsets: Mapping[TopicPartition, Committed], topic_ids: Mapping[str, bytes]
) -> set[TopicPartition]:
    """One attempt. Returns the partitions that do not exist; the offsets of all others are stored.

    `topic_ids`, if known, keep the offsets of a deleted topic from a new one with the same name.
    """
    topics = [_topic(name, numbers, offsets, topic_ids) for name, numbers in by_topic(offsets).items()]
    request = OffsetCommitRequest(group_id=group, topics=topics)
    if generation is not None:
        request.member_id = generation.member_id
        request.generation_id_or_member_epoch = generation.number
    has_ids = all(one.name in topic_ids for one in topics)
    answer = client.coordinator(group).ask(request, OffsetCommitResponse, request.max_version if has_ids else BY_NAME_VERSION)
    names = {one.topic_id: one.name for one in topics}
    unknown = set()
    for topic in answer.topics:
        name = topic.name or names[topic.topic_id]
        needs = client.access.needs(on_group(group, "read"), on_topic(name, "read"))
        for one in topic.partitions:
            if one.error_code in NO_TOPIC:
                unknown.add((name, one.partition_index))
            else:
                check(one.error_code, f"commit the offset of group {group} for {name}-{one.partition_index}", needs=needs)
    if unknown:
        _check_missing(client, unknown, topic_ids)
    return unknown


def _topic(name: str, numbers: list[int], offsets: Mapping[TopicPartition, Committed], topic_ids: Mapping[str, bytes]) -> OffsetCommitRequestTopic:
    topic = OffsetCommitRequestTopic(name=name, topic_id=topic_ids.get(name, NO_TOPIC_ID))
    for number in numbers:
        offset, metadata = offsets[name, number]
        topic.partitions.append(OffsetCommitRequestPartition(partition_index=number, committed_offset=offset, committed_metadata=metadata))
    return topic


def _check_missing(client: Client, tps: set[TopicPartition], topic_ids: Mapping[str, bytes]) -> None:
    """Raise a temporary error if the coordinator has only not yet learned of a partition."""
    metadata = client.snapshot({name for name, _ in tps})
    for name, number in tps:
        is_same_topic = topic_ids.get(name) in (None, metadata.topic_id(name))
        if is_same_topic and number < metadata.count(name):
            raise RefusedError(f"commit an offset for {name}-{number}", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
