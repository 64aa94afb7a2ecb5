"""Enforces the quotas of clients on this broker (docs/guides/quotas.md). Runs on the loop thread.

A client above its quota gets its response at once, with the time to wait; its connection is not read for that time (KIP-219). While the cluster has
no quotas, requests do not get here.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TypeVar

from broker.metadata.operations.controller import TopicResult
from broker.network.buckets import Buckets
from broker.network.dispatcher import Dispatcher
from broker.network.muting import Muting
from broker.network.request import PRODUCE_KEY, Request
from broker.security.acls import ANONYMOUS
from broker.serving.address_limits import AddressLimits
from broker.serving.broker import Broker
from broker.serving.throttle_time import set_throttle_time
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.api_keys import ApiKey
from chronik._kafka.protocol.message import Message
from chronik._kafka.security.quotas import FETCH, MUTATIONS, NAME_CHARACTERS_MAX, PRODUCE, REQUEST_TIME, Entity, Quota, Quotas, quotas_of

log = logging.getLogger("chronik_server")

CLIENTS_MAX = 5_000
"""Pairs of user and client id whose quotas are cached, for up to FORGET_MS."""
LOGGED_MAX = 20
"""Throttled clients that are logged within FORGET_MS."""
FORGET_MS = 300_000
PERCENT_NS = 10_000_000
"""One per cent of a second."""

_EXEMPT = frozenset((ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE))  # the user is not known yet
_REFUSED = TopicResult(ErrorCode.THROTTLING_QUOTA_EXCEEDED, f"The quota {MUTATIONS} is exceeded; try again after the throttle time.")

Topic = TypeVar("Topic")


class Throttling:
    """One per node. Use: `update` with each metadata image. `responses`: the class of each API's response, by key."""

    def __init__(self, broker: Broker, dispatcher: Dispatcher) -> None:
        self._broker = broker
        self._dispatcher = dispatcher
        self._window_ms = 1000 * int_setting(broker.settings, "quota.window.size.seconds")
        burst_ms = self._window_ms * max(int_setting(broker.settings, "quota.window.num") - 1, 1)
        self._buckets = {name: Buckets(broker.clock, burst_ms) for name in (PRODUCE, FETCH, MUTATIONS)}
        self._buckets[REQUEST_TIME] = Buckets(broker.clock, burst_ms, self._window_ms)  # a pause of the process is not the client's fault
        self._muting = Muting(broker.clock, dispatcher.stats)
        self._quotas: Quotas = {}
        self._clients: dict[tuple[str, str], dict[str, Quota]] = {}
        self._logged: set[tuple[str, Entity]] = set()
        self._forgetting = False
        self.active = False
        self.addresses = AddressLimits(broker, Buckets(broker.clock, burst_ms), self._muting)
        self.responses: dict[int, type[Message]] = {}

    def update(self) -> None:
        self.addresses.update()
        quotas = self._broker.image.quotas
        if quotas is not self._quotas:
            self._quotas, self._clients, self.active = quotas, {}, bool(quotas)
            self._dispatcher.meter = self._begin if quotas else None
            self._muting.end_all()  # who is still above its quota is muted again by its next request

    def fetch_limits(self, request: Request, bytes_max: int) -> tuple[int, int]:
        """(time to wait in ms, size limit of the response). A Fetch that must wait gets no records."""
        quota = self._of(request).get(FETCH)
        if quota is None:
            return 0, bytes_max
        return self._throttle(request, FETCH, quota), min(bytes_max, int(quota.rate * self._window_ms / 1000))

    async def change_topics(
        self,
        request: Request,
        topics: Sequence[Topic],
        partitions: Callable[[Topic], int],
        change: Callable[[Sequence[Topic]], Awaitable[Sequence[TopicResult]]],
        refuses: bool,
    ) -> Sequence[TopicResult]:
        """Call `change` with the topics that the quota allows, and return a result for all (KIP-599).

        `partitions`: how many a topic's change creates or deletes. `refuses`: the client understands a refusal; others only wait afterwards.
        """
        quota = self._of(request).get(MUTATIONS) if self.active else None
        if quota is None:
            return await change(topics)
        buckets, total = self._buckets[MUTATIONS], 0
        allowed: dict[int, int] = {}
        for place, count in enumerate(map(partitions, topics)):
            if not (refuses and count and buckets.delay_ms(quota, total)):
                allowed[place] = count
                total += count
        results = dict(zip(allowed, await change([topics[place] for place in allowed]) if allowed else (), strict=True))
        made = sum(count for place, count in allowed.items() if results[place].error in (ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT))
        buckets.charge(quota, made)
        waits = len(allowed) < len(topics) if refuses else made > 0
        if waits and request.route.key != ApiKey.METADATA:  # its connection also carries the records of other topics
            self._throttle(request, MUTATIONS, quota)
        return [results.get(place, _REFUSED) for place in range(len(topics))]

    def _of(self, request: Request) -> Mapping[str, Quota]:
        session = request.connection.session
        client = ((session.user if session is not None else "") or ANONYMOUS, (request.client_id or "")[: NAME_CHARACTERS_MAX + 1])
        found = self._clients.get(client)
        if found is None:
            if len(self._clients) >= CLIENTS_MAX:
                del self._clients[next(iter(self._clients))]
            found = self._clients[client] = quotas_of(self._quotas, *client)
            if not self._forgetting:
                self._forgetting = True
                self._broker.clock.call_later(FORGET_MS, self._forget)
        return found

    def _forget(self) -> None:
        self._clients, self._logged, self._forgetting = {}, set(), False

    def _begin(self, request: Request) -> None:
        key = request.route.key
        quotas = {} if key in _EXEMPT else self._of(request)
        request.connection.charge_time = partial(self._charge_time, quotas[REQUEST_TIME]) if REQUEST_TIME in quotas else None
        if not quotas:
            return
        request.ended = partial(self._end, request.ended)
        if key == PRODUCE_KEY:  # now, because the next request does not wait for this one's response
            if PRODUCE in quotas:
                self._buckets[PRODUCE].charge(quotas[PRODUCE], request.size)
                self._throttle(request, PRODUCE, quotas[PRODUCE])
            if REQUEST_TIME in quotas:
                self._throttle(request, REQUEST_TIME, quotas[REQUEST_TIME])

    def _charge_time(self, quota: Quota, elapsed_ns: int) -> None:
        if self.active:
            self._buckets[REQUEST_TIME].charge(quota, elapsed_ns / PERCENT_NS)

    def _end(self, ended: Callable[[Request], None], request: Request) -> None:
        try:
            key, quotas = request.route.key, self._of(request)  # they may have changed while the request was waiting
            if key in (ApiKey.FETCH, ApiKey.SHARE_FETCH) and FETCH in quotas and not self._muting.remaining_ms(request.connection):
                self._buckets[FETCH].charge(quotas[FETCH], request.parts_size)
            if key != PRODUCE_KEY and REQUEST_TIME in quotas:
                self._throttle(request, REQUEST_TIME, quotas[REQUEST_TIME])
            delay_ms = self._muting.remaining_ms(request.connection)
            if delay_ms and request.parts:
                set_throttle_time(request, self.responses[key], delay_ms)
        finally:
            ended(request)

    def _throttle(self, request: Request, name: str, quota: Quota) -> int:
        """Mute the connection until its client is within the quota. Returns that time in ms."""
        delay_ms = self._buckets[name].delay_ms(quota)
        if delay_ms:
            self._muting.mute(request.connection, name, delay_ms)
            if len(self._logged) < LOGGED_MAX and (name, quota.owner) not in self._logged:
                self._logged.add((name, quota.owner))
                owner = " of ".join(f"{kind} {text!r}" for kind, text in quota.owner)
                log.info("%s from %s is throttled by the quota %s=%.15g", owner, request.connection.peer, name, quota.rate)
        return delay_ms
