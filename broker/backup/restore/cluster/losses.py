"""Records the losses of a partial restore, and works around them. Its functions block."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec
from crc32c import crc32c

from broker.backup.archive import BackupError, Damaged
from broker.coordinator.groups.state import GroupsState
from broker.remote.bucket import BucketError, DamagedObject, MissingObject
from broker.remote.requests import Requests
from broker.remote.spans import Span, unpack_index


@dataclass(slots=True)
class Losses:
    """`allowed`: the restore goes on without objects that are missing or damaged. `lines`: one for each fault of a partition or group.

    `causes`: those of the lines that name an object. `before_loss`: called before the restore goes on without one.
    """

    allowed: bool = False
    lines: list[str] = field(default_factory=list)
    causes: list[str] = field(default_factory=list)
    before_loss: Callable[[], None] = lambda: None

    def accept(self, name: str, error: Damaged) -> None:
        """Raises `error` unless losses are allowed."""
        if not self.allowed:
            raise error
        self.before_loss()
        self.causes.append(f"{name}: {error}")
        self.lines.append(self.causes[-1])

    def offsets(self, name: str, first: int, end: int) -> None:
        if first < end:
            self.lines.append(f"{name}: offsets {first} to {end - 1} are lost.")

    def rewind(self, groups: GroupsState, ends: Mapping[tuple[str, int], int]) -> None:
        """Move the groups that are beyond these ends back to them. Call it before the first `capture`."""
        for name, entry in groups.entries.items():
            for topic, number, one in list(entry.all_offsets()):
                if one.offset > (end := ends.get((topic, number), one.offset)):
                    entry.put(topic, number, one._replace(offset=end, leader_epoch=-1))
                    self.lines.append(f"{topic}-{number}: group {name} is moved back from offset {one.offset} to {end}.")


def hole(like: Span, first_offset: int, end_offset: int) -> Span:
    """A block without records, which readers pass as they do after compaction."""
    return msgspec.structs.replace(
        like, level=0, first_offset=first_offset, end_offset=end_offset, size_bytes=0, max_timestamp=-1, position=0, length=0, crc=crc32c(b"")
    )


@dataclass(frozen=True, slots=True)
class Indexes:
    """Reads the indexes of tiered objects."""

    requests: Requests

    async def children(self, span: Span) -> tuple[Span, ...]:
        """Raises Damaged, or BackupError if the bucket does not answer."""
        try:
            return unpack_index(await self.requests.download(span))
        except (DamagedObject, MissingObject) as error:
            raise Damaged(str(error)) from error
        except BucketError as error:
            raise BackupError(str(error)) from error


async def whole_spans(indexes: Indexes, spans: Sequence[Span], start: int, name: str, losses: Losses, urls: set[str]) -> tuple[Span, ...]:
    """Read the indexes of the tiered records from `start` on, and return `spans` with holes for the objects that are lost.

    Adds the URLs of their blocks to `urls`. Raises BackupError.
    """
    found: list[Span] = []
    for span in spans:
        if not span.level or span.end_offset <= start:
            found.append(span)
            urls.update([indexes.requests.found_at(span)] if span.end_offset > start and span.length else ())
            continue
        try:
            children = await indexes.children(span)
        except Damaged as error:
            losses.accept(name, error)
            losses.offsets(name, max(start, span.first_offset), span.end_offset)
            found.append(hole(span, span.first_offset, span.end_offset))
            continue
        whole = await whole_spans(indexes, children, start, name, losses, urls)
        found += [span] if whole == children else whole
    return tuple(found)
