"""AddPartitionsToTxn (key 24), versions 0-5: add partitions to a producer's transaction, or check whether they belong to it.

v1 same · v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 several transactions, verify_only (KIP-890) · v5 TRANSACTION_ABORTABLE. Either all
partitions of a transaction are added or none: if one is refused, the others get OPERATION_NOT_ATTEMPTED.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.coordinator.transactions.state import TopicPartition
from broker.errors import ErrorCode
from broker.handlers.long_responses import Steps
from broker.handlers.routes import Reply, callback_route
from broker.handlers.services import Services
from broker.handlers.transactions import fenced_code, partition_errors
from broker.network.request import Request, Route
from broker.protocol._generated.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)

KEY = 24
VERSIONS = (0, 5)
FIRST_VERSION_BATCHED = 4
FIRST_VERSION_ABORTABLE = 5

Errors = Callable[[dict[TopicPartition, ErrorCode]], None]


def route(services: Services) -> Route:
    return callback_route(services, KEY, VERSIONS, AddPartitionsToTxnRequest, handle, on_error)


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
        _add_or_verify(services, transaction, partial(done, place))
    if not transactions:
        reply(build)


def _add_or_verify(services: Services, asked: AddPartitionsToTxnTransaction, done: Errors) -> None:
    partitions = list({(topic.name, index): None for topic in asked.topics for index in topic.partitions})
    producer = (asked.producer_id, asked.producer_epoch)
    if not asked.transactional_id:
        done(dict.fromkeys(partitions, ErrorCode.INVALID_REQUEST))
        return
    refused = partition_errors(services, partitions)
    if refused:
        done({partition: refused.get(partition, ErrorCode.OPERATION_NOT_ATTEMPTED) for partition in partitions})
    elif asked.verify_only:
        services.broker.transactions.verify(asked.transactional_id, producer, partitions, done)
    else:
        services.broker.transactions.add_partitions(
            asked.transactional_id, producer, partitions, lambda answer: done(dict.fromkeys(partitions, answer.error))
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
