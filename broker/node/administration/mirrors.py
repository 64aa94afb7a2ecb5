"""Operators' requests about mirrors."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import msgspec

from broker.config import WORKER_STRIDE
from broker.metadata.levels import MIRRORS
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.acls import acls_are_enforced
from broker.metadata.operations.draft import check_level
from broker.metadata.operations.mirrors import (
    ChangeMirror,
    CreateMirror,
    DeleteMirror,
    check_copied_acls,
    check_new_mirror,
    check_quotas,
    closed_topics,
    find_mirror,
    topics_of,
)
from broker.metadata.planning.assignment import check_replication_factor
from broker.mirror.belongings import Belongings
from broker.mirror.completeness import Completeness
from broker.mirror.connection import SourceError
from broker.mirror.following import follow_topics, make_plan, refusals
from broker.mirror.preview import preview
from broker.mirror.promotion import Promotion, PromotionRequest
from broker.mirror.reverting import Revert, RevertRequest
from broker.mirror.service import Mirrors
from broker.mirror.source import Source
from broker.mirror.status import partitions_of, summary
from broker.mirror.topic_patterns import WILDCARD_HINT, notes_on
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from chronik._base.address import split_address
from chronik._kafka.errors import ErrorCode, KafkaError

Json = Mapping[str, Any]

CHANGE_TIMEOUT_MS = 30_000
PATTERN_CHECK_S = 3
_SEE_PAGE = "see docs/guides/mirrors.md"
_CODES = {
    ErrorCode.UNSUPPORTED_VERSION: ("older_version", "see docs/operations/upgrade.md"),
    ErrorCode.REQUEST_TIMED_OUT: ("timeout", "see chronik mirror list before you try again"),
    ErrorCode.COORDINATOR_NOT_AVAILABLE: ("refused", "try again; if it lasts, see chronik health"),
    ErrorCode.RESOURCE_NOT_FOUND: ("not_found", "see chronik mirror list"),
    ErrorCode.DUPLICATE_RESOURCE: ("exists", "choose another name"),
    ErrorCode.POLICY_VIOLATION: ("refused", _SEE_PAGE),
}


@contextmanager
def _explained(source_hint: str = "the nodes must reach every broker of the source; check --from and --command-config") -> Iterator[None]:
    try:
        yield
    except SourceError as error:
        raise Refused("source_failed", str(error), source_hint) from error
    except KafkaError as error:
        code, hint = _CODES.get(error.code, ("invalid_request", _SEE_PAGE))
        raise Refused(code, str(error), hint) from error


def _check_pattern(pattern: str) -> None:
    try:
        re.compile(pattern)
    except (re.error, OverflowError, RecursionError) as error:
        raise Refused(
            "invalid_request", f"the pattern for topics is no regular expression: {error}", f"{WILDCARD_HINT}, as in 'orders.*,users'"
        ) from error


async def _notes_on_pattern(mirror: Mirror) -> list[str]:
    """A source that is away does not hold up the change."""
    try:
        with Source(mirror) as source:
            return list(notes_on(mirror.topics, await asyncio.wait_for(source.topics(), PATTERN_CHECK_S)))
    except SourceError, TimeoutError:
        return ["the source has not answered, so it is not known whether --topics selects any of its topics"]


def _check_values(mirror: Mirror) -> None:
    _check_pattern(mirror.topics)
    try:
        for server in mirror.servers:
            split_address(server)
    except ValueError as error:
        raise Refused("invalid_request", str(error), "name brokers of the source") from error


class MirrorRequests:
    """Each method returns JSON types, or raises `Refused`. `service()` raises it while the cluster cannot be changed."""

    def __init__(self, base: NodeBase, health: Health, service: Callable[[], Mirrors]) -> None:
        self._base = base
        self._health = health
        self._service = service

    async def listed(self) -> list[Json]:
        return [await self.status(name, with_partitions=False) for name in sorted(self._base.image().mirrors)]

    async def status(self, name: str, with_partitions: bool = True) -> Json:
        with _explained():
            mirror = find_mirror(self._base.image(), name)
        reports = await self._service().reports(name)
        partitions = partitions_of(topics_of(self._base.image(), name), reports)
        found = summary(mirror, partitions, reports) | {"closed_topics": closed_topics(self._base.image(), name)}
        return found | ({"partitions": msgspec.to_builtins(partitions)} if with_partitions else {})

    async def checked_status(self, name: str, topics: str) -> Json:
        """Also ask the source, and say whether all that it has of these topics is here."""
        _check_pattern(topics)
        with _explained():
            mirror = find_mirror(self._base.image(), name)
        with Source(mirror) as source:
            missing = await Completeness(self._service(), mirror, source, topics).missing()
        return {**await self.status(name), "complete": not missing, "missing": missing}

    async def create(self, mirror: Mirror, dry_run: bool) -> Json:
        """The source must answer, so that a wrong address or password is never stored."""
        _check_values(mirror)
        context, image = self._service().context, self._base.image()
        with _explained(), Source(mirror) as source:
            check_level(image, MIRRORS)
            check_new_mirror(image, mirror.name)
            check_quotas(image, mirror)
            check_replication_factor(mirror.replicas or 1, len(image.brokers))
            topics = await source.topics()
            if any(bytes(topic.topic_id) in image.topics_by_id for topic in topics.values()):
                raise Refused("invalid_request", "the source is this cluster", "name the other one with --from, and this one with --admin")
            plan = await make_plan(context, mirror, source, topics)
            found = await preview(mirror, source, topics, plan, self._free_bytes())
            if not plan.topics and not plan.refused:
                found["notes"].append("no topic of the source matches yet; --topics is a regular expression for the whole name")
            found["notes"] += notes_on(mirror.topics, topics)
            found["notes"] += self._acl_warnings(mirror) + await Belongings(context, mirror, source, dry_run=True).review()
            try:
                check_copied_acls(image, await source.acls() if mirror.acls else ())
            except KafkaError as error:
                found["notes"].append(f"no ACL is copied: {error.message}")
            if not dry_run:
                mirror = msgspec.structs.replace(mirror, cluster_id=source.cluster_id)
                await context.controller.submit(CreateMirror(mirror), CHANGE_TIMEOUT_MS)
                found["notes"] += refusals(await follow_topics(context, mirror, plan._replace(refused={})))
            return found | {"created": not dry_run}

    def _acl_warnings(self, mirror: Mirror) -> list[str]:
        ignored = mirror.acls and not acls_are_enforced(self._base.image(), self._base.config.kafka)
        return ["ACLs are copied, but not enforced here; see docs/guides/acls.md"] if ignored else []

    def _free_bytes(self) -> int:
        """The workers of a machine share its disk."""
        free = {node % WORKER_STRIDE: received.report.disk_free_bytes for node, received in self._health.neighbours.reports().items()}
        free[self._base.node_id % WORKER_STRIDE] = self._health.disk.free_bytes
        return sum(free.values())

    async def change(self, change: ChangeMirror) -> Json:
        with _explained():
            was_paused = find_mirror(self._base.image(), change.name).paused
            mirror = change.changed(self._base.image())
            _check_values(mirror)
            if mirror.ended and (change.topics is not None or change.acls or change.quotas or (change.paused is False and not was_paused)):
                raise Refused("refused", f"mirror {mirror.name} is promoted, and copies nothing more", "create another mirror")
            if change.servers is not None and change.access is None and mirror.access.password:
                raise Refused("invalid_request", "the stored password is not sent to other addresses", "add --command-config")
            if change.servers is not None or change.access is not None:
                with Source(mirror) as source:
                    await source.topics(())
            await self._base.controller.submit(change, CHANGE_TIMEOUT_MS)
        notes = await _notes_on_pattern(mirror) if change.topics else []
        return {**await self.status(change.name, with_partitions=False), "notes": notes}

    async def delete(self, name: str, delete_topics: bool) -> Json:
        with _explained():
            find_mirror(self._base.image(), name)
            if delete_topics and not self._base.settings.get("delete.topic.enable", True):
                raise Refused("refused", "delete.topic.enable is false", "promote the topics instead")
            result = await self._base.controller.submit(DeleteMirror(name, delete_topics), CHANGE_TIMEOUT_MS)
        return {"name": name, "deleted_topics": [item.name for item in result.items]}

    async def promote(self, name: str, request: PromotionRequest) -> Json:
        _check_pattern(request.topics)
        with _explained("try again, or use --force if the source is lost"):
            mirror = find_mirror(self._base.image(), name)
            with Source(mirror) as source:
                outcome = await Promotion(self._service(), mirror, source, request).attempt()
        outcome.warnings += self._acl_warnings(mirror)
        return msgspec.structs.asdict(outcome)

    async def revert(self, name: str, request: RevertRequest) -> Json:
        _check_pattern(request.topics)
        with _explained("revert again to continue, or open the topics here with --cancel"):
            mirror = find_mirror(self._base.image(), name)
            with Source(mirror) as source:
                return msgspec.structs.asdict(await Revert(self._service(), mirror, source, request).attempt())

    async def verify(self, name: str, topic: str, partition: int, offset: int) -> Json:
        """Compare the next part of a partition, which may be promoted already."""
        image = self._base.image()
        with _explained():
            names = {*find_mirror(image, name).promoted, *(one.name for one in topics_of(image, name))}
        found = image.partition(topic, partition)
        if found is None or topic not in names:
            raise Refused("not_found", f"mirror {name} has no partition {topic}-{partition}", f"see chronik mirror status {name}")
        return msgspec.structs.asdict(await self._service().compare(name, found.group_id, offset))
