"""Writes records in the order given, each exactly once: an idempotent producer with one request at a time."""

from __future__ import annotations

import random
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from struct import unpack_from
from typing import NamedTuple

from chronik._kafka.client.connection.client import TOPIC_NAMES_VERSION, Client
from chronik._kafka.client.errors import RefusedError, UnreachableError, check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record

BATCH_BYTES = 512 * 1024
"""Brokers accept batches of 1 MiB by default. A larger record has a batch of its own."""
TOO_LARGE = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE)
SEQUENCE_END = 1 << 31


class Written(NamedTuple):
    """Acknowledged records of a partition. Both offsets are -1 if only a repetition was acknowledged."""

    partition: int
    records: int
    first_offset: int


def murmur2(data: bytes) -> int:
    """The hash by which Kafka's Java clients choose the partition of a key."""
    mask, factor = 0xFFFFFFFF, 0x5BD1E995
    length = len(data)
    found = 0x9747B28C ^ length
    whole = length & ~3
    for plain in unpack_from(f"<{length >> 2}I", data):
        word = plain * factor & mask
        found = (found * factor ^ (word ^ word >> 24) * factor) & mask
    if length > whole:
        found = (found ^ int.from_bytes(data[whole:], "little")) * factor & mask
    found = (found ^ found >> 13) * factor & mask
    return found ^ found >> 15


class Producer:
    """Writes to one topic. `partition`: for all records; None: by key, and without one to a different partition with every call of `write`."""

    def __init__(self, client: Client, topic: str, partition: int | None = None, codec: int = 0) -> None:
        self._client = client
        self._topic = topic
        self._codec = codec
        self._batch_bytes = BATCH_BYTES
        count = len(client.topic(topic).partitions)
        if partition is not None and partition >= count:
            raise RefusedError(f"partition {partition} of topic {topic}", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"the topic has {count} partitions")
        self._partition = partition
        self.partitions = count
        self.described: MetadataResponseTopic | None = None
        """Metadata that the caller has just read. It saves the next attempt a request."""
        self._next = random.randrange(count)
        self._sequences = [0] * count
        self._id, self._epoch = client.retry(self._identify)

    def _identify(self) -> tuple[int, int]:
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000)
        answer = self._client.any().ask(request, InitProducerIdResponse, 4)
        check(answer.error_code, "the cluster refused a producer id")
        return answer.producer_id, answer.producer_epoch

    def write(self, records: Sequence[Record], partitions: Sequence[int | None] = ()) -> Iterator[Written]:
        """Write records and yield what was acknowledged. `partitions`: one for each record, or None where the producer chooses.

        Raises RefusedError or UnreachableError; what was yielded before has been written.
        """
        queues: dict[int, deque[Record]] = defaultdict(deque)
        self._next = (self._next + 1) % self.partitions
        for record, number in zip(records, partitions or [None] * len(records), strict=True):
            queues[self._choose(record.key) if number is None else number].append(record)
        while batches := {number: _first_batch(queue, self._batch_bytes) for number, queue in queues.items() if queue}:
            for written in self._send(batches):
                for _ in range(written.records):
                    queues[written.partition].popleft()
                yield written

    def _choose(self, key: bytes | None) -> int:
        if self._partition is not None:
            return self._partition
        return self._next if key is None else (murmur2(key) & 0x7FFFFFFF) % self.partitions

    def _send(self, batches: dict[int, list[Record]]) -> Iterator[Written]:
        """Write one batch for each partition. One that is too large for the topic is left out, and further ones are smaller.

        The limit is found by trying, because a user who may write need not have the right to read the topic's settings.
        """
        waiting = {
            number: bytes(build_batch(records, self._codec, (self._id, self._epoch, self._sequences[number]))) for number, records in batches.items()
        }
        written: list[Written] = []

        def attempt() -> None:
            leaders: dict[int, list[int]] = {}
            topic, self.described = self.described or self._client.topic(self._topic), None
            for partition in topic.partitions:
                if partition.partition_index in waiting:
                    leaders.setdefault(partition.leader_id, []).append(partition.partition_index)
            check(ErrorCode.LEADER_NOT_AVAILABLE if -1 in leaders else 0, f"topic {self._topic}: partitions {leaders.get(-1)} have no leader")
            for leader, numbers in leaders.items():
                data = [PartitionProduceData(index=number, records=waiting[number]) for number in numbers]
                request = ProduceRequest(
                    acks=-1, timeout_ms=self._client.timeout_ms, topic_data=[TopicProduceData(name=self._topic, partition_data=data)]
                )
                answer = self._client.broker(leader).ask(request, ProduceResponse, TOPIC_NAMES_VERSION)
                refused = None
                for result in answer.responses[0].partition_responses:
                    batch = batches[result.index]
                    if result.error_code in (0, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):  # or an earlier attempt was written, but not acknowledged
                        written.append(Written(result.index, len(batch), result.base_offset))
                        self._sequences[result.index] = (self._sequences[result.index] + len(batch)) % SEQUENCE_END
                    elif result.error_code in TOO_LARGE and len(batch) > 1:
                        self._batch_bytes = min(self._batch_bytes, sum(map(_size, batch)) // 2)
                    else:
                        refused = refused or result
                        continue
                    del waiting[result.index]
                if refused:
                    check(refused.error_code, f"write records to {self._topic}-{refused.index}", refused.error_message)

        try:
            self._client.retry(attempt)
        except (RefusedError, UnreachableError):
            yield from written
            raise
        yield from written


def _size(record: Record) -> int:
    headers = sum(len(name) + len(value or b"") + 8 for name, value in record.headers) if record.headers else 0
    return 32 + len(record.key or b"") + len(record.value or b"") + headers


def _first_batch(records: Iterable[Record], bytes_max: int) -> list[Record]:
    """The first records that fit into `bytes_max` before compression, and at least one."""
    batch: list[Record] = []
    size = 0
    for record in records:
        size += _size(record)
        if batch and size > bytes_max:
            break
        batch.append(record)
    return batch
