"""Checkpoint of a node: the state of all its logs, from which recovery replays the journal.

Owns the file format and the retention of the newest two files. A checkpoint is written to a temporary file, fsynced and renamed, and its directory
is fsynced; only then is the oldest one removed. See docs/formats/checkpoint.md.
"""

from __future__ import annotations

import json
import struct
from itertools import starmap
from typing import Any

import msgspec
from crc32c import crc32c

from chronik._base.errors import DamageError, DataDirectoryError
from wal.api import StartState
from wal.checkpoints.catalog import CatalogId, Span, read_catalog
from wal.entry import GroupId, group_id
from wal.filesystem import FileSystem, parent, read_file, write_durably
from wal.segments.segment_list import ROW

CHECKPOINT_MAGIC = b"CHRNCKPT"
CHECKPOINT_VERSION = 4
"""To change the format follow the numbered guide in docs/formats/README.md."""
VERSION_WITHOUT_CATALOG = 3
"""In the header of a checkpoint that needs no catalog, so that the previous release can read it."""

_HEAD = struct.Struct("<8sHHIQ")
_CRC = struct.Struct("<I")
HEADER_BYTES = _HEAD.size + _CRC.size


class SegmentRecord(msgspec.Struct, array_like=True, frozen=True):
    """One segment file: number, first index and offset, last index, end position, largest timestamp, pieces, wall time of creation (ms, -1 unknown),
    bytes of the state that it begins with (0 none), wall time when it was compacted (ms, -1 never). Versions 1 and 2 lack the last three."""

    number: int
    first_index: int
    first_offset: int
    last_index: int
    end_position: int
    max_timestamp: int
    pieces: int
    created_ms: int = -1
    state_bytes: int = 0
    rewritten_ms: int = -1


class GroupRecord(msgspec.Struct, array_like=True, frozen=True):
    """One group, as of the checkpoint's flush.

    `written_*`: end of the entries in segments. `last_*`: end of the flushed entries. `runs`: (term, first index, first offset) of all entries up to
    last_index; index and term identify an entry, so recovery can select the journal's entries that belong to the log. In format version 1 the runs
    end at written_index. `configurations`: the initial one, and those up to written_index. `applied`: (index, data) or None.
    `begin`: installed state (index, term, next offset, configuration, data) that is in no segment yet, or None; missing in versions 1 and 2.
    `in_catalog`: further segments; `read_checkpoint` adds them to `segments`.
    """

    topic: str
    topic_id: bytes
    partition: int
    segments: list[SegmentRecord]
    next_number: int
    written_index: int
    written_term: int
    written_offset: int
    runs: list[tuple[int, int, int]]
    last_index: int
    last_term: int
    term: int
    vote: int
    configurations: list[tuple[int, bytes]]
    first_index: int
    start_offset: int
    needs_state: bool
    quarantined: str
    applied: tuple[int, bytes] | None
    begin: StartState | None = None
    in_catalog: Span | None = None


class Removal(msgspec.Struct, array_like=True, frozen=True):
    """Segment files to remove: all files of a deleted group (`whole`), or those in `numbers`."""

    topic: str
    topic_id: bytes
    partition: int
    numbers: list[int]
    whole: bool


class Checkpoint(msgspec.Struct, array_like=True, frozen=True):
    """State after flush `flush_number`. Recovery replays journal generations ≥ `replay_generation`.

    `flush_generation`: the generation of that flush. `generation`: the highest one used so far; it is never reused. `version`: format version.
    `lost`: see `wal.api.WalStore.lost`. `deleted`: ids of groups whose deletion the previous checkpoint may lack.
    """

    sequence: int
    replay_generation: int
    generation: int
    flush_number: int
    flush_generation: int
    groups: list[GroupRecord]
    removals: list[Removal]
    version: int = 1
    lost: str = ""
    catalog: CatalogId | None = None
    deleted: list[GroupId] = []


def segment_records(rows: bytes) -> list[SegmentRecord]:
    return list(starmap(SegmentRecord, ROW.iter_unpack(rows)))


def pack_checkpoint(checkpoint: Checkpoint) -> bytes:
    body = msgspec.msgpack.encode(checkpoint)
    version = VERSION_WITHOUT_CATALOG if checkpoint.catalog is None else CHECKPOINT_VERSION
    head = _HEAD.pack(CHECKPOINT_MAGIC, version, 0, crc32c(body), len(body))
    return head + _CRC.pack(crc32c(head)) + body


