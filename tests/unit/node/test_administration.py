"""Replicas that administrative requests show."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from broker.config import NodeConfig, StorageConfig
from broker.node.administration.kafka_requests import Administration
from broker.serving.broker import ReplicaSize
from tests.unit.wal.helpers import GROUP, new_store
from wal.entry import group_id


def test_the_size_of_a_deleted_topic_is_not_that_of_its_successor() -> None:
    _, store, _ = new_store()
    successor = store.create_group(group_id(bytes(16), 3), "topic", b"")
    replicas: Any = SimpleNamespace(store=store, by_id={}, hidden={GROUP: None})
    nothing: Any = None
    config = NodeConfig(1, Path("data"), StorageConfig(Path("wal"), Path("snapshots")))
    assert [*Administration(config, replicas, nothing, nothing, dict).replica_sizes()] == [ReplicaSize("topic", 3, successor.size_bytes, 0)]
