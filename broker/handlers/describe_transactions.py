"""DescribeTransactions (key 65), version 0: return the state of transactional ids that this broker coordinates (KIP-664)."""

from __future__ import annotations

from typing import Any

from broker.coordinator.transactions.state import DECIDED, Transaction
from broker.coordinator.transactions.state import TransactionState as State
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.permissions import Access, Each, Need, Rule
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
    TransactionState,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: DescribeTransactionsRequest) -> DescribeTransactionsResponse:
    return DescribeTransactionsResponse(transaction_states=[_describe(services, name) for name in body.transactional_ids])


def _describe(services: Services, transactional_id: str) -> TransactionState:
    if not transactional_id:
        return TransactionState(transactional_id=transactional_id, error_code=ErrorCode.INVALID_REQUEST)
    try:
        found = services.broker.transactions.describe(transactional_id)
    except KafkaError as error:
        return TransactionState(transactional_id=transactional_id, error_code=error.code)
    return TransactionState(
        transactional_id=transactional_id,
        transaction_state=found.state.text,
        transaction_timeout_ms=found.timeout_ms,
        transaction_start_time_ms=found.started_ms if found.state is State.ONGOING or found.state in DECIDED else -1,
        producer_id=found.producer_id,
        producer_epoch=found.epoch,
        topics=_topics(found),
    )


def _topics(found: Transaction) -> list[TopicData]:
    by_topic: dict[str, list[int]] = {}
    for topic, partition in found.partitions:
        by_topic.setdefault(topic, []).append(partition)
    return [TopicData(topic=topic, partitions=sorted(by_topic[topic])) for topic in sorted(by_topic)]


def on_error(body: DescribeTransactionsRequest, code: int, message: str) -> DescribeTransactionsResponse:
    return DescribeTransactionsResponse(
        transaction_states=[TransactionState(transactional_id=name, error_code=code) for name in body.transactional_ids]
    )


def _transaction_topics(access: Access, body: Any, response: Any) -> None:
    for one in response.transaction_states:
        one.topics = [topic for topic in one.topics if access.rights.may(Operation.DESCRIBE, Resource.TOPIC, topic.topic)]


API = Api(
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    versions=(0, 0),
    rights=Rule(
        each=[Each("transactional_ids", "transaction_states", Need(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID))], show=_transaction_topics
    ),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(("transactional_ids",), ("transaction_states",), expanding=(("transactional_ids",), 1))],
)