def unpack_checkpoint(data: bytes, path: str) -> Checkpoint:
    """Decode a checkpoint file of this or an earlier version.

    Raises DamageError (file, position, reason) when the file is corrupt, DataDirectoryError when a newer program wrote it.
    """
    if len(data) < HEADER_BYTES or data[:8] != CHECKPOINT_MAGIC:
        raise DamageError(f"{path}: position 0: no checkpoint header")
    if crc32c(data[: _HEAD.size]) != _CRC.unpack_from(data, _HEAD.size)[0]:
        raise DamageError(f"{path}: position 0: checksum of the header is wrong")
    _, version, _, body_crc, length = _HEAD.unpack_from(data)
    if version > CHECKPOINT_VERSION:
        raise DataDirectoryError(
            f"{path}: position 8: checkpoint version {version} is not known, this program reads up to {CHECKPOINT_VERSION}: "
            "run the newer program that wrote it"
        )
    body = data[HEADER_BYTES:]
    if length != len(body):
        raise DamageError(f"{path}: position {HEADER_BYTES}: body has {len(body)} of {length} bytes")
    if crc32c(body) != body_crc:
        raise DamageError(f"{path}: position {HEADER_BYTES}: checksum of the body is wrong")
    try:
        return msgspec.msgpack.decode(body, type=Checkpoint)
    except msgspec.DecodeError as error:
        raise DamageError(f"{path}: position {HEADER_BYTES}: {error}") from error


def checkpoint_name(sequence: int) -> str:
    return f"checkpoint_{sequence:012d}"


def checkpoint_sequence(name: str) -> int | None:
    """The sequence in a checkpoint file's name, None for other files."""
    head, _, tail = name.partition("_")
    return int(tail) if head == "checkpoint" and tail.isdecimal() else None


def _sequences(fs: FileSystem, directory: str) -> list[int]:
    """Of the checkpoints on disk, newest first."""
    return sorted((found for name in fs.list(directory) if (found := checkpoint_sequence(name)) is not None), reverse=True)


def write_checkpoint(fs: FileSystem, directory: str, checkpoint: Checkpoint) -> None:
    """Make `checkpoint` durable, then remove all but the newest two. Failed attempts leave gaps between the sequences."""
    write_durably(fs, f"{directory}/{checkpoint_name(checkpoint.sequence)}", pack_checkpoint(checkpoint))
    for sequence in _sequences(fs, directory)[2:]:
        fs.remove(f"{directory}/{checkpoint_name(sequence)}")


def read_checkpoint(fs: FileSystem, directory: str, sequence: int) -> Checkpoint:
    """A checkpoint whose groups list all of their segments, also those in the catalog. Raises what `unpack_checkpoint` does."""
    path = f"{directory}/{checkpoint_name(sequence)}"
    checkpoint = unpack_checkpoint(read_file(fs, path), path)
    listed = {} if checkpoint.catalog is None else read_catalog(fs, directory, checkpoint.catalog)
    for group in checkpoint.groups:
        if group.in_catalog is not None:
            at, first, length = group.in_catalog
            rows = listed[group_id(group.topic_id, group.partition)]
            group.segments[at:at] = segment_records(rows[first * ROW.size : (first + length) * ROW.size])
    return checkpoint


class LoadedCheckpoint(msgspec.Struct, frozen=True):
    """The newest readable checkpoint and the highest sequence on disk. `problem`: why a newer one is unreadable, "" when there is none."""

    checkpoint: Checkpoint | None
    sequence: int
    problem: str


def load_checkpoint(fs: FileSystem, directory: str) -> LoadedCheckpoint:
    sequences = _sequences(fs, directory)
    problem = ""
    for sequence in sequences:
        try:
            return LoadedCheckpoint(read_checkpoint(fs, directory, sequence), sequences[0], problem)
        except DamageError as error:
            problem = problem or str(error)
    return LoadedCheckpoint(None, sequences[0] if sequences else 0, problem)


def raft_file(record: GroupRecord) -> bytes:
    """Human-readable copy of a group's hard state. The program never reads it."""
    state: dict[str, Any] = {
        "topic": record.topic,
        "topic_id": record.topic_id.hex(),
        "partition": record.partition,
        "term": record.term,
        "vote": record.vote,
        "first_index": record.first_index,
        "written_index": record.written_index,
        "last_index": record.last_index,
        "log_start_offset": record.start_offset,
        "quarantined": record.quarantined,
    }
    return json.dumps(state, indent=2).encode() + b"\n"


def write_raft_file(fs: FileSystem, path: str, record: GroupRecord) -> None:
    """Replace the human-readable copy. It is not fsynced, because nothing depends on it."""
    fs.mkdir(parent(path))
    file = fs.open(path + ".new", write=True, create=True)
    try:
        file.truncate(0)
        file.pwrite(raft_file(record), 0)
    finally:
        file.close()
    fs.rename(path + ".new", path)
