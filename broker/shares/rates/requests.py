"""Carries the requests for tokens from the leaders of partitions to the coordinator of a share group, which owns its rate limiters."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.groups.share.rate_limiter import PAUSE_MS_MIN, TokenGrant
from broker.metadata.peers import PeerCall
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from chronik._kafka.errors import KafkaError


class TokenRequest(msgspec.Struct, frozen=True, array_like=True):
    """Says that a partition has so many `jobs` that a member would begin now."""

    group: str
    topic: str
    partition_id: bytes
    jobs: int


AskForTokens = Callable[[TokenRequest, Callable[[TokenGrant | None], None]], None]
"""Such a function calls its second argument later, with None if the coordinator has not answered."""


class TokenRequests:
    """Requests tokens from a group's coordinator, and answers such requests on the coordinator."""

    def __init__(self, context: ShareContext, cluster: Cluster) -> None:
        self._cluster = cluster
        self._context = context
        self._call = PeerCall(cluster.peers, "share.credit", TokenRequest, TokenGrant, self._serve)

    def ask(self, request: TokenRequest, done: Callable[[TokenGrant | None], None]) -> None:
        self._cluster.tasks.spawn(self._ask(request, done))

    async def _ask(self, request: TokenRequest, done: Callable[[TokenGrant | None], None]) -> None:
        try:
            coordinator = self._cluster.coordinator_of(request.group, self._context.image())
            grant = await self._call.ask(coordinator, request)
        except KafkaError:
            done(None)
        else:
            done(grant)

    async def _serve(self, request: TokenRequest) -> TokenGrant:
        group = self._cluster.coordinators.machine(request.group).managed.get(ShareGroup, request.group)
        limits = self._context.settings(request.group).limits.of(request.topic)
        if limits.rate is None:
            return TokenGrant(0, PAUSE_MS_MIN)  # one of the two nodes has yet to hear of a change
        return group.rates.ask(limits.rate_topic, request.partition_id, request.jobs, limits.rate)
