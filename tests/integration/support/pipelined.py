"""A client that sends mixed requests on one connection without waiting, and a plain model of what each must return.

The connection alone uses its topics and groups. So the model executes the requests one after the other, and each step returns its request
together with a check of the response.
"""

from __future__ import annotations

import asyncio
import random
import socket
import struct
from collections import Counter, deque

from chronik._kafka.client_session import ClientSession
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import (
    create_topics,
    delete_records,
    delete_topics,
    fetch,
    heartbeat,
    list_offsets,
    metadata,
    offset_commit,
    offset_fetch,
    produce,
    share_acknowledge,
    share_fetch,
)
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches
from tests.support.conditions import WAIT_S

PARTITIONS = 60
"""More than a Produce request handles in one turn of the event loop."""
LARGE_BYTES = 300_000
EARLIEST, LATEST = -2, -1


class Model:
    """The state of one connection's topic and groups. Only partition 0 is read.

    `visible`: the end of the records that are certainly committed. Those with acks=0 or 1 may be visible, too.
    """

    def __init__(self, topic, topic_id, chance):
        self.topic = topic
        self.topic_id = topic_id
        self.chance = chance
        self.values = []
        self.visible = 0
        self.log_start = 0
        self.committed = -1
        self.has_scratch = False
        self.share_epoch = 0
        self.acquired_end = 0
        self.writes = True

    def reconnect_as_consumer(self):
        """A node reads from a connection without Produce requests also while frames wait."""
        self.writes = False
        self.share_epoch = 0

    def next_step(self):
        """Return (request, version, response class, check). The class is None if no response comes."""
        weights = {
            self.write: 20 if self.writes else 0,
            self.read: 8,
            self.wait_for_records: 12,
            self.ask_for_the_end: 10,
            self.commit: 10,
            self.ask_for_the_commit: 8,
            self.send_a_heartbeat: 4,
            self.ask_for_the_scratch_topic: 15,
            self.create_or_delete_the_scratch_topic: 1,
            self.delete_records: 1,
            self.ask_for_the_start: 3,
            self.fetch_a_share: 6,
            self.acknowledge_nothing: 2,
        }
        return self.chance.choices(list(weights), list(weights.values()))[0]()

    def write(self):
        offset = len(self.values)
        acks = self.chance.choice([-1, -1, -1, 1, 0])
        padding = LARGE_BYTES if self.chance.random() < 0.05 else 0
        self.values.append(b"%d " % offset + bytes(padding))
        if acks == -1:
            self.visible = len(self.values)
        others = range(1, PARTITIONS) if self.chance.random() < 0.05 else ()
        parts = [produce.PartitionProduceData(index=index, records=_batch(b"other")) for index in others]
        parts.append(produce.PartitionProduceData(index=0, records=_batch(self.values[-1])))
        request = produce.ProduceRequest(acks=acks, timeout_ms=60_000, topic_data=[produce.TopicProduceData(name=self.topic, partition_data=parts)])

        def check(response):
            results = response.responses[0].partition_responses
            assert [one.error_code for one in results] == [0] * len(parts)
            assert results[-1].base_offset == offset

        return request, 9, produce.ProduceResponse if acks else None, check

    def read(self):
        return self._fetch(self.chance.randint(self.log_start, self.visible), 0)

    def wait_for_records(self):
        return self._fetch(self.visible, self.chance.randint(1, 10))

    def _fetch(self, offset, wait_ms):
        visible = self.visible
        end = len(self.values)
        asked = fetch.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=self.chance.choice([1, 1 << 21]))
        topics = [fetch.FetchTopic(topic=self.topic, partitions=[asked])]
        request = fetch.FetchRequest(max_wait_ms=wait_ms, min_bytes=1, max_bytes=1 << 21, session_epoch=-1, topics=topics)

        def check(response):
            if not response.responses:
                return  # throttled, or no room in the budget
            found = response.responses[0].partitions[0]
            assert found.error_code == 0
            assert visible <= found.high_watermark <= end
            values = [record.value for record in read_batches(found.records or b"")]
            assert offset + len(values) <= end
            assert values == self.values[offset : offset + len(values)]

        return request, 11, fetch.FetchResponse, check

    def ask_for_the_end(self):
        return self._list_offsets(LATEST, self.visible, len(self.values))

    def ask_for_the_start(self):
        return self._list_offsets(EARLIEST, self.log_start, self.log_start)

    def _list_offsets(self, timestamp, lowest, highest):
        asked = list_offsets.ListOffsetsPartition(partition_index=0, timestamp=timestamp)
        request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=[list_offsets.ListOffsetsTopic(name=self.topic, partitions=[asked])])

        def check(response):
            assert lowest <= response.topics[0].partitions[0].offset <= highest

        return request, 5, list_offsets.ListOffsetsResponse, check

    def delete_records(self):
        self.log_start = offset = self.chance.randint(self.log_start, self.visible)
        asked = delete_records.DeleteRecordsTopic(
            name=self.topic, partitions=[delete_records.DeleteRecordsPartition(partition_index=0, offset=offset)]
        )

        def check(response):
            assert response.topics[0].partitions[0].low_watermark == offset

        return delete_records.DeleteRecordsRequest(topics=[asked], timeout_ms=60_000), 2, delete_records.DeleteRecordsResponse, check

    def commit(self):
        self.committed = self.chance.randrange(1_000_000)
        part = offset_commit.OffsetCommitRequestPartition(partition_index=0, committed_offset=self.committed)
        topics = [offset_commit.OffsetCommitRequestTopic(name=self.topic, partitions=[part])]
        request = offset_commit.OffsetCommitRequest(group_id=self.topic, generation_id_or_member_epoch=-1, topics=topics)

        def check(response):
            assert response.topics[0].partitions[0].error_code == 0

        return request, 7, offset_commit.OffsetCommitResponse, check

    def ask_for_the_commit(self):
        committed = self.committed
        topics = [offset_fetch.OffsetFetchRequestTopic(name=self.topic, partition_indexes=[0])]

        def check(response):
            assert response.topics[0].partitions[0].committed_offset == committed

        return offset_fetch.OffsetFetchRequest(group_id=self.topic, topics=topics), 5, offset_fetch.OffsetFetchResponse, check

    def send_a_heartbeat(self):
        def check(response):
            assert response.error_code == ErrorCode.UNKNOWN_MEMBER_ID

        return heartbeat.HeartbeatRequest(group_id=self.topic, generation_id=1, member_id="nobody"), 3, heartbeat.HeartbeatResponse, check

    def ask_for_the_scratch_topic(self):
        exists = self.has_scratch
        request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=f"{self.topic}-scratch")], allow_auto_topic_creation=False)

        def check(response):
            assert (response.topics[0].error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION) == exists

        return request, 9, metadata.MetadataResponse, check

    def create_or_delete_the_scratch_topic(self):
        name = f"{self.topic}-scratch"
        self.has_scratch = not self.has_scratch

        def check_created(response):
            assert response.topics[0].error_code == 0

        def check_deleted(response):
            assert response.responses[0].error_code == 0

        if not self.has_scratch:
            return delete_topics.DeleteTopicsRequest(topic_names=[name], timeout_ms=60_000), 4, delete_topics.DeleteTopicsResponse, check_deleted
        topics = [create_topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1)]
        return create_topics.CreateTopicsRequest(topics=topics, timeout_ms=60_000), 5, create_topics.CreateTopicsResponse, check_created

    def fetch_a_share(self):
        """A share session refuses a request whose epoch is not the next."""
        end = len(self.values)
        topics = [share_fetch.FetchTopic(topic_id=self.topic_id, partitions=[share_fetch.FetchPartition(partition_index=0)])]
        wait_ms = self.chance.randint(0, 10)
        request = share_fetch.ShareFetchRequest(**self._next_in_session(), topics=topics, max_wait_ms=wait_ms, max_records=3, max_bytes=1 << 20)

        def check(response):
            assert response.error_code == 0
            for one in (one for topic in response.responses for part in topic.partitions for one in part.acquired_records):
                assert one.last_offset < end
                if one.delivery_count == 1:
                    assert one.first_offset >= self.acquired_end
                    self.acquired_end = one.last_offset + 1

        return request, 1, share_fetch.ShareFetchResponse, check

    def acknowledge_nothing(self):
        if not self.share_epoch:
            return self.fetch_a_share()

        def check(response):
            assert response.error_code == 0

        return share_acknowledge.ShareAcknowledgeRequest(**self._next_in_session()), 1, share_acknowledge.ShareAcknowledgeResponse, check

    def _next_in_session(self):
        self.share_epoch += 1
        return {"group_id": f"{self.topic}-queue", "member_id": "m", "share_session_epoch": self.share_epoch - 1}


