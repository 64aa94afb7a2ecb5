"""What a restore needs to know of the topic that it replaces. Implemented by `broker.node.parts.replaced`."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple, Protocol

import msgspec

from broker.backup.restore.topic.saved_positions import SavedGroup
from broker.metadata.image import TopicImage
from broker.metadata.records import Later
from broker.partition.producers import ProducerDescription
from wal.entry import GroupId


class Ends(msgspec.Struct, frozen=True):
    """The offsets of a partition. `is_copy`: a restore or a mirror has filled it. `ancestors`, `shift`: see `CopyState`.

    Below `compacted_end` compaction may have removed records, and below `thinned_end` retention has removed those that no queue holds.
    """

    start_offset: int
    end_offset: int
    is_copy: bool = False
    ancestors: tuple[tuple[bytes, int], ...] = ()
    shift: int = -1
    compacted_end: int = 0
    thinned_end: int = 0


class Chunk(msgspec.Struct, frozen=True):
    """Whole batches; none at the end of the partition. The first may begin before the offset that was asked for."""

    batches: bytes
    ends: Ends


class Writer(msgspec.Struct, frozen=True, array_like=True):
    """A producer of a partition. `last_offset`: of its last batch or marker."""

    description: ProducerDescription
    last_offset: int


class PresentGroups(NamedTuple):
    """`done`: the names of those that have their offsets in the restored topic already."""

    groups: list[SavedGroup]
    done: Collection[str]


class Replaced(Protocol):
    """Asks leaders and coordinators, wherever they are. The methods raise KafkaError, and can be called again."""

    async def ends(self, topic_id: bytes) -> list[Ends]:
        """Of each partition."""

    async def check_settled(self, later: Later) -> None:
        """Return if all running nodes know of the restore, and each transaction that was decided in the skipped span has all of its markers."""

    async def read(self, partition: GroupId, offset: int) -> Chunk:
        """The end is reported only when all that the partition has accepted is committed."""

    async def writers(self, partition: GroupId) -> list[Writer]: ...

    async def positions(self, topic: TopicImage, replaced_id: bytes, final: bool) -> PresentGroups:
        """Those in the topic `replaced_id`, under the name of `topic`. `final`: it fails while an open transaction may still change one."""
