"""The replicas of one node, with stand-ins for its log and its Raft driver."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.builder import ImageBuilder
from broker.metadata.image import MetadataImage
from broker.metadata.records import (
    Record,
)
from broker.partition.config import TopicConfig
from broker.replicas.table import Replicas
from raft.core.membership import decode
from tests.support.clock import ManualClock
from tests.unit.metadata.support import topic_id
from wal.entry import GroupId, group_id

GROUP = group_id(topic_id(1), 0)


class FakeLog:
    def __init__(self, group: GroupId, topic: str, configuration: bytes) -> None:
        self.group_id, self.topic, self.partition, self.quarantined = group, topic, 0, ""
        self.configurations = [(0, configuration)]
        self.first_index = 1
        self.applied_state: Any = None

    def quarantine(self, reason: str) -> None:
        self.quarantined = reason


class FakeStore:
    def __init__(self) -> None:
        self.groups: dict[GroupId, Any] = {}
        self.lost = ""
        self.replaced: list[int] = []
        self.removing: set[GroupId] = set()

    def create_group(self, group: GroupId, topic: str, configuration: bytes) -> FakeLog:
        self.groups[group] = FakeLog(group, topic, configuration)
        return self.groups[group]

    def delete_group(self, group: GroupId) -> None:
        del self.groups[group]
        self.removing.add(group)

    def replaced_lost(self) -> None:
        self.replaced.append(len(self.groups))

    def removing_topics(self) -> set[bytes]:
        return {group[:16] for group in self.removing}


class FakeDriver:
    def __init__(self, node: int) -> None:
        self.identity = SimpleNamespace(node=node)
        self.elections = SimpleNamespace(prefer=lambda _: None, require_term=lambda group, term: None)
        self.closed: list[GroupId] = []
        self.errors: list[BaseException] = []
        self.fatal = self.errors.append
        self.stopped = False
        self.peers: dict[int, Any] = {}

    def open_group(self, log: FakeLog, machine: Any, replica: int, owner: Any) -> Any:
        return SimpleNamespace(group_id=log.group_id, name=f"{log.topic}-0", log=log, fresh=False, core=SimpleNamespace(replica=replica))

    def close_group(self, group: GroupId) -> None:
        self.closed.append(group)

    def schedule_turn(self) -> None: ...


class FakePartition:
    def __init__(self, topic: str, index: int, topic_id: bytes, context: Any) -> None:
        self.topic, self.index = topic, index

    def configure(self, config: Any) -> None:
        self.config = config

    def attach(self, group: Any) -> None: ...

    def wake_fetches(self) -> None:
        pass

    def close(self) -> None: ...


class World:
    """The replicas of one node; `changed` gives it the image with further records."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, node: int, generation: int = 0) -> None:
        monkeypatch.setattr("broker.replicas.table.Partition", FakePartition)
        self.store, self.driver = FakeStore(), FakeDriver(node)
        self.clock = ManualClock()
        parts: Any = (self.driver, self.store, SimpleNamespace(remove=lambda _: None), SimpleNamespace(clock=self.clock), TopicConfig.parse)
        starts: Any = SimpleNamespace(forget=lambda _: None)
        self.replicas = Replicas(*parts, generation, starts)
        self.image = MetadataImage()

    def change(self, *records: Record) -> None:
        builder = ImageBuilder(self.image)
        for record in records:
            builder.apply(record)
        self.see(builder.image(self.image.version + 1))

    def see(self, image: MetadataImage) -> None:
        old, self.image = self.image, image
        self.replicas.on_image(old, image)

    def members(self, group: GroupId = GROUP) -> tuple[frozenset[int], frozenset[int]]:
        membership = decode(self.store.groups[group].configurations[0][1])
        return membership.voters, membership.learners
