"""Consumers of many partitions, which compare what they are told with a plain fetch.

The first request of a connection reads all its partitions. So a request on a new connection is the plain fetch.
"""

import asyncio
from itertools import groupby
from typing import NamedTuple

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic
from chronik._kafka.records.batch import stored_batches
from tests.simulation.invariants import Broken
from tests.simulation.pipelining.client import BACKOFF_S, Client

VERSION = 12
LONG_WAIT_MS = 20_000
LOOK_S = 0.5
OVERDUE_S = 4
"""A waiting fetch must not miss news for so long. A leader that has lost its lease needs an election timeout to find that out."""


class Told(NamedTuple):
    """What a client knows about a partition."""

    error: int
    high_watermark: int
    log_start_offset: int
    has_records: bool


def _results(response):
    return {(topic.topic, one.partition_index): one for topic in response.responses for one in topic.partitions}


def _told(result):
    if result.error_code:
        return Told(result.error_code, -1, -1, False)
    return Told(0, result.high_watermark, result.log_start_offset, bool(result.records))


class WideConsumer(Client):
    """Reads a changing choice of partitions from one node, and leaves each for a while after an error."""

    def __init__(self, cluster, node, uses_session):
        super().__init__(cluster, "wide", timeout_s=30)
        self.node = node
        self.uses_session = uses_session
        self.read_committed = self.random.random() < 0.5
        self.offsets = {}
        self.subscribed = set()
        self.told = {}
        self.sent = {}
        """The offsets that the node's session has."""
        self.session_id = 0
        self.epoch = 0

    async def run(self):
        while True:
            self._change_subscription()
            await (self._compare() if self.random.random() < 0.6 else self._wait_for_news())
            await asyncio.sleep(self.random.choice((0, 0, BACKOFF_S, 3 * BACKOFF_S)))

    def _change_subscription(self):
        everything = self.cluster.wide_partitions
        if self.random.random() < 0.2 or not self.subscribed:
            self.subscribed |= set(self.random.sample(everything, self.random.choice((1, len(everything)))))
        elif self.random.random() < 0.1 and len(self.subscribed) > 1:
            self.subscribed.remove(self.random.choice(sorted(self.subscribed)))
        if self.random.random() < 0.02:
            self.read_committed = not self.read_committed

    async def _compare(self):
        """Where the plain fetches before and after a request agree, the client must know the same."""
        before = await self._fetch_plainly()
        response = await self._ask(0)
        after = await self._fetch_plainly()
        if not self._take(response):
            return
        for partition in sorted(before.keys() & after.keys()):
            if before[partition] == after[partition] != self.told[partition]:
                raise Broken(f"StaleFetch: node {self.node} has told {self.told[partition]} of {partition}, but a plain fetch {after[partition]}")
        self.cluster.counts["fetch_compared"] += 1
        self._go_on(response)

    async def _wait_for_news(self):
        waiting = self._ask(LONG_WAIT_MS)
        seen_s = {}
        while not waiting.done():
            await asyncio.wait([waiting], timeout=LOOK_S)
            found = {} if waiting.done() else await self._fetch_plainly()
            seen_s = {one: seen_s.get(one, self.cluster.now_s) for one, told in found.items() if told.error or told.has_records}
            for partition, since_s in seen_s.items():
                if self.cluster.now_s - since_s > OVERDUE_S and not waiting.done():
                    raise Broken(f"MissedWakeUp: a fetch waits at node {self.node}, although {partition} has {found[partition]}")
        if self._take(waiting.result()):
            for told in self.told.values():
                self.cluster.counts[f"woken_by_{ErrorCode(told.error).name if told.error else 'records'}"] += bool(told.error or told.has_records)
            self._go_on(waiting.result())

    def _request(self, partitions, **fields):
        topics = [FetchTopic(topic=name, partitions=[self._wanted(one) for one in own]) for name, own in groupby(partitions, key=lambda one: one[0])]
        return FetchRequest(min_bytes=1, isolation_level=int(self.read_committed), topics=topics, **fields)

    def _wanted(self, partition):
        return FetchPartition(partition=partition[1], fetch_offset=self.offsets.get(partition, 0), partition_max_bytes=4096)

    async def _fetch_plainly(self):
        client = Client(self.cluster, "wide")
        response = await client.send(self.node, self._request(sorted(self.subscribed)), VERSION)
        client.close()
        return {} if response is None else {partition: _told(result) for partition, result in _results(response).items()}

    def _ask(self, wait_ms):
        wanted = {one: self.offsets.get(one, 0) for one in sorted(self.subscribed)}
        if self.session_id:
            changed = [one for one, offset in wanted.items() if self.sent.get(one) != offset]
            forgotten = [ForgottenTopic(topic=name, partitions=[index]) for name, index in self.sent if (name, index) not in wanted]
            request = self._request(changed, session_id=self.session_id, session_epoch=self.epoch, forgotten_topics_data=forgotten)
            self.cluster.counts["incremental_fetch"] += 1
        else:
            request = self._request(self.random.sample(list(wanted), len(wanted)), session_epoch=0 if self.uses_session else -1)
        request.max_wait_ms = wait_ms
        self.sent = wanted
        return self.send(self.node, request, VERSION)

    def _take(self, response):
        """Update what the client knows. Return False if it must begin again."""
        if response is None or response.error_code or response.throttle_time_ms:
            self.session_id = 0
            return False
        earlier = self.told if self.session_id else {}
        self.told = {one: told._replace(has_records=False) for one, told in earlier.items() if one in self.sent}
        self.told |= {partition: _told(result) for partition, result in _results(response).items()}
        if self.told.keys() != self.sent.keys():
            raise Broken(f"StaleFetch: node {self.node} has told of {sorted(self.told)}, but was asked for {sorted(self.sent)}")
        self.epoch = self.epoch + 1 if self.session_id else 1
        self.session_id = response.session_id
        return True

    def _go_on(self, response):
        for partition, result in _results(response).items():
            for base_offset, _, _, last_offset_delta, *_ in stored_batches([result.records] if result.records else []):
                self.offsets[partition] = base_offset + last_offset_delta + 1
            if result.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                self.offsets[partition] = self.cluster.log_starts.get(partition, 0)
            if result.error_code:
                self.subscribed.discard(partition)
