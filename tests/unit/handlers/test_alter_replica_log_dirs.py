"""AlterReplicaLogDirs (key 34)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", [1, 2])
def test_only_the_one_data_directory_is_accepted(world: World, version: int) -> None:
    def directory(path: str, name: str, *partitions: int) -> AlterReplicaLogDir:
        return AlterReplicaLogDir(path=path, topics=[AlterReplicaLogDirTopic(name=name, partitions=list(partitions))])

    dirs = [directory("/data/", "events", 0, 2, 9), directory("/other", "events", 1), directory("data", "more", 0)]
    response = world.client().call(AlterReplicaLogDirsRequest(dirs=dirs), AlterReplicaLogDirsResponse, version)
    assert {(one.topic_name, p.partition_index): p.error_code for one in response.results for p in one.partitions} == {
        ("events", 0): 0,
        ("events", 2): ErrorCode.REPLICA_NOT_AVAILABLE,
        ("events", 9): ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ("events", 1): ErrorCode.LOG_DIR_NOT_FOUND,
        ("more", 0): ErrorCode.LOG_DIR_NOT_FOUND,
    }
