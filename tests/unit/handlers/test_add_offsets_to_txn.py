"""AddOffsetsToTxn (key 25)."""

from __future__ import annotations

import pytest

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(5))
async def test_adds_the_offsets_partition_of_the_group_and_creates_the_topic(world: World, version: int) -> None:
    request = AddOffsetsToTxnRequest(transactional_id="tx", producer_id=5, producer_epoch=1, group_id="g")
    world.broker.controller.error = KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert (await world.client().acall(request, AddOffsetsToTxnResponse, version)).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    world.broker.controller.error = None
    assert (await world.client().acall(request, AddOffsetsToTxnResponse, version)).error_code == 0  # created by this request
    assert GROUPS_TOPIC in world.broker.image.topics
    world.broker.transactions.calls.clear()
    assert world.client().call(request, AddOffsetsToTxnResponse, version).error_code == 0
    ((_, _, producer, partitions),) = world.broker.transactions.calls
    assert producer == (5, 1) and partitions == [(GROUPS_TOPIC, ord("g") % 50)]
