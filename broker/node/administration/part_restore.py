"""Brings the positions of one group or the ACLs back from a backup, and reads the schemas of a subject there (docs/adr/0104).

Any node accepts these requests. Each ends within its request, deletes nothing, and can be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from broker.backup.archive import Chain, Manifest, moment
from broker.backup.saved.batches import records_of
from broker.backup.saved.positions import one_group, read_queues
from broker.backup.saved.topics import backup_at
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_5, is_finalized, not_finalized_text
from broker.metadata.operations.acls import CreateAcls
from broker.node.administration.movement import CHANGE_TIMEOUT_MS, refusal
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from broker.restores.facts.gathering import plan_for_group
from broker.restores.facts.sources import Sources, refusing_faults
from broker.restores.groups.effects import report_of
from broker.restores.plan.remarks import SCHEMAS_TOPIC
from broker.restores.plan.request import check_gaps
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Acl

Json = Mapping[str, Any]

ACLS_AT_A_TIME = 1_000
_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NON_EMPTY_GROUP)


class PartRestores:
    """Implements `admin_api.view.PartRestore`. `sources()` raises Refused unless this node's metadata is current."""

    def __init__(self, base: NodeBase, sources: Callable[[], Sources]) -> None:
        self._base = base
        self._sources = sources

    async def group(self, name: str, at_ms: int, allow_stale: bool, dry_run: bool) -> Json:
        """Set a group's positions to those of a backup. Those that the backup lacks stay as they are."""
        sources = self._sources()
        if not is_finalized(self._base.image(), RELEASE_0_5):
            raise Refused("older_version", not_finalized_text(RELEASE_0_5, "The restore of a group"), "see docs/operations/upgrade.md")
        backup = await sources.read_backup(partial(backup_at, at_ms))
        groups, gaps = await sources.read_backup(partial(one_group, backup, name))
        check_gaps(gaps, allow_stale)
        if not groups:
            reason = f"the newest backup at or before that time, of {moment(backup.manifest.time_ms)}, has no positions of a group {name}"
            raise Refused("not_found", reason, "check its name, or choose another time")
        await sources.read_backup(partial(read_queues, backup, groups))
        topics = {one.name: one for one in self._base.image().topics.values() if not one.restoring}
        try:
            plan = await plan_for_group(groups[0], backup.image, topics, sources)
            if not dry_run and (plan.group.offsets or plan.group.queues):
                await sources.groups.store(plan.group, topics, restoring=False)
        except KafkaError as error:
            raise _group_refusal(name, error) from error
        shown = {"group": name, "members": plan.members, "positions": plan.rows, "remarks": gaps}
        return {**_backup(backup.manifest), **shown, **report_of(plan.effects)}

    async def acls(self, at_ms: int, dry_run: bool) -> Json:
        """Add the ACLs of a backup that are `missing` now. Those `added_since` stay. An ACL is an array, as in `__meta`."""
        manifest, image = await self._sources().read_backup(partial(backup_at, at_ms))
        missing, added_since = await self._sources().requests.on_thread(partial(_differences, image, self._base.image()))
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
        sources = self._sources()
        manifest, image = await sources.read_backup(partial(backup_at, at_ms))
        if SCHEMAS_TOPIC not in image.topics:
            raise Refused("not_found", f"the backup of {moment(manifest.time_ms)} has no schemas", "choose another time")
        partition = image.topics[SCHEMAS_TOPIC].partitions[0].group_id
        with refusing_faults():
            records = await records_of(manifest.chains.get(partition, Chain()), sources.requests, partial(_concerns, subject))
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
    except msgspec.MsgspecError, UnicodeError:
        return False


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="replace")
