"""Clients that change something at whichever node accepts it, and then ask every node for it. An error is right, and an older value is not."""

import asyncio

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import fetch, list_offsets, offset_commit, offset_fetch, produce
from chronik._kafka.protocol._generated.add_offsets_to_txn import AddOffsetsToTxnRequest
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.invariants import Broken
from tests.simulation.pipelining.client import COORDINATOR_IS_BUSY, TRANSACTION_KEY, Client
from tests.simulation.whole.process import WALL_MS

TOPIC = "watched"
GROUP = "watchers"
TRANSACTIONAL_ID = "watcher"
LATEST = -1
CHANGE_TIMEOUT_S = 0.1
"""A former leader holds a change until it steps down. The witness must find the new one before that."""
PAUSE_S = 0.1


class Witness:
    """Subclasses have `change(node)`, which returns the acknowledged value or None, and `check(node, value)`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.changes = 0
        self.writer = Client(cluster, "witness", timeout_s=CHANGE_TIMEOUT_S)
        self.reader = Client(cluster, "witness")
        self._checks = {}

    async def run(self):
        await self.prepare()
        while not self.cluster.is_healed:
            for node in self.cluster.nodes:
                value = await self.change(node)
                if value is not None:
                    self.changes += 1
                    self._check_everywhere(value)
            await asyncio.sleep(PAUSE_S)

    async def prepare(self):
        """Do what is needed before the first change."""

    def _check_everywhere(self, value):
        for node in self.cluster.nodes:
            if node not in self._checks or self._checks[node].done():
                self._checks[node] = self.cluster.spawn(self.check(node, value))

    def judge(self, node, api, is_stale, told):
        self.cluster.counts[f"checked_{api}"] += 1
        if is_stale:
            raise Broken(f"Stale{api}: node {node} has told {told}")


class RecordWitness(Witness):
    """Writes to one partition with acks=1. The value is the offset after the record."""

    def __init__(self, cluster, index):
        super().__init__(cluster)
        self.index = index
        self._positions = {}

    async def change(self, node):
        batch = build_batch([Record(0, WALL_MS + int(1000 * self.cluster.now_s), b"%d" % self.changes, b"value")])
        topic = produce.TopicProduceData(name=TOPIC, partition_data=[produce.PartitionProduceData(index=self.index, records=bytes(batch))])
        response = await self.writer.send(node, produce.ProduceRequest(acks=1, timeout_ms=1000, topic_data=[topic]), 9)
        result = response.responses[0].partition_responses[0] if response is not None else None
        return None if result is None or result.error_code else result.base_offset + 1

    async def check(self, node, end):
        check = self.cluster.random.choice((self._list_offsets, self._begin_to_consume, self._consume, self._consume))
        await check(node, end)

    async def _list_offsets(self, node, end):
        asked = list_offsets.ListOffsetsPartition(partition_index=self.index, timestamp=LATEST)
        request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=[list_offsets.ListOffsetsTopic(name=TOPIC, partitions=[asked])])
        response = await self.reader.send(node, request, 7)
        result = response.topics[0].partitions[0] if response is not None else None
        if result is not None and not result.error_code:
            self.judge(node, "ListOffsets", result.offset < end, f"the end {result.offset} after {end}")

    async def _begin_to_consume(self, node, end):
        newcomer = Client(self.cluster, "witness")
        result = await self._fetch(newcomer, node, 0)
        newcomer.close()
        if result is not None and not result.error_code:
            self.judge(node, "FirstFetch", result.high_watermark < end, f"the end {result.high_watermark} after {end}")

    async def _consume(self, node, end):
        """Go on from the last position at this node, or from the end that another has told."""
        offset = self.cluster.random.choice((end, self._positions.get(node, 0)))
        result = await self._fetch(self.reader, node, offset)
        if result is None:
            return
        self.judge(node, "Range", result.error_code == ErrorCode.OFFSET_OUT_OF_RANGE, f"that offset {offset} is out of range")
        if not result.error_code:
            self._positions[node] = result.high_watermark
        if not result.error_code and not result.records:
            self.judge(node, "EmptyFetch", result.high_watermark < end, f"the end {result.high_watermark} after {end}")

    async def _fetch(self, client, node, offset):
        asked = fetch.FetchPartition(partition=self.index, fetch_offset=offset, partition_max_bytes=100)
        request = fetch.FetchRequest(max_wait_ms=20, min_bytes=1, topics=[fetch.FetchTopic(topic=TOPIC, partitions=[asked])])
        response = await client.send(node, request, 12)
        return response.responses[0].partitions[0] if response is not None and response.responses else None


class OffsetWitness(Witness):
    """Commits rising offsets for a group without members."""

    async def prepare(self):
        await self.cluster.administer(FindCoordinatorRequest(key=GROUP), 3, lambda response: not response.error_code)

    async def change(self, node):
        offset = self.changes + 1
        partition = offset_commit.OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        topic = offset_commit.OffsetCommitRequestTopic(name=TOPIC, partitions=[partition])
        response = await self.writer.send(node, offset_commit.OffsetCommitRequest(group_id=GROUP, topics=[topic]), 8)
        return None if response is None or response.topics[0].partitions[0].error_code else offset

    async def check(self, node, offset):
        topic = offset_fetch.OffsetFetchRequestTopic(name=TOPIC, partition_indexes=[0])
        response = await self.reader.send(node, offset_fetch.OffsetFetchRequest(group_id=GROUP, topics=[topic]), 7)
        if response is not None and not response.error_code:
            told = response.topics[0].partitions[0].committed_offset
            self.judge(node, "OffsetFetch", told < offset, f"the offset {told} after {offset}")


class TransactionWitness(Witness):
    """Commits a transaction, each with a new epoch. A repeat of that commit must not be fenced, so the next one waits for the checks."""

    async def prepare(self):
        request = FindCoordinatorRequest(key=TRANSACTIONAL_ID, key_type=TRANSACTION_KEY)
        await self.cluster.administer(request, 3, lambda response: not response.error_code)

    async def change(self, node):
        await asyncio.gather(*self._checks.values())
        request = InitProducerIdRequest(transactional_id=TRANSACTIONAL_ID, transaction_timeout_ms=60_000)
        begun = await self.writer.send(node, request, 2)
        if begun is None or begun.error_code:
            return None
        producer = {"transactional_id": TRANSACTIONAL_ID, "producer_id": begun.producer_id, "producer_epoch": begun.producer_epoch}
        for request in (AddOffsetsToTxnRequest(group_id=GROUP, **producer), EndTxnRequest(committed=True, **producer)):
            response = await self.writer.send(node, request, 3)
            if response is None or response.error_code:
                return None
        return producer

    async def check(self, node, producer):
        response = await self.reader.send(node, EndTxnRequest(committed=True, **producer), 3)
        if response is not None and response.error_code not in COORDINATOR_IS_BUSY:
            self.judge(node, "EndTxn", response.error_code != ErrorCode.NONE, f"{ErrorCode(response.error_code).name} for a repeated commit")
