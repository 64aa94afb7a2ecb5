"""OffsetForLeaderEpoch (key 23)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(2, 5))
def test_returns_the_end_offset_of_an_epoch(world: World, version: int) -> None:
    parts = [
        OffsetForLeaderPartition(partition=index, current_leader_epoch=epoch, leader_epoch=2) for index, epoch in ((0, 3), (1, 1), (2, -1), (9, -1))
    ]
    request = OffsetForLeaderEpochRequest(topics=[OffsetForLeaderTopic(topic="events", partitions=parts)])
    answers = world.client().call(request, OffsetForLeaderEpochResponse, version).topics[0].partitions
    assert [(one.partition, one.error_code) for one in answers] == [
        (0, 0),
        (1, ErrorCode.FENCED_LEADER_EPOCH),
        (2, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (9, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ]
    assert (answers[0].leader_epoch, answers[0].end_offset) == (2, 0)
