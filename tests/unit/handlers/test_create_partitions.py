"""CreatePartitions (key 37)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(4))
async def test_adds_partitions_and_refuses_fewer_than_there_are(world: World, version: int) -> None:
    topics = [
        CreatePartitionsTopic(name="events", count=5, assignments=None),
        CreatePartitionsTopic(name="nope", count=5, assignments=[CreatePartitionsAssignment(broker_ids=[1])]),
    ]
    response = await world.client().acall(CreatePartitionsRequest(topics=topics), CreatePartitionsResponse, version)
    assert [(one.name, one.error_code) for one in response.results] == [("events", 0), ("nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)]
    assert world.broker.controller.calls == [("partitions", [("events", 5, None)], 0, False)]
    response = await world.client().acall(
        CreatePartitionsRequest(topics=[CreatePartitionsTopic(name="events", count=3)]), CreatePartitionsResponse, version
    )
    assert response.results[0].error_code == ErrorCode.INVALID_PARTITIONS
