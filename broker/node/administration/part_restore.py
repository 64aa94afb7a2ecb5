"""Brings the positions of one group or the ACLs back from a backup, and reads the schemas of a subject there (docs/adr/0104).

Any node accepts these requests. Each ends within its request, deletes nothing, and can be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from broker.backup.archive import Chain, Manifest, moment
from broker.backup.restore.topic.choosing import backup_at
from broker.backup.restore.topic.effects import report_of
from broker.backup.restore.topic.fitting import GroupPlan, plan_group
from broker.backup.restore.topic.records import records_of
from broker.backup.restore.topic.saved_positions import Committed, SavedGroup, one_group, read_queues
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_5, is_finalized, not_finalized_text
from broker.metadata.operations.acls import CreateAcls
from broker.node.administration.backup_reading import accept_gaps, read_backup, refusing_faults
from broker.node.administration.movement import CHANGE_TIMEOUT_MS, refusal
from broker.node.administration.topic_restore import SCHEMAS_TOPIC
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.partition.positions import Stored
from broker.refused import Refused
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Acl

Json = Mapping[str, Any]

ACLS_AT_A_TIME = 1_000
_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NON_EMPTY_GROUP)


class PartRestores:
    """Implements `admin_api.view.PartRestore`. `member()` raises Refused unless this node's metadata is current."""

    def __init__(self, base: NodeBase, member: Callable[[], Member]) -> None:
        self._base = base
        self._member = member

    async def group(self, name: str, at_ms: int, allow_stale: bool, dry_run: bool) -> Json:
        """Set a group's positions to those of a backup. Those that the backup lacks stay as they are."""
        member = self._member()
        if not is_finalized(self._base.image(), RELEASE_0_5):
            raise Refused("older_version", not_finalized_text(RELEASE_0_5, "The restore of a group"), "see docs/operations/upgrade.md")
        found = await read_backup(member, partial(backup_at, at_ms))
        groups, gaps = await read_backup(member, partial(one_group, found, name))
        remarks = accept_gaps(gaps, allow_stale)
        if not groups:
            reason = f"the newest backup at or before that time, of {moment(found.manifest.time_ms)}, has no positions of a group {name}"
            raise Refused("not_found", reason, "check its name, or choose another time")
        await read_backup(member, partial(read_queues, found, groups))
        topics = {one.name: one for one in self._base.image().topics.values() if not one.restoring}
        try:
            plan = await self._plan(groups[0], found.image, topics)
            if not dry_run and (plan.group.offsets or plan.group.queues):
                await member.positions.store(plan.group, topics, restoring=False)
        except KafkaError as error:
            raise _group_refusal(name, error) from error
        shown = {"group": name, "members": plan.members, "positions": plan.rows, "remarks": remarks}
        return {**_backup(found.manifest), **shown, **report_of(plan.effects)}

    async def _plan(self, saved: SavedGroup, image: MetadataImage, topics: Mapping[str, TopicImage]) -> GroupPlan:
        member = self._member()
        existing = {
            (topic, number): topics[topic].partitions[number].group_id
            for topic, number in (*saved.offsets, *saved.queues)
            if topic in topics and number < len(topics[topic].partitions)
        }
        present = await member.positions.group(saved.name)
        bounds = await member.positions.bounds(existing.values())
        kept = await member.positions.kept(existing.values())
        now = SavedGroup(saved.name, {(topic, number): Committed(offset, "") for topic, number, offset in present.offsets})
        for place, partition in existing.items() if present.is_queue else ():
            packed = (await member.shares.positions.stored(partition)).get(saved.name)
            if packed is not None:
                now.queues[place] = await member.remote.backup_store.on_thread(packed.unpack)
        others = {name for name, _ in existing if topics[name].topic_id != image.topics[name].topic_id}
        stored = {place: Stored(bounds[partition], kept[partition]) for place, partition in existing.items()}
        return await member.remote.backup_store.on_thread(partial(plan_group, saved, present.members, now, stored, others))

    async def acls(self, at_ms: int, dry_run: bool) -> Json:
        """Add the ACLs of a backup that are `missing` now. Those `added_since` stay. An ACL is an array, as in `__meta`."""
        manifest, image = await read_backup(self._member(), partial(backup_at, at_ms))
        missing, added_since = await self._member().remote.backup_store.on_thread(partial(_differences, image, self._base.image()))
        for start in range(0, 0 if dry_run else len(missing), ACLS_AT_A_TIME):
            await self._add(missing[start : start + ACLS_AT_A_TIME])
        return {**_backup(manifest), "missing": msgspec.to_builtins(missing), "added_since": msgspec.to_builtins(added_since)}

    async def _add(self, acls: Iterable[Acl]) -> None:
        try:
            result = await self._base.controller.submit(CreateAcls(tuple(acls)), CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            raise refusal(error) from error
        for item in result.items:
            if item.error:
                raise Refused("refused", f"not all ACLs were added: {item.message}", "remove the cause, and repeat the restore")

    async def schemas(self, subject: str, at_ms: int) -> Json:
        """The records of `_schemas` about a subject, as a backup has them. The registry knows what they mean."""
        member = self._member()
        manifest, image = await read_backup(member, partial(backup_at, at_ms))
        if SCHEMAS_TOPIC not in image.topics:
            raise Refused("not_found", f"the backup of {moment(manifest.time_ms)} has no schemas", "choose another time")
        partition = image.topics[SCHEMAS_TOPIC].partitions[0].group_id
        with refusing_faults():
            records = await records_of(manifest.chains.get(partition, Chain()), member.remote.cache.requests, partial(_concerns, subject))
        rows = [{"key": _text(one.key), "value": _text(one.value)} for one in records]
        return {**_backup(manifest), "stale": partition in manifest.stale or partition in image.lost, "records": rows}


def _backup(manifest: Manifest) -> Json:
    return {"backup_number": manifest.number, "backup_time_ms": manifest.time_ms}


def _group_refusal(name: str, error: KafkaError) -> Refused:
    if error.code in _HAS_MEMBERS:
        return Refused("group_in_use", f"group {name} has members, which would overwrite the restored positions", "stop them first")
    return Refused("refused", f"the positions of group {name} are not restored, or not all: {error.message}", "the restore can be repeated")


def _differences(saved: MetadataImage, present: MetadataImage) -> tuple[list[Acl], list[Acl]]:
    then = dict.fromkeys(acl for acls in saved.acls.values() for acl in acls)
    now = dict.fromkeys(acl for acls in present.acls.values() for acl in acls)
    return [acl for acl in then if acl not in now], [acl for acl in now if acl not in then]


class _SchemaKey(msgspec.Struct):
    subject: str | None = None


def _concerns(subject: str, record: Record) -> bool:
    """A record without a subject may concern all. The registry skips malformed ones, too."""
    try:
        return msgspec.json.decode(record.key or b"", type=_SchemaKey).subject in (subject, None, "")
    except (msgspec.MsgspecError, UnicodeError):
        return False


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="replace")