def _batch(value):
    return bytes(build_batch([Record(0, 4_000_000_000, None, value)]))


class PipeliningClient:
    """One connection. `answered`: the number of responses of each class."""

    def __init__(self, model, client_id):
        self._model = model
        self._session = ClientSession(client_id)
        self._open = deque()
        self._changed = asyncio.Condition()
        self._is_done = False
        self.answered = Counter()

    async def run(self, port, tls, steps):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        pauses = random.Random(self._model.chance.random())
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._send(writer, steps))
                tasks.create_task(self._receive(reader, pauses))
        finally:
            writer.transport.abort()

    async def _send(self, writer, steps):
        """Send single frames, bursts and halves of frames, at moments that do not depend on the responses."""
        chance = self._model.chance
        window = 5
        for _ in range(steps):
            if chance.random() < 0.02:
                window = chance.choice([2, 5, 5, 30, 200])
            request, version, response_class, check = self._model.next_step()
            frame = self._session.encode(request, version)
            async with self._changed:
                await self._changed.wait_for(lambda window=window: len(self._open) < window)
                if response_class is not None:
                    self._open.append((self._session.correlation_id, version, response_class, check))
                    self._changed.notify_all()
            cut = chance.randrange(len(frame)) if chance.random() < 0.1 else 0
            for part in (frame[:cut], frame[cut:]):
                writer.write(part)
                await asyncio.sleep(chance.choice([0, 0, 0.001, 0.002]))
            await writer.drain()
        async with self._changed:
            self._is_done = True
            self._changed.notify_all()

    async def _receive(self, reader, pauses):
        while True:
            async with self._changed:
                await self._changed.wait_for(lambda: self._open or self._is_done)
            if not self._open:
                return
            if pauses.random() < 0.005:
                await asyncio.sleep(0.1)
            async with asyncio.timeout(WAIT_S):
                (size,) = struct.unpack(">i", await reader.readexactly(4))
                frame = await reader.readexactly(size)
            expected, version, response_class, check = self._open[0]
            (number,) = struct.unpack_from(">i", frame)
            assert number == expected, f"the response to request {number} came before that to {expected} ({response_class.__name__})"
            header_bytes = 5 if version >= response_class.first_flexible_version else 4
            check(response_class.decode(frame, header_bytes, version)[0])
            self.answered[response_class] += 1
            async with self._changed:
                self._open.popleft()
                self._changed.notify_all()
