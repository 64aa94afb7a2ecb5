"""Copies the settings of groups and the quotas of the source, and names what does not come along. A value that is set here is never replaced."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import TypeVar

from broker.metadata.builder import RESOURCE_GROUP
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.mirrors import moved_acls, stored_acls
from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.metadata.operations.quotas import QuotaChange
from broker.mirror.connection import SourceError, UnsupportedError, check_code
from broker.mirror.context import MirrorContext
from broker.mirror.positions import source_groups
from broker.mirror.source import TOPICS_PER_REQUEST, Source
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.describe_client_quotas import DescribeClientQuotasRequest, DescribeClientQuotasResponse
from chronik._kafka.protocol._generated.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
)
from chronik._kafka.protocol._generated.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from chronik._kafka.security.quotas import entity_of

SET_FOR_GROUP = 8
"""The source of a value in DescribeConfigs."""
_Value = TypeVar("_Value")


class Belongings:
    """For one use. With `dry_run` it changes nothing."""

    def __init__(self, context: MirrorContext, mirror: Mirror, source: Source, dry_run: bool = False) -> None:
        self._context = context
        self._mirror = mirror
        self._source = source
        self._dry_run = dry_run
        self._notes: list[str] = []

    async def copy(self) -> None:
        await self._noting("settings of groups are not copied", self._group_settings())
        if self._mirror.quotas:
            await self._noting("quotas are not copied", self._quotas())

    async def review(self) -> list[str]:
        """Copy, and return a note on everything that stays different."""
        self._notes += self._source.weaker_checks()
        await self.copy()
        if not self._mirror.quotas:
            await self._noting("the source's quotas are unknown", self._quotas())
        await self._noting("the source's users are unknown", self._users())
        if self._mirror.acls and self._mirror.promoted:
            await self._noting("the source's ACLs are unknown", self._acls())
        return list(dict.fromkeys(self._notes))

    async def _noting(self, failure: str, work: Awaitable[object]) -> None:
        try:
            await work
        except UnsupportedError:
            return  # the source has no such things
        except (SourceError, KafkaError) as error:
            self._notes.append(f"{failure}: {error}")

    def _to_add(self, owner: str, theirs: Mapping[str, _Value], ours: Mapping[str, _Value], moved: bool) -> dict[str, _Value]:
        new = {} if moved else {key: value for key, value in theirs.items() if key not in ours}
        for key, value in theirs.items():
            if key not in new and ours.get(key) != value:
                self._notes.append(f"{owner} has {key}={value} in the source, but it stays {ours.get(key, 'unset')} here")
        return {} if self._dry_run else new

    async def _group_settings(self) -> None:
        listed = await self._source.any_broker().ask(ListConfigResourcesRequest(resource_types=[RESOURCE_GROUP]), ListConfigResourcesResponse, 1, 1)
        check_code(listed.error_code, "their list")
        names = [one.resource_name for one in listed.config_resources]
        moved = await source_groups(self._source, set(self._mirror.promoted)) if names else {}
        for start in range(0, len(names), TOPICS_PER_REQUEST):
            for result in await self._source.settings(names[start : start + TOPICS_PER_REQUEST], RESOURCE_GROUP):
                name = result.resource_name
                if result.error_code:
                    self._notes.append(f"the source does not show the settings of group {name}; allow DescribeConfigs on it")
                theirs = {one.name: one.value or "" for one in result.configs if one.config_source == SET_FOR_GROUP}
                if new := self._to_add(f"group {name}", theirs, self._context.image().group_configs.get(name, {}), name in moved):
                    change = SetConfigs(RESOURCE_GROUP, name, tuple(ConfigChange(*pair) for pair in new.items()))
                    await self._noting(f"the settings of group {name} are not copied", self._context.controller.submit(change, INTERNAL_TIMEOUT_MS))

    async def _quotas(self) -> None:
        found = await self._source.any_broker().ask(DescribeClientQuotasRequest(components=[]), DescribeClientQuotasResponse, 0, 1)
        check_code(found.error_code, "their list")
        for entry in found.entries or ():
            entity = entity_of((part.entity_type, part.entity_name) for part in entry.entity)
            owner = " with ".join(f"{part.entity_type} {part.entity_name or '(default)'}" for part in entry.entity)
            theirs, ours = {one.key: one.value for one in entry.values}, self._context.image().quotas.get(entity, {})
            if not self._mirror.quotas:
                self._notes += [] if ours else ["the source has quotas, which are copied only with --quotas"]
            elif new := self._to_add(owner, theirs, ours, moved=bool(self._mirror.promoted)):
                items = await self._context.controller.alter_quotas([QuotaChange(entity, tuple(new.items()))], False, INTERNAL_TIMEOUT_MS)
                self._notes += [f"the quotas of {owner} are not copied: {item.message}" for item in items if item.error]

    async def _users(self) -> None:
        found = await self._source.any_broker().ask(DescribeUserScramCredentialsRequest(users=None), DescribeUserScramCredentialsResponse, 0, 0)
        check_code(found.error_code, "their list")
        if missing := sorted(one.user for one in found.results if one.user not in self._context.image().users):
            self._notes.append(f"passwords cannot be copied; create these users with chronik user import: {', '.join(missing)}")

    async def _acls(self) -> None:
        acls = await self._source.acls()
        new = moved_acls(self._mirror, acls).difference(self._mirror.copied_acls, stored_acls(self._context.image(), acls))
        self._notes += sorted(f"a new ACL of {acl.principal} for {acl.name} is not copied, because it acts on what has moved" for acl in new)
