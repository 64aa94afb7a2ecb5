"""DescribeTransactions (key 65)."""

from __future__ import annotations

from broker.coordinator.transactions.state import Transaction, TransactionState
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_transactions import DescribeTransactionsRequest, DescribeTransactionsResponse
from tests.unit.handlers.fakes import World


def test_returns_state_times_and_partitions(world: World) -> None:
    now = world.broker.wall_time_ms()
    partitions = frozenset({("b", 1), ("a", 0), ("b", 0)})
    world.broker.transactions.found = [Transaction("tx", 5, 1, TransactionState.ONGOING, 9_000, partitions, started_ms=now - 500, updated_ms=now)]
    request = DescribeTransactionsRequest(transactional_ids=["tx"])
    (one,) = world.client().call(request, DescribeTransactionsResponse, 0).transaction_states
    assert (one.transaction_state, one.transaction_timeout_ms, one.transaction_start_time_ms) == ("Ongoing", 9_000, now - 500)
    assert [(topic.topic, topic.partitions) for topic in one.topics] == [("a", [0]), ("b", [0, 1])]


def test_another_broker_coordinates_the_transactional_id(world: World) -> None:
    world.broker.transactions.failure = KafkaError(ErrorCode.NOT_COORDINATOR)
    request = DescribeTransactionsRequest(transactional_ids=["tx"])
    (one,) = world.client().call(request, DescribeTransactionsResponse, 0).transaction_states
    assert one.error_code == ErrorCode.NOT_COORDINATOR
