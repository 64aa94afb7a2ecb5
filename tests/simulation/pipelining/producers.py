"""Short-lived idempotent and transactional producers with five requests in flight on a connection, modelled on librdkafka and on Java's client.

A producer sends a round of requests, waits for their responses, and sends again what was not acknowledged. Everything that it tells its
application goes into the history.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass
from itertools import chain, zip_longest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.chaos.deliveries import Report, Sent, Transaction
from tests.simulation.pipelining.client import BACKOFF_S, Client
from tests.simulation.whole.process import WALL_MS

CLIENT_ID = "producer"
IN_FLIGHT = 5
STALL_SHARE = 0.02
FIRST_STALL_SHARE = 0.3
"""Share of stalled requests behind a producer's first batch for a partition, which may not know the producer yet."""
STALE_SHARE = 0.15
"""Share of the partitions for which a producer begins with a random leader, as with stale metadata."""
NOT_APPENDED = frozenset(
    (
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    )
)
MAYBE_APPENDED = frozenset((ErrorCode.NETWORK_EXCEPTION, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND))
FENCED = frozenset((ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH))
ABORTABLE = frozenset((ErrorCode.TRANSACTION_ABORTABLE, ErrorCode.INVALID_TXN_STATE))


class GivenUpError(Exception):
    """The producer cannot go on."""


@dataclass(eq=False)
class Batch:
    """Records for one partition. `number`: its place among the producer's batches for the partition. `error`: that of its last attempt."""

    partition: tuple[str, int]
    number: int
    sequence: int
    records: list[Sent]
    error: ErrorCode = ErrorCode.NONE


