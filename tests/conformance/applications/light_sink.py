"""Sends what the exactly-once sink of Flink sends, at a fraction of its CPU time: a new transactional id for each subtask and checkpoint."""

import time

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest, EndTxnResponse
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.conformance.applications.programs import PATIENCE_S

TIMEOUT_MS = 900_000
VERSIONS = {InitProducerIdResponse: 5, ProduceResponse: 12, EndTxnResponse: 5}
"""Those of transaction.version 2, in which Produce adds its partition to the transaction."""
RETRIED = {
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.NOT_ENOUGH_REPLICAS,
}


class LightSink:
    """For a cluster of one node. `written`: its committed records, which are numbered. `ids`: the ids that it has taken."""

    def __init__(self, node, prefix, subtasks):
        self._prefix = prefix
        self._connections = [Connection(node.host, node.kafka, PATIENCE_S) for _ in range(subtasks)]
        self._checkpoints = 0
        self.ids = self.written = 0

    def checkpoint(self, topic="", busy_subtasks=0):
        """Each busy subtask commits one record. The others only take their id, as subtasks without input do."""
        self._checkpoints += 1
        names = [f"{self._prefix}-{subtask}-{self._checkpoints}" for subtask in range(len(self._connections))]
        producers = self._ask(
            [InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=TIMEOUT_MS) for name in names], InitProducerIdResponse
        )
        self.ids += len(names)
        writes, commits = [], []
        for name, producer in zip(names[:busy_subtasks], producers, strict=False):
            writes.append(_write(name, producer, topic, self.written + len(writes)))
            commits.append(
                EndTxnRequest(transactional_id=name, producer_id=producer.producer_id, producer_epoch=producer.producer_epoch, committed=True)
            )
        self._ask(writes, ProduceResponse)
        self._ask(commits, EndTxnResponse)
        self.written += len(commits)

    def _ask(self, requests, response):
        """One request for each subtask, all at once."""
        version, end = VERSIONS[response], time.monotonic() + PATIENCE_S
        answers = {}
        while waiting := [subtask for subtask in range(len(requests)) if subtask not in answers]:
            for subtask in waiting:
                self._connections[subtask].start(requests[subtask], version)
            for subtask in waiting:
                answer = self._connections[subtask].finish(response, version)
                code = ErrorCode((answer.responses[0].partition_responses[0] if response is ProduceResponse else answer).error_code)
                if code is ErrorCode.NONE:
                    answers[subtask] = answer
                else:
                    assert code in RETRIED and time.monotonic() < end, f"{response.__name__}: {code.name} after {self.ids} ids"
            if len(answers) < len(requests):
                time.sleep(0.1)
        return [answers[subtask] for subtask in range(len(requests))]

    def close(self):
        for connection in self._connections:
            connection.close()


def _write(name, producer, topic, number):
    record = Record(0, int(1000 * time.time()), None, b"WORD-%d" % number)
    batch = build_batch([record], producer=(producer.producer_id, producer.producer_epoch, 0), attributes=TRANSACTIONAL_BIT)
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=bytes(batch))])
    return ProduceRequest(transactional_id=name, acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[data])
