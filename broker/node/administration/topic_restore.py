"""Begins the restore of one topic from a backup, over the admin API or the console. Any node accepts it (`broker.backup.restore.topic`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from broker.backup.archive import BackupError, Damaged, moment
from broker.backup.restore.cluster.adapting import saved_settings
from broker.backup.restore.topic.choosing import Found, SavedTopic, backup_at, has_predecessor, newest_with
from broker.backup.restore.topic.settings import Definition, define
from broker.metadata.builder import INTERNAL_TOPICS
from broker.metadata.levels import RELEASE_0_4, is_finalized, not_finalized_text
from broker.metadata.operations.restores import FEATURE, StartRestore
from broker.metadata.operations.topics import NewTopic
from broker.metadata.records import Restoration
from broker.metadata.restores import running_restores
from broker.metadata.topic_names import check_topic_name
from broker.node.administration.movement import CHANGE_TIMEOUT_MS, refusal
from broker.node.health.problems import named
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.node.parts.refused import Refused
from broker.remote.bucket import BucketError, Readable
from chronik._kafka.errors import ErrorCode, KafkaError

Json = Mapping[str, Any]
_T = TypeVar("_T")


class RestoreRequests:
    """Implements `admin_api.view.TopicRestore`. `member()` raises Refused unless this node's metadata is current."""

    def __init__(self, base: NodeBase, member: Callable[[], Member]) -> None:
        self._base = base
        self._member = member

    async def topics(self, at_ms: int) -> Json:
        """The topics of the newest backup at or before a time."""
        manifest, image = await self._read(partial(backup_at, at_ms))
        present = self._base.image().topics
        rows = []
        for name, topic in sorted(image.topics.items()):
            if not topic.internal:
                offsets = SavedTopic.of(manifest, image, topic).offsets
                rows.append({"topic": name, "partitions": len(topic.partitions), "offsets": offsets, "exists": name in present})
        return {"number": manifest.number, "time_ms": manifest.time_ms, "topics": rows}

    async def start(
        self, topic: str, name: str | None = None, at_ms: int | None = None, bytes_per_second: int = 0, allow_stale: bool = False
    ) -> Json:
        """Restore `topic` under `name`, or else under its own. Returns when the task exists."""
        name = topic if name is None else name
        self._check_possible(topic, name)
        found = await self._find(topic, at_ms)
        manifest, image = found
        saved = SavedTopic.of(manifest, image, image.topics[topic])
        definition = self._define(found, saved)
        remarks = [*_stale_remarks(saved, manifest.time_ms, allow_stale), *definition.remarks]
        if at_ms is None and has_predecessor(image, saved.topic):
            remarks.append(f"an earlier topic {topic} was deleted, and this is the one created since; for the earlier one, add --at with a time")

        partitions = len(saved.topic.partitions)
        new = NewTopic(name, partitions, definition.replicas, configs={**definition.configs}, topic_id=self._base.random_id())
        restoration = Restoration(new.topic_id, saved.topic.topic_id, manifest.number, manifest.time_ms, saved.offsets, "; ".join(remarks))
        what = f"restore {topic}{'' if name == topic else f' as {name}'} from the backup of {moment(manifest.time_ms)}"
        task_id = await self._submit(StartRestore(new, restoration, what, self._base.wall_time_ms(), bytes_per_second))
        return {
            "task": str(task_id),
            "topic": topic,
            "name": name,
            "backup_number": manifest.number,
            "backup_time_ms": manifest.time_ms,
            "partitions": partitions,
            "offsets": saved.offsets,
            "remarks": remarks,
        }

    def _check_possible(self, topic: str, name: str) -> None:
        self._member()
        if not is_finalized(self._base.image(), RELEASE_0_4):
            raise Refused("older_version", not_finalized_text(RELEASE_0_4, FEATURE), "see docs/operations/upgrade.md")
        for one in (topic, name):
            if one in INTERNAL_TOPICS:
                raise Refused("invalid_request", f"{one} is an internal topic", "only a restore of the whole cluster brings it back")
            try:
                check_topic_name(one)
            except KafkaError as error:
                raise Refused("invalid_request", error.message, "correct the name") from error
        self._check_free(name)

    def _check_free(self, name: str) -> None:
        image = self._base.image()
        present = image.topics.get(name)
        if present is None:
            return
        for task_id, restoration in running_restores(image).items():
            if restoration.topic_id == present.topic_id:
                raise Refused("topic_exists", f"task {task_id} is restoring {name} already", "wait for it, cancel it, or choose another name")
        advice = "choose another name (--as), or stop its clients and delete it first"
        raise Refused("topic_exists", f"topic {name} exists, and a restore overwrites nothing", advice)

    async def _find(self, topic: str, at_ms: int | None) -> Found:
        if at_ms is None:
            newest = await self._read(partial(newest_with, topic))
            if newest is None:
                raise Refused("not_found", f"no kept backup has a topic {topic}", "check its name, and see kraft-ctl backup list")
            return newest
        found = await self._read(partial(backup_at, at_ms))
        if topic not in found.image.topics:
            reason = f"the newest backup at or before that time, of {moment(found.manifest.time_ms)}, has no topic {topic}"
            raise Refused("not_found", reason, "choose another time, or leave it out for the newest backup that has the topic")
        return found

    async def _read(self, work: Callable[[Readable], _T]) -> _T:
        store = self._member().remote.backup_store
        if not store.url:
            raise Refused("no_bucket", "this node has no remote.url, so there are no backups", "see docs/operations/backup.md")
        try:
            return await store.read(work)
        except Damaged as error:
            raise Refused("damaged", str(error), "or choose an earlier time") from error
        except BackupError as error:
            raise Refused("not_found", str(error), "see kraft-ctl backup list") from error
        except BucketError as error:
            raise Refused("no_bucket", str(error), "try again, or run chronik-server config check") from error

    def _define(self, found: Found, saved: SavedTopic) -> Definition:
        """A backup of 0.3.0 lacks the settings of its nodes. Most likely they were today's."""
        now = self._base.settings
        then = now if found.manifest.node_settings is None else saved_settings(found.manifest, found.image)
        return define(saved.topic, then, now, len(self._base.image().brokers))

    async def _submit(self, operation: StartRestore) -> int:
        try:
            result = await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            if error.code == ErrorCode.TOPIC_ALREADY_EXISTS:
                self._check_free(operation.topic.name)
            raise refusal(error) from error
        return result.value


def _stale_remarks(saved: SavedTopic, time_ms: int, allowed: bool) -> list[str]:
    if not saved.older:
        return []
    names = named([f"{saved.topic.name}-{number}" for number in saved.older])
    text = f"the backup of {moment(time_ms)} lacks the newest records of {names}, for which no leader had answered"
    if not allowed:
        raise Refused("stale", text, "choose another time, or accept this with --allow-stale")
    return [text]