class Producer(Client):
    """The behaviour that both clients share. `unacknowledged`: the batches of each partition, in order."""

    def __init__(self, cluster, name, partitions, transactional_id=None, transaction_timeout_s=0):
        super().__init__(cluster, CLIENT_ID, cluster.random.choice((3, 30, 60)), lambda: cluster.stall_us(self._stall_share))
        self.name = name
        self.partitions = partitions
        self.transactional_id = transactional_id
        self.transaction_timeout_s = transaction_timeout_s
        self.producer_id = -1
        self.epoch = -1
        self.unacknowledged = defaultdict(list)
        self.next_sequence = defaultdict(int)
        self.must_bump_epoch = False
        self._batch_count = defaultdict(int)
        self._stall_share = STALL_SHARE

    async def live(self, endings):
        """Write one group of records for each ending: "commit", "abort", "die", or without transactions "flush"."""
        try:
            await self._initialize()
            for ending in endings:
                if not self.may_begin():
                    break
                await self._write(ending)
        except GivenUpError:
            self.cluster.counts["producer_gave_up"] += 1
        finally:
            self.close()

    async def _initialize(self):
        request = InitProducerIdRequest(transactional_id=self.transactional_id, transaction_timeout_ms=1000 * self.transaction_timeout_s)
        response = await self.ask_coordinator(self.transactional_id, request, 4)
        self.check(response.error_code, "InitProducerId")
        self.producer_id = response.producer_id
        self.epoch = response.producer_epoch
        await self.refresh({topic for topic, _ in self.partitions})
        for partition in self.partitions:
            if partition not in self.leaders or self.random.random() < STALE_SHARE:
                self.leaders[partition] = self.any_node()

    async def _write(self, ending):
        transaction = None
        if self.transactional_id:
            transaction = Transaction(f"{self.name} at {self.cluster.now_s:.3f} s", self.transaction_timeout_s)
            await self.begin()
        for partition in self.partitions:
            for _ in range(self.random.randint(1, 7)):
                self._add_batch(partition, transaction)
        while any(self.unacknowledged.values()):
            await self._send_round()
        if ending == "die":
            self.cluster.counts["died_in_transaction"] += 1
        elif transaction is not None:
            await self._end(transaction, commit=ending == "commit")

    def _add_batch(self, partition, transaction):
        history = self.cluster.history
        records = []
        for _ in range(self.random.choice((1, 1, 3))):
            value = f"{self.name}:{len(history.sent)}:".encode() + b"x" * self.random.choice((0, 300))
            history.sent[value] = Sent(self.name, partition, value, transaction)
            records.append(history.sent[value])
        self.unacknowledged[partition].append(Batch(partition, self._batch_count[partition], self.next_sequence[partition], records))
        self._batch_count[partition] += 1
        self.next_sequence[partition] += len(records)

    async def _send_round(self):
        windows = defaultdict(list)
        for partition, batches in self.unacknowledged.items():
            window = [batch for batch in batches if batch.number < batches[0].number + IN_FLIGHT]
            windows[self.leaders[partition]].append(window)
        flights = []
        for node, of_node in windows.items():
            for batches in self.requests_for(of_node)[:IN_FLIGHT]:
                self._stall_share = FIRST_STALL_SHARE if any(map(self._is_behind_first, batches)) else STALL_SHARE
                flights.append((batches, self.send(node, self._produce_request(batches), self.produce_version(batches))))
                self._stall_share = STALL_SHARE
                await asyncio.sleep(self.random.choice((0, 0, 0.002)))
        for batches, flight in flights:
            self._take_response(batches, await flight)
        if self.must_bump_epoch:
            self._bump_epoch()
        if any(batch.error for batches, _ in flights for batch in batches):
            await asyncio.sleep(self.random.uniform(BACKOFF_S, 5 * BACKOFF_S))
            await self.refresh({topic for topic, _ in self.partitions})

    def _is_behind_first(self, batch):
        return batch.number == 1 and self.unacknowledged[batch.partition][0].number == 0

    def _produce_request(self, batches):
        now_ms = WALL_MS + int(1000 * self.cluster.now_s)
        attributes = TRANSACTIONAL_BIT if self.transactional_id else 0
        topics = []
        for batch in batches:
            name, index = batch.partition
            records = [Record(0, now_ms, sent.value[:20], sent.value) for sent in batch.records]
            data = build_batch(records, producer=(self.producer_id, self.epoch, batch.sequence), attributes=attributes)
            part = PartitionProduceData(index=index, records=bytes(data))
            topics.append(TopicProduceData(name=name, topic_id=self.topic_ids.get(name, bytes(16)), partition_data=[part]))
        return ProduceRequest(transactional_id=self.transactional_id, acks=-1, timeout_ms=self.random.choice((500, 30_000)), topic_data=topics)

    def _take_response(self, batches, response):
        for place, batch in enumerate(batches):
            result = None if response is None else response.responses[place].partition_responses[0]
            batch.error = ErrorCode.NETWORK_EXCEPTION if result is None else ErrorCode(result.error_code)
            self.cluster.counts[f"produce_{batch.error.name}"] += 1
            if batch.error == ErrorCode.NONE:
                self.cluster.counts["throttled_response"] += response.throttle_time_ms > 0
                self.acknowledge(batch, result.base_offset)
            elif batch.error == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
                self.take_sequence_error(batch)
            elif batch.error in ABORTABLE and self.transactional_id:
                raise GivenUpError
            elif batch.error not in NOT_APPENDED | MAYBE_APPENDED:
                self.check(batch.error, "Produce")

    def acknowledge(self, batch, base_offset):
        """Report the batch as delivered. `base_offset`: -1 if it is unknown."""
        self.unacknowledged[batch.partition].remove(batch)
        for place, sent in enumerate(batch.records):
            sent.report = Report.DELIVERED
            sent.offset = base_offset + place if base_offset >= 0 else -1

    def _bump_epoch(self):
        """Number the batches again from 0. A partition then cannot recognize one that it has already."""
        self.cluster.counts["epoch_bumped"] += 1
        self.must_bump_epoch = False
        self.epoch += 1
        self.next_sequence.clear()
        for partition, batches in self.unacknowledged.items():
            for batch in batches:
                batch.sequence = self.next_sequence[partition]
                self.next_sequence[partition] += len(batch.records)

    async def _end(self, transaction, commit):
        if commit:
            transaction.commit_s = self.cluster.now_s
        request = EndTxnRequest(transactional_id=self.transactional_id, producer_id=self.producer_id, producer_epoch=self.epoch, committed=commit)
        response = await self.ask_coordinator(self.transactional_id, request, self.end_version)
        self.check(response.error_code, "EndTxn")
        transaction.committed = commit
        transaction.aborted = not commit
        self.cluster.counts["committed" if commit else "aborted"] += 1
        self.ended(response)

    def check(self, error, api):
        """Give up after an error. Only a transactional producer may get one: it is fenced by its timeout or by a successor."""
        if not error:
            return
        if error in FENCED and self.transactional_id:
            self.cluster.counts[f"fenced_in_{api}"] += 1
        else:
            self.cluster.history.errors.append(f"{self.name} got {ErrorCode(error).name} from {api} at {self.cluster.now_s:.3f} s")
        raise GivenUpError


