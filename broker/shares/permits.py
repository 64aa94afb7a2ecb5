"""Carries the requests for credit from the leaders of partitions to the coordinator of a share group, which owns its rates."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.groups.share.pacing import PAUSE_MS_MIN, Grant
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import Tasks
from broker.shares.calls import Call, Peers, coordinator_of
from broker.shares.context import ShareContext
from chronik._kafka.errors import KafkaError


class Wish(msgspec.Struct, frozen=True, array_like=True):
    """A partition has so many `jobs` that a member would begin now."""

    group: str
    topic: str
    partition_id: bytes
    jobs: int


AskForCredit = Callable[[Wish, Callable[[Grant | None], None]], None]
"""Calls its second argument later, with None if the coordinator has not answered."""


class Permits:
    """Serves both ends."""

    def __init__(self, context: ShareContext, coordinators: Coordinators[GroupsMachine], peers: Peers, tasks: Tasks) -> None:
        self._context = context
        self._coordinators = coordinators
        self._peers = peers
        self._tasks = tasks
        self._call = Call(peers, "share.credit", Wish, Grant, self._serve)

    def ask(self, wish: Wish, done: Callable[[Grant | None], None]) -> None:
        self._tasks.spawn(self._ask(wish, done))

    async def _ask(self, wish: Wish, done: Callable[[Grant | None], None]) -> None:
        try:
            coordinator = coordinator_of(wish.group, self._coordinators, self._context.image(), self._peers)
            grant = await self._call.ask(coordinator, wish)
        except KafkaError:
            done(None)
        else:
            done(grant)

    async def _serve(self, wish: Wish) -> Grant:
        group = self._coordinators.machine(wish.group).managed.get(ShareGroup, wish.group)
        limits = self._context.settings(wish.group).limits.of(wish.topic)
        if limits.rate is None:
            return Grant(0, PAUSE_MS_MIN)  # one of the two nodes has yet to hear of a change
        return group.pacer(limits.rate_topic).ask(wish.partition_id, wish.jobs, limits.rate, self._context.clock.now_ms())
