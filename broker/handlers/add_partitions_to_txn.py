"""AddPartitionsToTxn (key 24), versions 0-5: add partitions to a producer's transaction, or check whether they belong to it.

v1 same · v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 several transactions, verify_only (KIP-890) · v5 TRANSACTION_ABORTABLE. Either all
partitions of a transaction are added or none: if one is refused, the others get OPERATION_NOT_ATTEMPTED.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from broker.coordinator.transactions.state import TopicPartition
from broker.io.steps import Steps
from broker.network.request import REQUEST_BYTES_MAX, Request
from broker.serving.api import Api, Split
from broker.serving.permissions import Access, Each, Limited, Need, Rule
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from broker.serving.transactions import fenced_code, partition_errors
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_BATCHED = 4
FIRST_VERSION_ABORTABLE = 5

Errors = Callable[[dict[TopicPartition, ErrorCode]], None]


def handle(services: Services, request: Request, body: AddPartitionsToTxnRequest, reply: Reply) -> None:
    version = request.api_version
    if version < FIRST_VERSION_BATCHED:
        single = AddPartitionsToTxnTransaction(
            transactional_id=body.v3_and_below_transactional_id,
            producer_id=body.v3_and_below_producer_id,
            producer_epoch=body.v3_and_below_producer_epoch,
            topics=body.v3_and_below_topics,
        )
        transactions = [single]
    else:
        transactions = body.transactions
    found: dict[int, dict[TopicPartition, ErrorCode]] = {}

    def build() -> Steps[AddPartitionsToTxnResponse]:
        results = []
        for place, one in enumerate(transactions):
            yield len(one.topics) + len(found[place])
            results.append(AddPartitionsToTxnResult(transactional_id=one.transactional_id, topic_results=_topics(one.topics, found[place], version)))
        if version < FIRST_VERSION_BATCHED:
            return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results[0].topic_results)
        return AddPartitionsToTxnResponse(results_by_transaction=results)

    def done(place: int, errors: dict[TopicPartition, ErrorCode]) -> None:
        found[place] = errors
        if len(found) == len(transactions):
            reply(build)

    for place, transaction in enumerate(transactions):
        _add_or_verify(services, request, transaction, partial(done, place))
    if not transactions:
        reply(build)


def _add_or_verify(services: Services, request: Request, asked: AddPartitionsToTxnTransaction, done: Errors) -> None:
    partitions = list({(topic.name, index): None for topic in asked.topics for index in topic.partitions})
    producer = (asked.producer_id, asked.producer_epoch)
    if not asked.transactional_id:
        done(dict.fromkeys(partitions, ErrorCode.INVALID_REQUEST))
        return
    refused = partition_errors(services, partitions)
    if refused:
        done({partition: refused.get(partition, ErrorCode.OPERATION_NOT_ATTEMPTED) for partition in partitions})
    elif asked.verify_only:
        services.broker.transactions.verify(asked.transactional_id, producer, partitions, done, request_bytes=request.kept_bytes)
    else:
        services.broker.transactions.add_partitions(
            asked.transactional_id,
            producer,
            partitions,
            lambda answer: done(dict.fromkeys(partitions, answer.error)),
            request_bytes=request.kept_bytes,
        )


def _topics(topics: list[AddPartitionsToTxnTopic], errors: dict[TopicPartition, ErrorCode], version: int) -> list[AddPartitionsToTxnTopicResult]:
    """As in Kafka, a partition that was named several times has one result."""
    codes = {error: _code(error, version) for error in {*errors.values()}}
    results: dict[str, list[AddPartitionsToTxnPartitionResult]] = {name: [] for name in {topic.name: None for topic in topics}}
    for (name, index), error in errors.items():
        results[name].append(AddPartitionsToTxnPartitionResult(partition_index=index, partition_error_code=codes[error]))
    return [AddPartitionsToTxnTopicResult(name=name, results_by_partition=found) for name, found in results.items()]


def _code(error: ErrorCode, version: int) -> int:
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < FIRST_VERSION_ABORTABLE:
        return ErrorCode.INVALID_TXN_STATE
    return fenced_code(error, version)


def on_error(body: AddPartitionsToTxnRequest, code: int, message: str) -> AddPartitionsToTxnResponse:
    topics = [(topic, dict.fromkeys([(topic.name, index) for index in topic.partitions], ErrorCode(code))) for topic in body.v3_and_below_topics]
    return AddPartitionsToTxnResponse(
        error_code=code, results_by_topic_v3_and_below=[found for topic, errors in topics for found in _topics([topic], errors, 0)]
    )


def _added_partitions(access: Access, body: Any) -> Limited:
    """All partitions are added to the transaction, or none."""
    if access.version >= 4:  # in Kafka, only brokers use these versions
        access.need(Operation.CLUSTER_ACTION, Resource.CLUSTER)
        return body, None
    access.need(Operation.WRITE, Resource.TRANSACTIONAL_ID, body.v3_and_below_transactional_id)
    asked, answered = "v3_and_below_topics", "results_by_topic_v3_and_below"
    remaining, finish = Each(asked, answered, Need(Operation.WRITE, Resource.TOPIC, "name")).limit(access, body)
    if finish is None or remaining is None:
        return remaining, finish
    rest = access.on_error(remaining, ErrorCode.OPERATION_NOT_ATTEMPTED, "")
    return None, lambda _: finish(rest)


API = Api(
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    versions=(0, 5),
    rights=Rule(limit=_added_partitions, text="WRITE on the transactional id; WRITE on each topic"),
    handler=replying(handle),
    on_error=on_error,
    steady=True,
    splits=[Split(("transactions",), ("results_by_transaction",), expanding=(("transactions",), 1), since=4)],
    urgent_bytes=16 * 1024,
    request_bytes_max=REQUEST_BYTES_MAX,
)
