"""The group coordinators of one node, and the observers that connect coordinators to the partitions of their internal topics."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from uuid import uuid4

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.consumer.classic import CLASSIC_REQUESTS
from broker.coordinator.groups.consumer.group import ConsumerGroup
from broker.coordinator.groups.kinds import Kinds
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.groups.sparing import OffsetSparing
from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, InternalTopics
from broker.coordinator.runtime.machine import WallTime
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.io.ages import Ages
from broker.metadata.image import MetadataImage
from broker.partition.observer import Observer
from raft.api import Clock
from wal.troubles import Trouble, Troubles

MEMBERS_BYTES_MAX = 64 * 1024 * 1024
"""Memory for the members of all groups that a node coordinates. Clients choose their number, their subscriptions and their timeouts."""
NO_ROOM = Trouble("members_refused", "stop unused consumers, or add nodes", after_ms=10_000)
KINDS: Kinds = {ConsumerGroup: CLASSIC_REQUESTS, ShareGroup: None, StreamsGroup: None}

_Observe = Callable[[int], Observer]


def _new_member_id() -> str:
    return str(uuid4())


class Coordination:
    """`groups` finds the coordinator of a consumer group. `add` registers coordinators of other topics."""

    __slots__ = ("_observers", "groups", "internal_topics", "sparing")

    def __init__(
        self,
        internal_topics: InternalTopics,
        image: Callable[[], MetadataImage],
        settings: Mapping[str, object],
        clock: Clock,
        wall_time_ms: WallTime,
        new_id: Callable[[], str] = _new_member_id,
        troubles: Troubles | None = None,
        ages: Callable[[], Ages] | None = None,
    ) -> None:
        """`ages`: the measure by which offsets expire, if that is not `wall_time_ms`."""
        config = GroupConfig.parse(settings)
        self._observers: dict[str, _Observe] = {}
        self.internal_topics = internal_topics
        refused = partial((troubles or Troubles()).report, NO_ROOM, "consumers cannot join: the members of this node's groups take too much memory")
        memory = SizeLimit(MEMBERS_BYTES_MAX, lambda: sum(machine.members_bytes() for machine in self.groups.leading()), clock, refused)
        self.sparing: OffsetSparing = OffsetSparing(image, lambda: self.groups.is_half_full())
        self.groups: Coordinators[GroupsMachine] = Coordinators(
            GROUPS_TOPIC,
            lambda: GroupsMachine(config, clock, wall_time_ms, new_id, memory, self.groups.has_room, image, settings, KINDS, ages, self.sparing),
            GroupsMachine.attach,
            image,
            clock,
            wall_time_ms,
        )
        self.add(GROUPS_TOPIC, self.groups.observe)

    def add(self, topic: str, observe: _Observe) -> None:
        """Observe each replica of `topic` that is opened from now on."""
        self._observers[topic] = observe

    def observe(self, topic: str, partition: int) -> Observer | None:
        make = self._observers.get(topic)
        return make(partition) if make is not None else None

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Delete the committed offsets of deleted topics: a new topic of the same name must not inherit them."""
        if old.topics_by_id is new.topics_by_id and old.trash is new.trash:
            return
        for topic_id, topic in chain(old.topics_by_id.items(), ((topic_id, one.topic) for topic_id, one in old.trash.items())):
            if topic_id not in new.topics_by_id and topic_id not in new.trash:
                for machine in self.groups.leading():
                    machine.forget_topic(topic.name, topic_id)
