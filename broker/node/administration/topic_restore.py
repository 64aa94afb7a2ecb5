"""Begins the restore of one topic from a backup, over the admin API or the console. Any node accepts it (`broker.backup.restore.topic`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from broker.backup.archive import Archive, Damaged, moment
from broker.backup.restore.cluster.adapting import saved_settings
from broker.backup.restore.topic.choosing import Found, SavedTopic, backup_at, has_predecessor, newest_with, topic_in
from broker.backup.restore.topic.effects import report_of, with_running_jobs
from broker.backup.restore.topic.exposure import is_exposed
from broker.backup.restore.topic.saved_positions import SavedGroup, SavedGroups, groups_of_topic, letters_of, read_queues
from broker.backup.restore.topic.settings import Definition, define
from broker.metadata.builder import INTERNAL_TOPICS
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, is_finalized, not_finalized_text
from broker.metadata.operations.renaming import check_replaceable
from broker.metadata.operations.restores import FEATURE, KEEPING, REPLACING, StartRestore
from broker.metadata.operations.topics import NewTopic
from broker.metadata.records import Restoration
from broker.metadata.restores import running_restores
from broker.metadata.tasks import DONE
from broker.metadata.topic_names import check_topic_name
from broker.node.administration.backup_reading import accept_gaps, read_backup
from broker.node.administration.keeping_later import GONE, Keeping, plan, preview_keeping, remarks_on, skipped_span
from broker.node.administration.movement import CHANGE_TIMEOUT_MS, refusal
from broker.node.administration.replacing import name_for_replaced, preview, replacement_effects
from broker.node.administration.room import Room
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.partition.config import TopicConfig
from broker.refused import Refused
from broker.remote.bucket import Readable
from broker.settings.broker import OPEN_WITHOUT_ACLS
from broker.settings.share_groups import LETTERS, enables_letters
from chronik._jobs.settings import SCHEDULE_PREFIX
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._values.count import named

Json = Mapping[str, Any]

MANIFESTS_AT_A_TIME = 4
OFFSETS_SHOWN = 8
SCHEMAS_TOPIC = "_schemas"


class RestoreRequests:
    """Implements `admin_api.view.TopicRestore`. `member()` raises Refused unless this node's metadata is current."""

    def __init__(self, base: NodeBase, member: Callable[[], Member], room: Room) -> None:
        self._base = base
        self._member = member
        self._room = room

    async def topics(self, at_ms: int) -> Json:
        """The topics of the newest backup at or before a time."""
        manifest, image = await read_backup(self._member(), partial(backup_at, at_ms))
        present = self._base.image().topics
        rows = []
        for name, topic in sorted(image.topics.items()):
            if not topic.internal:
                offsets = SavedTopic.of(manifest, image, topic).offsets
                rows.append({"topic": name, "partitions": len(topic.partitions), "offsets": offsets, "exists": name in present})
        return {"number": manifest.number, "time_ms": manifest.time_ms, "topics": rows}

    async def backups_with(self, topic: str) -> Json:
        """The kept backups that have a topic, oldest first. `topic_id` tells topics of the same name apart."""
        numbers = await read_backup(self._member(), lambda bucket: [(one.number, one.time_ms) for one in Archive(bucket).backups()])
        rows: list[Json | None] = []
        for start in range(0, len(numbers), MANIFESTS_AT_A_TIME):
            some = numbers[start : start + MANIFESTS_AT_A_TIME]
            rows += await asyncio.gather(*(read_backup(self._member(), partial(_backup_row, topic, *one)) for one in some))
        return {"topic": topic, "backups": list(filter(None, rows))}

    async def start(
        self,
        topic: str,
        name: str | None = None,
        at_ms: int | None = None,
        bytes_per_second: int = 0,
        allow_stale: bool = False,
        replace: bool = False,
        keep_as: str | None = None,
        dry_run: bool = False,
        keep_later: bool = False,
        skip_from_ms: int | None = None,
        skip_until_ms: int | None = None,
    ) -> Json:
        """Restore `topic` under `name`, or else under its own. Returns when the task exists, or for a `dry_run` with the `changes` instead.

        `replace`: a topic that has the name is renamed, to `keep_as` if that is given. `keep_later`: its records after the backup follow the
        restored ones, except those from `skip_from_ms` to before `skip_until_ms`.
        """
        name = topic if name is None else name
        if replace and name != topic:
            raise Refused("invalid_request", "a topic can only replace one of its own name", "leave out --as; --keep-as names the replaced topic")
        if keep_as is not None and not replace:
            raise Refused("invalid_request", "--keep-as names the topic that is replaced", "add --replace, or leave it out")
        if keep_later and not replace:
            raise Refused("invalid_request", "--keep-later keeps records of the topic that is replaced", "add --replace, or leave it out")
        span = skipped_span(keep_later, skip_from_ms, skip_until_ms, self._base.wall_time_ms())
        at_ms = skip_from_ms if at_ms is None else at_ms
        keep_as = (keep_as or name_for_replaced(name, self._base.image())) if replace else ""
        self._check_possible(topic, name, keep_as, keep_later)
        found = await self._find(topic, at_ms)
        manifest, image = found
        saved = SavedTopic.of(manifest, image, image.topics[topic])
        groups, gaps = await self._groups(found, saved.topic, name)
        definition = self._define(found, saved, name)
        keeping, keeping_remarks = await self._keeping(found, saved, span, definition) if keep_later else (None, [])
        later = keeping.later if keeping is not None else None
        await self._room.check_restore(saved, later, definition)
        present = self._base.image().topics.get(name) if replace else None
        partitions = len(saved.topic.partitions) if keeping is None else len(keeping.ends)
        offsets = saved.offsets if keeping is None else saved.offsets + sum(map(len, keeping.kept))
        is_finalized_now = is_finalized(self._base.image(), RELEASE_0_5)
        what = f"restore {topic}{'' if name == topic else f' as {name}'} from the backup of {moment(manifest.time_ms)}"
        remarks = [
            *accept_gaps([*_older_partitions(saved, manifest.time_ms), *gaps], allow_stale),
            *_replacing_remarks(present, keep_as, keep_later),
            *keeping_remarks,
            *(_repetition_remarks(self._base.image(), what, keep_as) if present is not None and keeping is None else ()),
            *self._exposure_remarks(topic, name if present is None else keep_as, keeps_acls=present is not None),
            *(_group_remarks(groups, is_finalized_now) if keeping is None else ()),
            *definition.remarks,
        ]
        if enables_letters(saved.topic.configs) and not self._keeps_closed_letters(is_renamed=name != topic):
            remarks.append("closed dead letters may be open again, because the upgrade to 0.7.0 is not finished")
        if name.startswith(SCHEDULE_PREFIX) and name == topic:
            remarks.append("the schedule skips the ticks that are due before the restore ends, because they may have run")
        if at_ms is None and has_predecessor(image, saved.topic):
            remarks.append(f"an earlier topic {topic} was deleted or replaced, and this is its successor; for the earlier one, add --at with a time")
        answer = {
            "topic": topic,
            "name": name,
            "backup_number": manifest.number,
            "backup_time_ms": manifest.time_ms,
            "partitions": partitions,
            "offsets": offsets,
            "remarks": remarks,
            "kept_as": keep_as if present is not None else None,
            **({"skip_until_ms": span.stop} if span else {}),
        }
        if dry_run:
            changes = await preview(present, saved, definition.configs, groups if is_finalized_now else [], self._member().positions)
            if keeping is None:
                counts = await self._count_jobs(found, saved, groups if name == topic else [], present)
            else:
                await read_backup(self._member(), partial(read_queues, found, groups))
                changes, effects = await preview_keeping(changes, keeping, saved, groups, self._member().replaced)
                counts = report_of(effects)
            return {**answer, "changes": changes, **await self._with_running_jobs(counts, present)}

        new = NewTopic(name, partitions, definition.replicas, configs={**definition.configs}, topic_id=self._base.random_id())
        positions = is_finalized_now and (bool(groups) or replace)
        source_id = saved.topic.topic_id
        restoration = Restoration(new.topic_id, source_id, manifest.number, manifest.time_ms, offsets, "; ".join(remarks), positions, later=later)
        operation = StartRestore(new, restoration, what, self._base.wall_time_ms(), bytes_per_second, keep_as if present is not None else "")
        return {"task": str(await self._submit(operation)), **answer}

    def _keeps_closed_letters(self, is_renamed: bool) -> bool:
        """Any node may come to store the positions, and one of 0.6.0 leaves out those of letters."""
        image = self._base.image()
        are_all_upgraded = all(broker.feature_level >= RELEASE_0_7 for broker in image.brokers.values())
        return is_finalized(image, RELEASE_0_7) or (are_all_upgraded and not is_renamed)

    async def _count_jobs(self, found: Found, saved: SavedTopic, groups: Sequence[SavedGroup], present: TopicImage | None) -> Json:
        """A count never prevents the restore, which also helps if a partition is lost."""
        member = self._member()
        try:
            await read_backup(member, partial(read_queues, found, groups))
            return report_of(await replacement_effects(present, saved, groups, member.replaced, self._base.image()))
        except (KafkaError, Refused) as error:
            return {**report_of({}), "warnings": [f"this may repeat or drop jobs that could not be counted: {error}"]}

    async def _with_running_jobs(self, counts: Json, present: TopicImage | None) -> Json:
        """A call that runs during a replacement ends its job only in the replaced topic. No position shows that, because it has no locks."""
        if present is None:
            return counts
        member = self._member()
        partitions = [one.group_id for one in present.partitions]
        try:
            groups = (await member.replaced.positions(present, present.topic_id, final=False)).groups
        except KafkaError:
            return counts  # the other counts ask the same nodes, and report it
        running = {}
        for group in (one.name for one in groups if one.queue_topics and one.name != LETTERS):
            reports = await member.shares.positions.read(group, partitions)
            running[group] = sum(one.jobs.locked for one in reports.values() if one.jobs is not None)
        return with_running_jobs(counts, present.name, running)

    async def _keeping(self, found: Found, saved: SavedTopic, span: range, definition: Definition) -> tuple[Keeping | None, list[str]]:
        """The plan for the later records, and its remarks."""
        image = self._base.image()
        present = image.topics.get(saved.topic.name)
        if present is None:
            return None, ["the topic does not exist now, so there are no later records to keep", GONE]
        config = TopicConfig.parse(present.configs, self._base.settings)
        is_compacted = TopicConfig.parse(definition.configs, self._base.settings).compacted
        keeping = await plan(found, saved, image, span, is_compacted, self._member().replaced)
        return keeping, remarks_on(keeping, saved, config, self._base.wall_time_ms() - found.manifest.time_ms)

    def _check_possible(self, topic: str, name: str, keep_as: str, keep_later: bool) -> None:
        self._member()
        image = self._base.image()
        level, feature = (RELEASE_0_5, REPLACING) if keep_as else (RELEASE_0_4, FEATURE)
        if keep_later:
            level, feature = RELEASE_0_6, KEEPING
        if not is_finalized(image, level):
            raise Refused("older_version", not_finalized_text(level, feature), "see docs/operations/upgrade.md")
        for one in (topic, name, keep_as or name):
            if one in INTERNAL_TOPICS:
                raise Refused("invalid_request", f"{one} is an internal topic", "only a restore of the whole cluster brings it back")
            try:
                check_topic_name(one)
            except KafkaError as error:
                raise Refused("invalid_request", error.message, "correct the name") from error
        present = image.topics.get(name)
        if not keep_as or present is None or present.restoring:
            self._check_free(name)
            return
        if keep_as in image.topics:
            raise Refused("topic_exists", f"topic {keep_as} exists", "choose another name for the replaced topic (--keep-as)")
        try:
            check_replaceable(present)
        except KafkaError as error:
            raise Refused("invalid_request", error.message, "restore it under another name (--as)") from error

    def _check_free(self, name: str) -> None:
        image = self._base.image()
        present = image.topics.get(name)
        if present is None:
            return
        for task_id, restoration in running_restores(image).items():
            if restoration.topic_id == present.topic_id:
                raise Refused("topic_exists", f"task {task_id} is restoring {name} already", "wait for it, cancel it, or choose another name")
        advice = "choose another name (--as), or add --replace, which keeps the present topic under another name"
        raise Refused("topic_exists", f"topic {name} exists, and a restore overwrites nothing", advice)

    def _exposure_remarks(self, topic: str, other: str, keeps_acls: bool) -> list[str]:
        """It names no user, because anybody may read the messages of tasks."""
        if not is_exposed(self._base.image().acls, topic, other, bool(self._base.settings[OPEN_WITHOUT_ACLS]), keeps_acls):
            return []
        return [f"users who cannot read {topic} may be able to read {other}, unless you add ACLs for that name"]

    async def _find(self, topic: str, at_ms: int | None) -> Found:
        if at_ms is None:
            newest = await read_backup(self._member(), partial(newest_with, topic))
            if newest is None:
                raise Refused("not_found", f"no kept backup has a topic {topic}", "check its name, and see chronik backup list")
            return newest
        found = await read_backup(self._member(), partial(backup_at, at_ms))
        if topic not in found.image.topics:
            reason = f"the newest backup at or before that time, of {moment(found.manifest.time_ms)}, has no topic {topic}"
            raise Refused("not_found", reason, "choose another time, or leave it out for the newest backup that has the topic")
        return found

    async def _groups(self, found: Found, topic: TopicImage, name: str) -> SavedGroups:
        """Under another name it is a copy to look at, which no group reads. Its closed letters stay closed."""
        if name == topic.name:
            return await read_backup(self._member(), partial(groups_of_topic, found, topic))
        return SavedGroups(letters_of(topic, topic.name) if is_finalized(self._base.image(), RELEASE_0_7) else [], [])

    def _define(self, found: Found, saved: SavedTopic, name: str) -> Definition:
        """A backup of 0.3.0 lacks the settings of its nodes. Most likely they were today's."""
        now = self._base.settings
        then = now if found.manifest.node_settings is None else saved_settings(found.manifest, found.image)
        return define(saved.topic, name, then, now, len(self._base.image().brokers))

    async def _submit(self, operation: StartRestore) -> int:
        try:
            result = await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            if error.code == ErrorCode.TOPIC_ALREADY_EXISTS:
                self._check_free(operation.topic.name)
            raise refusal(error) from error
        return result.value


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


