"""ListTransactions (key 66)."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from broker.coordinator.transactions.state import Transaction, TransactionState
from broker.handlers import list_transactions
from broker.io.steps import TURN
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from tests.unit.handlers.fakes import World


def world_with(*ids: str) -> World:
    world = World()
    world.broker.transactions.found = [Transaction(name, number, 0, TransactionState.EMPTY, 9_000) for number, name in enumerate(ids)]
    return world


async def ask(world: World, **filters: Any) -> tuple[int, list[str]]:
    answer = await world.client().acall(ListTransactionsRequest(**filters), ListTransactionsResponse, 2)
    return answer.error_code, [found.transactional_id for found in answer.transaction_states]


async def test_filters_by_state_producer_and_duration() -> None:
    world = World()
    now = world.broker.wall_time_ms()
    ongoing = Transaction("tx", 5, 1, TransactionState.ONGOING, 9_000, started_ms=now - 500, updated_ms=now)
    aborted = Transaction("old", 6, 0, TransactionState.COMPLETE_ABORT, 9_000, started_ms=now - 10_000)
    world.broker.transactions.found = [ongoing, aborted]
    client = world.client()

    async def listed(version: int = 1, **filters: Any) -> list[str]:
        answer = await client.acall(ListTransactionsRequest(**filters), ListTransactionsResponse, version)
        return [found.transactional_id for found in answer.transaction_states]

    assert await listed(0) == ["tx", "old"]
    assert await listed(state_filters=["CompleteAbort", "Odd"]) == ["old"]
    assert await listed(state_filters=["Odd"]) == []
    assert await listed(producer_id_filters=[5]) == ["tx"]
    assert await listed(duration_filter=100) == ["tx", "old"]
    assert await listed(duration_filter=1_000) == ["old"]
    assert await listed(duration_filter=100, state_filters=["Ongoing"]) == ["tx"]


async def test_a_broker_that_coordinates_nothing_returns_an_error() -> None:
    world = World()
    world.broker.transactions.failure = KafkaError(ErrorCode.NOT_COORDINATOR)
    assert (await world.client().acall(ListTransactionsRequest(), ListTransactionsResponse, 0)).error_code == ErrorCode.NOT_COORDINATOR


async def test_a_pattern_must_match_the_whole_id() -> None:
    world = world_with("app-1", "app-12", "my-app-1")
    assert await ask(world, transactional_id_pattern="app-[0-9]") == (0, ["app-1"])
    assert await ask(world, transactional_id_pattern="(?i).*APP.*", producer_id_filters=[1, 2]) == (0, ["app-12", "my-app-1"])


@pytest.mark.parametrize("none", ["", None])
async def test_an_empty_pattern_matches_all(none: str | None) -> None:
    assert await ask(world_with("a", "b"), transactional_id_pattern=none) == (0, ["a", "b"])


async def test_an_invalid_pattern_is_refused() -> None:
    assert await ask(world_with("a"), transactional_id_pattern="(") == (ErrorCode.INVALID_REGULAR_EXPRESSION, [])


@pytest.mark.parametrize("pattern", ["((a{100}){100}){100}", "a" * 5000, "(?<=a)b", "\udc00"])
def test_a_pattern_that_is_too_large_or_unknown_to_re2_is_refused(pattern: str) -> None:
    with pytest.raises(KafkaError) as refused:
        list_transactions.matcher(pattern)
    assert refused.value.code is ErrorCode.INVALID_REGULAR_EXPRESSION


@pytest.mark.parametrize("pattern", [None, "[0-9]+(a*)*b"])  # backtracking would take forever
async def test_listing_many_ids_does_not_block_the_event_loop(pattern: str | None) -> None:
    turns = 0

    async def count() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    counting = asyncio.ensure_future(count())
    world = world_with(*(f"{number}" + "a" * 200 for number in range(6 * TURN)))
    error, found = await ask(world, transactional_id_pattern=pattern)
    assert (error, len(found)) == (0, 0 if pattern else 6 * TURN)
    counting.cancel()
    assert turns > 4


async def test_a_pattern_that_takes_too_long_for_one_id_is_refused() -> None:
    world = world_with("ab" * 16_000)
    assert await ask(world, transactional_id_pattern="[ab]*a[ab]{999}") == (ErrorCode.INVALID_REGULAR_EXPRESSION, [])
    assert await ask(world, transactional_id_pattern="app-.*-[0-9a-f]{32}") == (0, [])


def test_groups_of_a_pattern_are_not_captured() -> None:
    """With 500 of them, each id took 20 ms."""
    match: Any = list_transactions.matcher("(.*)(.*)")[0]("app")
    assert match.groups() == ()
