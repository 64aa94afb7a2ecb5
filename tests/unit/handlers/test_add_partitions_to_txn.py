"""AddPartitionsToTxn (key 24)."""

from __future__ import annotations

import pytest

from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC
from broker.coordinator.transactions.machine import Answer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from tests.unit.handlers.fakes import World


def add(version: int, *partitions: tuple[str, int], verify_only: bool = False) -> AddPartitionsToTxnRequest:
    topics = [AddPartitionsToTxnTopic(name=name, partitions=[index]) for name, index in partitions]
    if version < 4:
        return AddPartitionsToTxnRequest(
            v3_and_below_transactional_id="tx", v3_and_below_producer_id=5, v3_and_below_producer_epoch=1, v3_and_below_topics=topics
        )
    one = AddPartitionsToTxnTransaction(transactional_id="tx", producer_id=5, producer_epoch=1, verify_only=verify_only, topics=topics)
    return AddPartitionsToTxnRequest(transactions=[one])


def errors(answer: AddPartitionsToTxnResponse, version: int) -> list[int]:
    topics = answer.results_by_topic_v3_and_below if version < 4 else answer.results_by_transaction[0].topic_results
    return [one.partition_error_code for topic in topics for one in topic.results_by_partition]


@pytest.mark.parametrize("version", range(6))
def test_partitions_are_passed_to_the_coordinator(world: World, version: int) -> None:
    answer = world.client().call(add(version, ("events", 0), ("events", 1)), AddPartitionsToTxnResponse, version)
    assert errors(answer, version) == [0, 0]
    assert world.broker.transactions.calls == [("add", "tx", (5, 1), [("events", 0), ("events", 1)])]


@pytest.mark.parametrize("version", range(6))
def test_an_unknown_partition_prevents_adding_the_others(world: World, version: int) -> None:
    answer = world.client().call(add(version, ("events", 0), ("nowhere", 0)), AddPartitionsToTxnResponse, version)
    assert errors(answer, version) == [ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert world.broker.transactions.calls == []


@pytest.mark.parametrize(("version", "expected"), [(4, ErrorCode.INVALID_TXN_STATE), (5, ErrorCode.TRANSACTION_ABORTABLE)])
def test_verify_only_returns_an_abortable_error_from_version_5_on(world: World, version: int, expected: ErrorCode) -> None:
    world.broker.transactions.answer = Answer(ErrorCode.TRANSACTION_ABORTABLE)
    answer = world.client().call(add(version, ("events", 0), verify_only=True), AddPartitionsToTxnResponse, version)
    assert errors(answer, version) == [expected]
    assert world.broker.transactions.calls[0][0] == "verify"


@pytest.mark.parametrize("version", [3, 5])
def test_a_repeated_partition_has_one_result(world: World, version: int) -> None:
    answer = world.client().call(add(version, ("events", 0), ("events", 1), ("events", 0)), AddPartitionsToTxnResponse, version)
    assert errors(answer, version) == [0, 0]
    assert world.broker.transactions.calls == [("add", "tx", (5, 1), [("events", 0), ("events", 1)])]


def test_the_transaction_log_can_not_be_added(world: World) -> None:
    world.broker.add_topic(TRANSACTIONS_TOPIC, 1)
    answer = world.client().call(add(3, (TRANSACTIONS_TOPIC, 0)), AddPartitionsToTxnResponse, 3)
    assert errors(answer, 3) == [ErrorCode.INVALID_TOPIC_EXCEPTION]


@pytest.mark.parametrize("version", range(6))
def test_a_fenced_producer_gets_the_error_code_of_its_version(world: World, version: int) -> None:
    world.broker.transactions.answer = Answer(ErrorCode.PRODUCER_FENCED)
    expected = ErrorCode.PRODUCER_FENCED if version >= 2 else ErrorCode.INVALID_PRODUCER_EPOCH
    assert errors(world.client().call(add(version, ("events", 0)), AddPartitionsToTxnResponse, version), version) == [expected]
