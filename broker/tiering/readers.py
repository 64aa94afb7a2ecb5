"""Asks each broker once to read an object. One with wrong keys, or with a directory that only has the same path, must keep its records."""

from __future__ import annotations

from collections.abc import Set

import msgspec

from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.remote.bucket import BucketError
from broker.remote.requests import FAILING, Requests
from broker.remote.spans import Span
from raft.api import Clock
from wal.troubles import Troubles

METHOD_READS = "tier.reads"
RETRY_MS = 3_000
FORGET_MS = 15_000


class Readers:
    """`failures`: by broker, why it cannot read the bucket."""

    def __init__(self, node_id: int, requests: Requests, clock: Clock, links: Links, tasks: Tasks, troubles: Troubles) -> None:
        self._requests, self._clock, self._links, self._tasks, self._troubles = requests, clock, links, tasks, troubles
        self._confirmed = {node_id}
        self._asking: set[int] = set()
        self._retry_ms: dict[int, int] = {}
        self.failures: dict[int, str] = {}
        links.serve(METHOD_READS, self._serve)

    def unconfirmed(self, brokers: Set[int], span: Span) -> list[int]:
        """Return the brokers that have not read an object yet, and ask them to read `span`."""
        found = sorted(brokers - self._confirmed)
        for broker in found:
            if broker not in self._asking and self._clock.now_ms() >= self._retry_ms.get(broker, 0):
                self._asking.add(broker)
                self._tasks.spawn(self._ask(broker, span))
        return found

    def forget_old_failures(self, now_ms: int) -> None:
        """A broker that is no longer asked keeps no records on the disks: it is gone, or nothing waits for its answer."""
        for broker in [one for one in self.failures if one not in self._asking and now_ms >= self._retry_ms[one] + FORGET_MS]:
            self._forget_failure(broker)

    def _forget_failure(self, broker: int) -> None:
        self._troubles.clear(FAILING, f"node {broker}")
        self.failures.pop(broker, None)

    async def _ask(self, broker: int, span: Span) -> None:
        try:
            error = (await self._links.call(broker, METHOD_READS, msgspec.msgpack.encode(span), 60_000)).decode()
        except OSError:
            return  # health reports brokers that do not respond
        finally:
            self._asking.remove(broker)
            self._retry_ms[broker] = self._clock.now_ms() + RETRY_MS
        if error:
            self.failures[broker] = f"records stay on the disks, because node {broker} {error}"
            self._troubles.report(FAILING, self.failures[broker], f"node {broker}")
        else:
            self._forget_failure(broker)
            self._confirmed.add(broker)

    async def _serve(self, _sender: int, payload: bytes) -> bytes:
        if not self._requests.url:
            return b"has no remote.url"
        try:
            await self._requests.download(msgspec.msgpack.decode(payload, type=Span))
        except BucketError as error:
            return str(error).encode()
        return b""
