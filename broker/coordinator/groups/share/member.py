"""A member of a share group, and its two records in Kafka's format."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from broker.coordinator.runtime.reader import Reader
from broker.coordinator.runtime.writer import Writer
from broker.memory import text_bytes
from broker.settings.share_groups import INDEX_PREFIX
from chronik._kafka.errors import ErrorCode, KafkaError

ID_CHARACTERS_MAX = 255
"""The id of a group is written with each acknowledgement."""
_STABLE = 0

Assignment = dict[bytes, tuple[int, ...]]
"""Partitions by topic id."""


def check_ids(*ids: str) -> None:
    for one in ids:
        if not one.strip() or len(one) > ID_CHARACTERS_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The ids of a share group and its members need 1 to {ID_CHARACTERS_MAX} characters.")
        if one.startswith(INDEX_PREFIX):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Ids that begin with {INDEX_PREFIX} are reserved; choose another.")


class Subscription(NamedTuple):
    """ShareGroupMemberMetadataValue."""

    rack: str | None
    client_id: str
    client_host: str
    topics: tuple[str, ...]

    def memory_bytes(self) -> int:
        """Of its member, roughly."""
        return 2_000 + 400 * len(self.topics) + sum(map(text_bytes, (self.rack, self.client_id, *self.topics)))

    def encode(self) -> Writer:
        value = Writer()
        for text in (self.rack, self.client_id, self.client_host):
            value.text(text)
        value.texts(self.topics)
        value.tags()
        return value

    @staticmethod
    def decode(value: Reader) -> Subscription:
        return Subscription(value.nullable(), value.text(), value.text(), tuple(value.texts()))


@dataclass(slots=True)
class ShareMember:
    subscription: Subscription
    epoch: int = 0
    previous_epoch: int = 0
    assignment: Assignment = field(default_factory=dict)

    def encode_assignment(self) -> Writer:
        """ShareGroupCurrentMemberAssignmentValue."""
        value = Writer()
        value.int32(self.epoch)
        value.int32(self.previous_epoch)
        value.int8(_STABLE)
        value.count(len(self.assignment))
        for topic_id, partitions in self.assignment.items():
            value.uuid(topic_id)
            value.int32s(partitions)
            value.tags()
        value.tags()
        return value

    def load_assignment(self, value: Reader) -> None:
        self.epoch, self.previous_epoch = value.int32(), value.int32()
        value.int8()
        for _ in range(value.count()):
            topic_id = value.uuid()
            self.assignment[topic_id] = value.int32s()
            value.tags()