class Librdkafka(Producer):
    """A producer that sends one partition in a request, adds partitions to its transactions itself, and keeps its epoch between them."""

    end_version = 1

    def produce_version(self, batches):
        return 10

    def requests_for(self, windows):
        return [[batch] for batch in chain.from_iterable(zip_longest(*windows)) if batch is not None]

    def acknowledge(self, batch, base_offset):
        """Conclude from the success of a batch that all earlier ones of its partition are stored."""
        for earlier in self._before(batch):
            self.cluster.counts["acknowledged_by_conclusion"] += 1
            super().acknowledge(earlier, -1)
        super().acknowledge(batch, base_offset)

    def take_sequence_error(self, batch):
        """The error is fatal unless the batch before this one has certainly failed."""
        earlier = self._before(batch)
        if not earlier or earlier[-1].error in MAYBE_APPENDED:
            self.check(batch.error, "Produce")
        if self.transactional_id:
            raise GivenUpError
        self.must_bump_epoch = True

    def _before(self, batch):
        return [other for other in self.unacknowledged[batch.partition] if other.number < batch.number]

    def may_begin(self):
        """With one epoch for all transactions, no broker can tell a late request from one of the next transaction (KIP-890)."""
        return not (self.transactional_id and self.has_abandoned_requests)

    async def begin(self):
        topics = [AddPartitionsToTxnTopic(name=name, partitions=[index]) for name, index in self.partitions]
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.transactional_id,
            v3_and_below_producer_id=self.producer_id,
            v3_and_below_producer_epoch=self.epoch,
            v3_and_below_topics=topics,
        )
        while True:
            error = _error_of_partitions(await self.ask_coordinator(self.transactional_id, request, 0, _error_of_partitions))
            if error != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                break
            await asyncio.sleep(BACKOFF_S)
        self.check(error, "AddPartitionsToTxn")

    def ended(self, response):
        """Epoch and sequences go on."""


class Java(Producer):
    """A producer that sends several partitions in a request. Produce adds them to its transaction, and each transaction has a new epoch."""

    end_version = 5

    def produce_version(self, batches):
        return 13 if all(batch.partition[0] in self.topic_ids for batch in batches) else 12

    def requests_for(self, windows):
        return [[batch for batch in batches if batch is not None] for batches in zip_longest(*windows)]

    def take_sequence_error(self, batch):
        """A batch behind a failed one is sent again."""
        if batch is self.unacknowledged[batch.partition][0]:
            self.check(batch.error, "Produce")

    def may_begin(self):
        return True

    async def begin(self):
        """No request is needed."""

    def ended(self, response):
        self.producer_id = response.producer_id
        self.epoch = response.producer_epoch
        self.next_sequence.clear()


def _error_of_partitions(response):
    errors = [result.partition_error_code for topic in response.results_by_topic_v3_and_below for result in topic.results_by_partition]
    return next((error for error in errors if error not in (ErrorCode.NONE, ErrorCode.OPERATION_NOT_ATTEMPTED)), ErrorCode.NONE)
