"""Deleted topics that can be restored (`chronik.topic.undelete.ms`): lists and restores them for operators, and ends their time.

The leader of `__meta` decides when the data is deleted: when the time is over, or earlier while a disk is nearly full, the oldest topic on it first.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from broker.io.ages import UNKNOWN, Ages
from broker.io.tasks import OneAtATime
from broker.metadata.image import TopicImage, TrashedTopic
from broker.metadata.operations.operations import EmptyTrash, RestoreTopic
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from broker.settings import int_setting
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode, KafkaError

log = logging.getLogger("chronik_cluster")

Json = Mapping[str, Any]

CHANGE_TIMEOUT_MS = 30_000
CHECK_EVERY_MS = 2_000
ELECTION_MS = 5_000
LOOK_AGAIN_S = 0.05
SPACE_SHOWN_MS = 10_000
"""After this time, health checks show the space that a deleted topic has freed."""
_LIST = "chronik topic list --deleted shows those that can be restored"
_CODES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ("not_found", f"{_LIST}; a topic is kept only if {KEEP_DELETED} was set when it was deleted"),
    ErrorCode.TOPIC_ALREADY_EXISTS: ("topic_exists", "with --replace, the new topic is deleted in the same step"),
    ErrorCode.INVALID_TOPIC_EXCEPTION: ("topic_exists", "delete the topic with the similar name first"),
    ErrorCode.REQUEST_TIMED_OUT: ("timeout", "look at the list of topics before you try again"),
}


class DeletedTopics:
    """Methods for operators return JSON types, or raise `Refused`."""

    def __init__(self, base: NodeBase, health: Health) -> None:
        self._base = base
        self._health = health
        self._next_ms = 0
        self._next_early_ms = 0
        self._emptying = OneAtATime(base.tasks.spawn)

    def listed(self) -> Sequence[Json]:
        """The topics that can be restored, those that were deleted first at the top."""
        keep_ms = int_setting(self._base.settings, KEEP_DELETED)
        ages = self._base.time.ages()
        if ages.passed_ms == UNKNOWN:
            ages = Ages(self._base.wall_time_ms())
        return [
            {
                "topic": one.topic.name,
                "topic_id": topic_id.hex(),
                "partitions": len(one.topic.partitions),
                "deleted_seconds_ago": max(0, ages.age_ms(one.deleted_ms)) // 1000,
                "seconds_left": max(0, keep_ms - ages.age_ms(one.deleted_ms)) // 1000,
            }
            for topic_id, one in self._base.image().trash.items()
        ]

    async def restore(self, name: str, topic_id: str, replace: bool = False) -> Json:
        """`topic_id` "": the topic of this name that was deleted last. `replace`: delete a new one of this name.

        `without_leader`: partitions whose records are not available. They come back with their nodes, but not if most of their replicas were on disks
        that have been replaced since.
        """
        try:
            wanted = bytes.fromhex(topic_id)
        except ValueError as error:
            raise Refused("invalid_request", f"{topic_id} is not the id of a topic", _LIST) from error
        try:
            await self._base.controller.submit(RestoreTopic(name, wanted, replace), CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            code, hint = _CODES.get(error.code, ("refused", "chronik health shows the state of the cluster"))
            raise Refused(code, error.message, hint) from error
        topic = self._base.image().topics[name]
        away = await self._wait_for_leaders(topic)
        return {"topic": name, "topic_id": topic.topic_id.hex(), "partitions": len(topic.partitions), "without_leader": away}

    async def _wait_for_leaders(self, topic: TopicImage) -> list[int]:
        """Returns the partitions that have none in the end. One that is only in an election must not be reported as away."""
        end_ms = self._base.clock.now_ms() + ELECTION_MS
        while True:
            away = [one.partition for one in topic.partitions if self._base.leaders.leader_of(one.group_id)[0] < 0]
            if not away or self._base.clock.now_ms() >= end_ms:
                return away
            await asyncio.sleep(LOOK_AGAIN_S)

    def run(self, now_ms: int) -> None:
        """Called about twice a second on every node."""
        trash = self._base.image().trash
        if not trash or self._emptying.is_running() or now_ms < self._next_ms or not self._base.machine.serving:
            return
        self._next_ms = now_ms + CHECK_EVERY_MS
        ages = self._base.time.ages()
        keep_ms = int_setting(self._base.settings, KEEP_DELETED)
        ended = tuple(topic_id for topic_id, one in trash.items() if ages.age_ms(one.deleted_ms) >= keep_ms)
        if not ended and now_ms >= self._next_early_ms and (early := self._on_short_disk(trash)) is not None:
            ended, self._next_early_ms = (early.topic_id,), now_ms + SPACE_SHOWN_MS
            log.warning("a disk is nearly full: deleting the data of the deleted topic %s early", early.name)
        if ended:
            self._emptying.maybe_start(partial(self._empty, ended))

    def _on_short_disk(self, trash: Mapping[bytes, TrashedTopic]) -> TopicImage | None:
        """The oldest deleted topic with data on a disk that is nearly full."""
        short = self._health.short_of_disk()
        found = (one.topic for one in trash.values() if any(not short.isdisjoint(partition.replicas) for partition in one.topic.partitions))
        return next(found, None) if short else None

    async def _empty(self, topic_ids: tuple[bytes, ...]) -> None:
        try:
            await self._base.controller.submit(EmptyTrash(topic_ids), CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            log.debug("deleting the data of %d topics failed, retrying: %s", len(topic_ids), error)
