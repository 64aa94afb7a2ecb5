"""InitProducerId (key 22)."""

from __future__ import annotations

import pytest

from broker.coordinator.transactions.machine import Answer
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(6))
async def test_producers_get_different_ids(world: World, version: int) -> None:
    client = world.client()
    first = await client.acall(InitProducerIdRequest(transactional_id=None), InitProducerIdResponse, version)
    second = await client.acall(InitProducerIdRequest(transactional_id=None), InitProducerIdResponse, version)
    assert (first.error_code, first.producer_epoch) == (0, 0)
    assert second.producer_id != first.producer_id
    given = await client.acall(InitProducerIdRequest(transactional_id="tx", transaction_timeout_ms=7), InitProducerIdResponse, version)
    assert (given.error_code, given.producer_id, given.producer_epoch) == (0, 42, 1)
    assert world.broker.transactions.calls == [("init", "tx", 7, None)]
    assert (await client.acall(InitProducerIdRequest(transactional_id=""), InitProducerIdResponse, version)).error_code == ErrorCode.INVALID_REQUEST
    world.broker.controller.error = KafkaError(ErrorCode.REQUEST_TIMED_OUT)
    failed = await client.acall(InitProducerIdRequest(transactional_id=None), InitProducerIdResponse, version)
    assert failed.error_code == ErrorCode.REQUEST_TIMED_OUT


@pytest.mark.parametrize("version", range(6))
async def test_a_producer_may_send_its_present_id_and_epoch(world: World, version: int) -> None:
    request = InitProducerIdRequest(
        transactional_id="tx", transaction_timeout_ms=9, producer_id=5 if version >= 3 else -1, producer_epoch=2 if version >= 3 else -1
    )
    world.broker.transactions.answer = Answer(ErrorCode.PRODUCER_FENCED)
    answer = await world.client().acall(request, InitProducerIdResponse, version)
    assert answer.error_code == (ErrorCode.PRODUCER_FENCED if version >= 4 else ErrorCode.INVALID_PRODUCER_EPOCH)
    assert world.broker.transactions.calls == [("init", "tx", 9, (5, 2) if version >= 3 else None)]
    if version >= 3:
        half = InitProducerIdRequest(transactional_id="tx", producer_id=5, producer_epoch=-1)
        assert (await world.client().acall(half, InitProducerIdResponse, version)).error_code == ErrorCode.INVALID_REQUEST
