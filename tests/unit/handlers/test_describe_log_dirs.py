"""DescribeLogDirs (key 35)."""

from __future__ import annotations

import pytest

from chronik._kafka.protocol._generated.describe_log_dirs import DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(1, 6))
def test_returns_the_sizes_of_the_replicas_on_this_node(world: World, version: int) -> None:
    (result,) = world.client().call(DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse, version).results
    assert result.log_dir == "/data"
    assert [(one.name, [(p.partition_index, p.partition_size, p.is_future_key) for p in one.partitions]) for one in result.topics] == [
        ("events", [(0, 100, False), (1, 101, False)])
    ]
    if version >= 4:
        assert (result.total_bytes, result.usable_bytes) == (1000, 400)
    asked = [DescribableLogDirTopic(topic="events", partitions=[1, 9]), DescribableLogDirTopic(topic="nope", partitions=[0])]
    (result,) = world.client().call(DescribeLogDirsRequest(topics=asked), DescribeLogDirsResponse, version).results
    assert [(one.name, [p.partition_index for p in one.partitions]) for one in result.topics] == [("events", [1])]
