"""Simulated consumers of one partition. With `read_committed` they leave out aborted transactions themselves, as real ones do."""

from __future__ import annotations

import asyncio

from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchTopic
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT, stored_batches
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import read_batch, split_batches
from tests.chaos.deliveries import Hold, Read
from tests.simulation.pipelining.client import BACKOFF_S, Client

FETCH_BYTES = 8 << 10
WAIT_MS = 500


class Reader(Client):
    """A consumer that begins at offset 0. `reads`: what it has returned to its application. `is_at_end`: it has reached the high watermark."""

    def __init__(self, cluster, partition, read_committed):
        super().__init__(cluster, "consumer")
        self.partition = partition
        self.read_committed = read_committed
        self.reads = []
        self.offset = 0
        self.is_at_end = False

    async def follow(self):
        while True:
            await self._poll(WAIT_MS)

    async def read_all(self):
        """Return the log up to the offset that this isolation level may read."""
        while not await self._poll(0):
            pass
        return {read.offset: read.value for read in self.reads}

    async def _poll(self, wait_ms):
        """Fetch once. Return whether nothing more can be read now."""
        topic, index = self.partition
        wanted = FetchTopic(topic=topic, partitions=[FetchPartition(partition=index, fetch_offset=self.offset, partition_max_bytes=FETCH_BYTES)])
        request = FetchRequest(max_wait_ms=wait_ms, min_bytes=1, isolation_level=int(self.read_committed), topics=[wanted])
        asked_s = self.cluster.now_s
        response = await self.send(self.leaders.get(self.partition), request, 12)
        result = response.responses[0].partitions[0] if response is not None and response.responses else None
        if result is None or result.error_code:
            self.is_at_end = False
            await asyncio.sleep(2 * BACKOFF_S)
            await self.refresh({topic})
            return False
        if result.last_stable_offset < result.high_watermark:
            self.cluster.history.holds.append(Hold(self.partition, result.last_stable_offset, asked_s, self.cluster.now_s))
        self._take(result)
        self.is_at_end = self.offset >= result.high_watermark
        return self.offset >= (result.last_stable_offset if self.read_committed else result.high_watermark)

    def _take(self, result):
        announced = sorted((one.first_offset, one.producer_id) for one in result.aborted_transactions or ())
        aborting = set()
        for batch in split_batches(result.records or b""):
            base_offset, _, attributes, last_offset_delta, _, producer_id, _, _ = next(stored_batches([batch]))
            last_offset = base_offset + last_offset_delta
            while announced and announced[0][0] <= last_offset:
                aborting.add(announced.pop(0)[1])
            if attributes & CONTROL_BIT:
                if not read_marker(batch).commit:
                    aborting.discard(producer_id)
            elif attributes & TRANSACTIONAL_BIT and producer_id in aborting:
                self.cluster.counts["aborted_batch_skipped"] += 1
            else:
                self.reads += [Read(record.offset, record.value, self.cluster.now_s) for record in read_batch(batch) if record.offset >= self.offset]
            self.offset = max(self.offset, last_offset + 1)
