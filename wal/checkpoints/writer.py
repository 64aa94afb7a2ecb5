"""Writes the checkpoints of a node. Each lists only the sealed segments that are not in the catalog; if they are too many, a new catalog is written.

Blocks. Only one checkpoint job at a time uses it, on the background thread.
"""

from __future__ import annotations

from msgspec.structs import replace

from chronik._base.errors import is_disk_full
from wal.checkpoints.catalog import CatalogId, Rows, Span, remove_catalogs, shared_span, write_catalog
from wal.checkpoints.checkpoint import Checkpoint, GroupRecord, pack_checkpoint, segment_records, write_checkpoint
from wal.entry import group_id
from wal.filesystem import FileSystem
from wal.segments.segment_list import ROW
from wal.settings import BLOCK_BYTES


class CheckpointWriter:
    """`_catalog`: the newest catalog of this run, with the content `_listed`. One of an earlier run is not used again, so a start repairs its damage.

    Invariant: `_used` has the catalogs of the last checkpoint that was written, and of all that failed after it: they may be on disk, too.
    """

    def __init__(self, fs: FileSystem, directory: str, segments_max: int) -> None:
        """`segments_max`: sealed segments that a checkpoint may list."""
        self.fs = fs
        self.directory = directory
        self._segments_max = segments_max
        self._catalog: CatalogId | None = None
        self._listed: Rows = {}
        self._used: set[int] = set()

    def continue_after(self, checkpoint: Checkpoint) -> None:
        """`checkpoint` is the newest one on disk."""
        self._used = set() if checkpoint.catalog is None else {checkpoint.catalog.sequence}

    def write(self, checkpoint: Checkpoint, sealed: Rows) -> None:
        """Make `checkpoint` durable. Its groups list their active segments only; `sealed` has the others."""
        spans = self._spans(sealed)
        if sum(len(sealed[group]) // ROW.size - span.length for group, span in spans.items()) > self._segments_max:
            self._maybe_write_catalog(checkpoint, sealed)
            spans = self._spans(sealed)
        if not any(span.length for span in spans.values()):
            self._catalog, self._listed = None, {}
        if self._catalog is not None:
            self._used.add(self._catalog.sequence)
        groups = [_with_sealed(record, sealed, spans) for record in checkpoint.groups]
        checkpoint = replace(checkpoint, groups=groups, catalog=self._catalog)
        write_checkpoint(self.fs, self.directory, checkpoint)
        remove_catalogs(self.fs, self.directory, self._used)
        self.continue_after(checkpoint)

    def _spans(self, sealed: Rows) -> dict[bytes, Span]:
        return {group: shared_span(self._listed.get(group, b""), rows) for group, rows in sealed.items()}

    def _maybe_write_catalog(self, checkpoint: Checkpoint, sealed: Rows) -> None:
        """On a full disk the old catalog stays: the checkpoint needs less space, and only a checkpoint lets segments be deleted."""
        catalog_bytes = sum(len(rows) + ROW.size for rows in sealed.values())  # a group's id and span take less than a row
        if self.fs.free_bytes(self.directory) < 2 * catalog_bytes + len(pack_checkpoint(checkpoint)) + 4 * BLOCK_BYTES:
            return
        try:
            self._catalog, self._listed = write_catalog(self.fs, self.directory, checkpoint.sequence, sealed), sealed
        except OSError as error:
            remove_catalogs(self.fs, self.directory, self._used)
            if not is_disk_full(error):
                raise


def _with_sealed(record: GroupRecord, sealed: Rows, spans: dict[bytes, Span]) -> GroupRecord:
    group = group_id(record.topic_id, record.partition)
    if group not in sealed:
        return record
    rows, span = sealed[group], spans[group]
    others = rows[: span.at * ROW.size] + rows[(span.at + span.length) * ROW.size :]
    return replace(record, segments=segment_records(others) + record.segments, in_catalog=span if span.length else None)