def _older_partitions(saved: SavedTopic, time_ms: int) -> list[str]:
    if not saved.older:
        return []
    names = named([f"{saved.topic.name}-{number}" for number in saved.older])
    return [f"the backup of {moment(time_ms)} lacks the newest records of {names}, for which no leader had answered"]


def _replacing_remarks(present: TopicImage | None, keep_as: str, keep_later: bool) -> list[str]:
    if present is None:
        return []
    remarks = [f"the replaced topic is kept as {keep_as}"]
    if not keep_later:
        remarks.append("only --keep-later brings its later records along, in order and with whole transactions")
    if present.name == SCHEMAS_TOPIC:
        remarks.append("the ids of schemas that were registered since are given out again, which --subject avoids")
    return remarks


def _repetition_remarks(image: MetadataImage, what: str, keep_as: str) -> list[str]:
    """A restore outlasts its command, so an operator who repeats the command may not know that it has ended."""
    same = [one.task_id for one in image.tasks.values() if one.what == what and one.state == DONE]
    return [f"task {max(same)} has done this restore already, and the records written since then are in {keep_as}"] if same else []


def _group_remarks(groups: Sequence[SavedGroup], have_positions: bool) -> list[str]:
    groups = [one for one in groups if one.name != LETTERS]
    if not groups:
        return []
    if have_positions:
        return [f"these groups get their positions of that time: {named([one.name for one in groups])}"]
    return [f"these groups get no positions, because the upgrade is not finalized: {named(list(map(_with_offsets, groups)))}"]


def _with_offsets(group: SavedGroup) -> str:
    offsets = [f"{number}:{committed.offset}" for (_, number), committed in group.offsets.items()]
    more = " …" if len(offsets) > OFFSETS_SHOWN else ""
    return f"{group.name} (had {' '.join(offsets[:OFFSETS_SHOWN])}{more})" if offsets else group.name
