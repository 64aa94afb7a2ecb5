"""EndTxn (key 26)."""

from __future__ import annotations

import pytest

from broker.coordinator.transactions.machine import Answer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest, EndTxnResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(6))
def test_the_coordinator_ends_the_transaction(world: World, version: int) -> None:
    answer = world.client().call(EndTxnRequest(transactional_id="tx", producer_id=5, producer_epoch=1, committed=True), EndTxnResponse, version)
    assert answer.error_code == 0
    assert world.broker.transactions.calls == [("end", "tx", (5, 1), True, 2 if version >= 5 else 0)], "KIP-890: version 5 bumps the epoch"
    assert (answer.producer_id, answer.producer_epoch) == ((42, 1) if version >= 5 else (-1, -1))


@pytest.mark.parametrize("version", range(6))
def test_a_fenced_producer_gets_the_error_code_of_its_version(world: World, version: int) -> None:
    world.broker.transactions.answer = Answer(ErrorCode.PRODUCER_FENCED)
    request = EndTxnRequest(transactional_id="tx", producer_id=5, producer_epoch=1, committed=True)
    expected = ErrorCode.PRODUCER_FENCED if version >= 2 else ErrorCode.INVALID_PRODUCER_EPOCH
    assert world.client().call(request, EndTxnResponse, version).error_code == expected
