"""Deletes the share groups that nobody uses and that hold nothing: when a new group needs their place, or after `offsets.retention.minutes`.

The coordinator decides, because only it knows the members. A group that holds retention never expires.
One with due jobs only gives way to a new group: on a topic that gets records, every forgotten group has some.
Unless that setting is lowered, a group with a topic expires by age only when memory is short.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.share.group import ShareGroup
from broker.io.tasks import OneAtATime
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.metadata.operations.controller import sleep
from broker.metadata.peers import PeerCall
from broker.settings import int_setting
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import DISPLACED, ShareContext
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.delivery.table import QueueTable
from broker.shares.operators.administration import ShareAdministration
from broker.shares.operators.positions import Positions
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

UNUSED_MS_MIN = 10_000
"""A group gives up its place only after so long without members, so that a restart of its consumers does not cost it."""
VAIN_PAUSE_MS = 5_000
"""This pause follows a search that has examined unused groups, and found that all hold something."""


class GroupExpiry:
    """Runs as a job of `Housekeeping`, both on coordinators and on the leaders of partitions."""

    def __init__(
        self,
        context: ShareContext,
        cluster: Cluster,
        table: QueueTable,
        positions: Positions,
        administration: ShareAdministration,
        count_letters: Callable[[str], Awaitable[int]],
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._table = table
        self._positions = positions
        self._administration = administration
        self._count_letters = count_letters
        self._next_check_ms = 0
        self._checking = OneAtATime(cluster.tasks.spawn)
        self._making_room = OneAtATime(cluster.tasks.spawn)
        self._unused = PeerCall(cluster.peers, "share.unused", list[str], dict[str, int], self._serve_unused)
        self._expire = PeerCall(cluster.peers, "share.expire", tuple[str, int], bool, self._serve_expire)

    def run(self, now_ms: int) -> None:
        context = self._context
        if not is_finalized(context.image(), RELEASE_0_7):
            context.shut_out.clear()
            return
        if context.shut_out:
            self._making_room.maybe_start(self._make_room)
        if now_ms >= self._next_check_ms:
            self._next_check_ms = now_ms + int_setting(context.broker_settings, "offsets.retention.check.interval.ms")
            self._checking.maybe_start(self._check_all)

    # On the leader of a partition that has no room

    async def _make_room(self) -> None:
        """One partition follows the other, because the same groups usually fill all of a topic."""
        shut_out = self._context.shut_out
        for partition_id in list(shut_out):
            await self._maybe_make_room(partition_id, shut_out.pop(partition_id, set()))

    async def _maybe_make_room(self, partition_id: GroupId, newcomers: set[str]) -> None:
        with suppress(KafkaError):  # the newcomers ask again, and health shows that they wait
            queues = self._table.get(partition_id)
            unused = await self._find_unused(queues)
            ages = self._context.ages()
            unused_ms = {group: ages.age_ms(used_ms) for group, used_ms in unused.items()}
            for group in sorted(unused, key=unused_ms.__getitem__, reverse=True):
                is_recent = unused_ms[group] < UNUSED_MS_MIN
                if is_recent or queues.free_places >= len(newcomers - queues.queues.keys()):
                    queues.lacks_unused_groups = False
                    return
                await self._expire.ask(self._cluster.coordinator_of(group, self._context.image()), (group, unused[group]))
            queues.lacks_unused_groups = queues.free_places <= 0
            if queues.lacks_unused_groups and unused:
                await sleep(self._context.clock, VAIN_PAUSE_MS)

    async def _find_unused(self, queues: PartitionQueues) -> dict[str, int]:
        by_node: dict[int, list[str]] = {}
        for group, queue in queues.queues.items():
            if queue.has_members:
                by_node.setdefault(self._cluster.coordinator_of(group, self._context.image()), []).append(group)
        unused: dict[str, int] = {}
        for node, groups in by_node.items():
            unused |= await self._unused.ask(node, groups)
        return unused

    # On the coordinator

    async def _serve_unused(self, names: Sequence[str]) -> dict[str, int]:
        """Return since when each group is unused, except those that are kept in any case."""
        groups = filter(None, map(self._cluster.find_group, names))
        return {group.group_id: group.used_ms for group in groups if group.is_empty() and not self._is_kept(group)}

    async def _serve_expire(self, question: tuple[str, int]) -> bool:
        name, used_ms = question
        return await self._maybe_delete(name, used_ms, "a new group needs its place in a partition", drops_due_jobs=True)

    async def _check_all(self) -> None:
        machines = self._cluster.coordinators.leading()
        groups = [group for machine in machines for group in machine.managed.groups.values() if isinstance(group, ShareGroup)]
        for group in groups:
            with suppress(KafkaError):  # the next check tries again
                await self._check(group)
            await sleep(self._context.clock, 0)

    async def _check(self, group: ShareGroup) -> None:
        """A kept group counts as used now and then. So half of the time is left after its hold ends, or its topic is promoted."""
        if not group.is_empty():
            return
        config = GroupConfig().with_retention_of(self._context.broker_settings)
        ages = self._context.ages()
        unused_ms = ages.passed_ms - config.pause.age_begins_ms(ages.dated_ms(group.used_ms))
        is_due = 2 * unused_ms >= config.retention_ms
        if not group.used_ms or (is_due and self._is_kept(group)):
            await self._cluster.run(group.group_id, ShareGroup.note_use)
        elif unused_ms >= config.retention_ms and not self._is_spared(group, config):
            await self._maybe_delete(group.group_id, group.used_ms, "it has had no member for offsets.retention.minutes", drops_due_jobs=False)

    async def _maybe_delete(self, name: str, used_ms: int, reason: str, drops_due_jobs: bool) -> bool:
        """Delete a group that was last used at this time, unless it holds something."""

        def check_expired(current: ShareGroup) -> None:
            current.check_unused()
            if current.used_ms != used_ms or self._is_kept(current) or self._administration.remains.is_named(name):
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group is in use again.")

        await self._cluster.sync_metadata()  # it may just have got a hold
        group = self._cluster.find_group(name)
        due = None if group is None else await self._count_due_jobs(group)
        if due is None or (due and not drops_due_jobs):
            return False
        try:
            await self._administration.delete_group(name, check_expired)
        except KafkaError as error:
            if error.code != ErrorCode.NON_EMPTY_GROUP:
                raise
            return False
        log.log(logging.WARNING if due else logging.INFO, "share group %r has expired with %d unfinished jobs, because %s", name, due, reason)
        if due:  # its own counters are gone
            self._context.troubles.report(DISPLACED, f"share group {name!r} has lost its place and {due} unfinished jobs to a new group", name, due)
        return True

    def _is_spared(self, group: ShareGroup, config: GroupConfig) -> bool:
        """Return whether the group stays, although it is unused. As a new group, it would skip the jobs that are sent before it comes back."""
        return config.spares_offsets and any(group.existing_topics()) and not self._cluster.coordinators.is_half_full()

    def _is_kept(self, group: ShareGroup) -> bool:
        """Return whether an operator or a mirror has made the group wait for its members."""
        settings = self._context.settings(group.group_id)
        if settings.holds_retention:
            return True
        return any(settings.pauses(topic.name) or topic.origin is not None for topic in group.existing_topics())

    async def _count_due_jobs(self, group: ShareGroup) -> int | None:
        """Return how many jobs only lack a member. It is None if others wait for their time or for an operator, or if that is unknown."""
        partitions = [partition.group_id for topic in group.existing_topics() for partition in topic.partitions]
        due = 0
        for position in (await self._positions.read(group.group_id, partitions)).values():
            jobs = position.jobs
            if jobs is None or jobs.delayed or jobs.dying or jobs.locked:
                return None
            due += jobs.unfinished
        return None if await self._count_letters(group.group_id) else due
