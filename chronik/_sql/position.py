"""Positions: how far a topic was read, as a short text. No I/O.

Offsets mean something only in one topic of one cluster. A topic that is created again or restored has a new id, and so has a restored cluster.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from zlib import crc32

from chronik._sql.errors import GapError, SqlError
from chronik._sql.source import Topic

PLACES_SHOWN = 5
_PLACE = r"[0-9]{1,19}(?:-[0-9]{1,19})?"
"""An offset, and the accepted offset if that is above it."""
_TEXT = re.compile(rf"([\w.-]+):([\w-]{{22}}):({_PLACE}(?:,{_PLACE})*):([0-9a-f]{{8}})", re.ASCII)
"""It ends with a part of fixed length, so a text that was cut off is refused."""


@dataclass(frozen=True, slots=True)
class Position:
    """The next offset of each partition. `cluster`: a checksum of the cluster's id."""

    topic: str
    topic_id: bytes
    offsets: tuple[int, ...]
    cluster: int
    accepted: Mapping[int, int] = field(default_factory=dict)
    """By partition, the reader has begun among thinned records, and accepts the gaps below this offset. It is above the partition's offset."""

    @classmethod
    def before(cls, topic: Topic, spans: Mapping[int, range]) -> Position:
        """At the starts of `spans`, and at the ends of the other partitions."""
        offsets = (spans[one.partition].start if spans.get(one.partition) else one.last_stable_offset for one in topic.ranges)
        accepted = {one.partition: one.intact_offset for one in topic.ranges}
        return cls(topic.name, topic.id, tuple(offsets), _cluster_of(topic)).accepting(accepted)

    @classmethod
    def parse(cls, text: str) -> Position:
        found = _TEXT.fullmatch(text.strip()) if isinstance(text, str) else None
        if found is None:
            raise SqlError("query", f"after is {text!r}, which is no position; pass the whole text of `reader.position`, or None to read everything")
        places = [tuple(map(int, one.split("-"))) for one in found[3].split(",")]
        position = cls(found[1], urlsafe_b64decode(found[2] + "=="), tuple(one[0] for one in places), int(found[4], 16))
        return position.accepting({partition: one[-1] for partition, one in enumerate(places)})

    def __str__(self) -> str:
        places = list(map(str, self.offsets))
        for partition, offset in self.accepted.items():
            places[partition] += f"-{offset}"
        return f"{self.topic}:{_id_text(self.topic_id)}:{','.join(places)}:{self.cluster:08x}"

    def accepting(self, accepted: Mapping[int, int]) -> Position:
        """With those of the `accepted` offsets that it has not reached."""
        return replace(self, accepted={partition: offset for partition, offset in accepted.items() if offset > self.offset(partition)})

    def past(self, last_offsets: Mapping[int, int]) -> Position:
        """After these records, which are by partition."""
        offsets = (last_offsets.get(partition, offset - 1) + 1 for partition, offset in enumerate(self.offsets))
        return replace(self, offsets=tuple(offsets)).accepting(self.accepted)

    def spans(self, topic: Topic) -> dict[int, range]:
        """The offsets from here to the ends. Raises GapError."""
        self.check_same_log(topic)
        spans = {one.partition: range(self.offset(one.partition), one.last_stable_offset) for one in topic.ranges}
        gone = {one.partition: one.retained.gone_from(self.offset(one.partition), self.accepted.get(one.partition, 0)) for one in topic.ranges}
        deleted = [f"{offsets} of partition {partition}" for partition, offsets in gone.items() if offsets]
        if deleted:
            raise GapError(f"records of {topic.name} were deleted before they were read: {_listed(deleted)}")
        return spans

    def offset(self, partition: int) -> int:
        """A partition that was added later is read from its first offset."""
        return self.offsets[partition] if partition < len(self.offsets) else 0

    def check_same_log(self, topic: Topic) -> None:
        """Raises GapError unless the offsets mean in `topic` what they meant when they were read."""
        if self.topic != topic.name and (self.topic_id != topic.id or not any(topic.id)):
            raise SqlError("query", f"the position is one of topic {self.topic}, not of {topic.name}")
        ends = {one.partition: one.last_stable_offset for one in topic.ranges}
        read = _listed([f"partition {partition} before offset {offset}" for partition, offset in enumerate(self.offsets)])
        unknown = f"The position ends in {read}; it is unknown which of the present records were read"
        if self.topic_id != topic.id:
            ids = f"its id is {_id_text(topic.id)}, and was {_id_text(self.topic_id)}"
            raise GapError(f"topic {topic.name} was created again or restored: {ids}. {unknown}")
        if self.cluster != _cluster_of(topic):
            raise GapError(f"topic {topic.name} is now in another cluster, as after a restore from a backup. {unknown}")
        lost = [
            f"offsets {ends.get(partition, 0)} to {offset - 1} of partition {partition}"
            for partition, offset in enumerate(self.offsets)
            if offset > ends.get(partition, 0)
        ]
        if lost:
            raise GapError(f"topic {topic.name} has lost records that were read, and new ones will get their offsets: {_listed(lost)}")


def _cluster_of(topic: Topic) -> int:
    return crc32(topic.cluster_id.encode())


def _id_text(topic_id: bytes) -> str:
    """As Kafka's tools print it."""
    return urlsafe_b64encode(topic_id.ljust(16, b"\0")).decode().rstrip("=")


def _listed(places: list[str]) -> str:
    more = len(places) - PLACES_SHOWN
    return ", ".join(places[:PLACES_SHOWN]) + (f", and {more} more partitions" if more > 0 else "")
