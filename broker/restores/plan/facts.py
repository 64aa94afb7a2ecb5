"""The input of a plan. `broker.restores.facts` reads it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from broker.backup.archive import moment
from broker.backup.saved.positions import SavedGroup
from broker.backup.saved.topics import SavedCluster, SavedTopic
from broker.metadata.image import MetadataImage, TopicImage
from broker.restores.plan.request import RestoreRequest


class Bounds(msgspec.Struct, frozen=True):
    """The offsets and the origin of a partition, as its leader reports them. `ancestors`, `shift`: see `CopyState`."""

    start_offset: int
    end_offset: int
    is_copy: bool = False
    """Whether a restore or a mirror has filled the partition."""
    ancestors: tuple[tuple[bytes, int], ...] = ()
    shift: int = -1
    compacted_end: int = 0
    """Offset below which compaction may have removed records."""
    thinned_end: int = 0
    """Offset below which retention has removed the records that no queue holds."""


class Facts(NamedTuple):
    """All that a plan depends on: a completed request, its backup, and the cluster at one moment."""

    request: RestoreRequest
    backup: SavedCluster
    saved: SavedTopic
    groups: list[SavedGroup]
    """Saved groups of the topic. Their `queues` are empty until a preview reads them."""
    gaps: list[str]
    """Records and positions that the backup lacks, each a clause."""
    image: MetadataImage
    settings: Mapping[str, object]
    """Present broker settings."""
    now_ms: int
    bounds: Sequence[Bounds] = ()
    """Bounds of the present partitions, if their later records are kept."""

    @property
    def present(self) -> TopicImage | None:
        """The topic that the restore replaces."""
        return self.image.topics.get(self.request.topic) if self.request.replace else None

    @property
    def kept_as(self) -> str | None:
        """The new name of that topic."""
        return self.request.keep_as if self.present is not None else None

    @property
    def description(self) -> str:
        """The text by which operators know the task."""
        renaming = f" as {self.request.name}" if self.request.is_renamed else ""
        return f"restore {self.request.topic}{renaming} from the backup of {moment(self.backup.manifest.time_ms)}"
