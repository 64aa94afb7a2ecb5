"""The entry of requests to restore one topic, over the admin API or the console. Any node accepts them (docs/internals/restores.md)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from broker.backup.archive import Archive, Damaged
from broker.backup.saved.topics import backup_at, topic_in
from broker.node.administration.movement import CHANGE_TIMEOUT_MS, refusal
from broker.node.administration.room import Room
from broker.node.parts.base import NodeBase
from broker.remote.bucket import Readable
from broker.restores.facts.gathering import gather
from broker.restores.facts.sources import Sources
from broker.restores.plan.plan import RestorePlan, plan_restore
from broker.restores.plan.request import RestoreRequest, check_free, check_gaps, completed
from broker.restores.preview.preview import preview
from chronik._kafka.errors import ErrorCode, KafkaError

Json = Mapping[str, Any]

MANIFESTS_AT_A_TIME = 4


class RestoreRequests:
    """Implements `admin_api.view.TopicRestore`. `sources()` raises Refused unless this node's metadata is current."""

    def __init__(self, base: NodeBase, sources: Callable[[], Sources], room: Room) -> None:
        self._base = base
        self._sources = sources
        self._room = room

    async def start(self, dry_run: bool = False, **fields: Any) -> Json:
        """Return when the task exists, or for a `dry_run` with the preview instead. `fields`: those of `RestoreRequest`."""
        plan = await self._plan(RestoreRequest(**fields))
        if dry_run:
            return await preview(plan, self._sources())
        return await self._submit(plan)

    async def _plan(self, request: RestoreRequest) -> RestorePlan:
        now_ms = self._base.wall_time_ms()
        request = completed(request, self._base.image(), now_ms)
        facts = await gather(request, self._sources(), self._base.settings, now_ms)
        plan = plan_restore(facts)
        await self._room.check_restore(plan)
        check_gaps(facts.gaps, request.allow_stale)
        return plan

    async def _submit(self, plan: RestorePlan) -> Json:
        operation = plan.operation(self._base.random_id(), self._base.wall_time_ms())
        try:
            result = await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            if error.code == ErrorCode.TOPIC_ALREADY_EXISTS:
                check_free(operation.topic.name, self._base.image())
            raise refusal(error) from error
        return {"task": str(result.value), **plan.summary()}

    async def topics(self, at_ms: int) -> Json:
        """List the topics of the newest backup at or before a time."""
        backup = await self._sources().read_backup(partial(backup_at, at_ms))
        present = self._base.image().topics
        rows = []
        for name, topic in sorted(backup.image.topics.items()):
            if not topic.internal:
                offsets = backup.saved_topic(topic).offsets
                rows.append({"topic": name, "partitions": len(topic.partitions), "offsets": offsets, "exists": name in present})
        return {"number": backup.manifest.number, "time_ms": backup.manifest.time_ms, "topics": rows}

    async def backups_with(self, topic: str) -> Json:
        """List the kept backups that have a topic, oldest first. `topic_id` tells topics of the same name apart."""
        numbers = await self._sources().read_backup(lambda bucket: [(one.number, one.time_ms) for one in Archive(bucket).backups()])
        rows: list[Json | None] = []
        for start in range(0, len(numbers), MANIFESTS_AT_A_TIME):
            some = numbers[start : start + MANIFESTS_AT_A_TIME]
            rows += await asyncio.gather(*(self._sources().read_backup(partial(_backup_row, topic, *one)) for one in some))
        return {"topic": topic, "backups": list(filter(None, rows))}


def _backup_row(topic: str, number: int, time_ms: int, bucket: Readable) -> Json | None:
    row = {"number": number, "time_ms": time_ms, "topic_id": None, "partitions": None, "offsets": None}
    try:
        saved = topic_in(number, topic, bucket)
    except Damaged:
        return {**row, "problem": "its manifest is damaged"}
    if saved is None:
        return None
    problem = "a partition had no leader" if saved.older else ""
    return {**row, "topic_id": saved.topic.topic_id.hex(), "partitions": len(saved.topic.partitions), "offsets": saved.offsets, "problem": problem}
