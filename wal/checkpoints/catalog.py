"""The catalog: a file with the sealed segments of all groups, so that not every checkpoint has to list them.

Owns the file format. A catalog never changes, and is named after the first checkpoint that uses it. It is kept twice, because both checkpoints of a
node usually need the same one. Functions with a FileSystem argument block. See docs/formats/catalog.md.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

import msgspec
from crc32c import crc32c

from chronik._base.errors import DamageError
from wal.filesystem import FileSystem
from wal.segments.segment_list import ROW
from wal.twofold import read_twofold, write_twofold

CATALOG_MAGIC = b"CHRNCTLG"
CATALOG_VERSION = 1
"""To change the format follow the numbered guide in docs/formats/README.md."""

_HEAD = struct.Struct("<8sH")
_CRC = struct.Struct("<I")

Rows = dict[bytes, bytes]
"""By group id: `wal.segments.segment_list.SealedSegments.rows`."""


class CatalogId(NamedTuple):
    """The number in the name of a catalog, and its checksum."""

    sequence: int
    crc: int


class Span(NamedTuple):
    """A group's `length` segments from position `at` on are those from position `first` on in the catalog."""

    at: int
    first: int
    length: int


def catalog_name(sequence: int) -> str:
    return f"catalog_{sequence:012d}"


def catalog_sequence(name: str) -> int | None:
    """The sequence in the name of a catalog or of its copy, None for other files."""
    head, _, tail = name.removesuffix(".copy").partition("_")
    return int(tail) if head == "catalog" and tail.isdecimal() else None


def write_catalog(fs: FileSystem, directory: str, sequence: int, rows: Rows) -> CatalogId:
    data = _HEAD.pack(CATALOG_MAGIC, CATALOG_VERSION) + msgspec.msgpack.encode(rows)
    crc = crc32c(data)
    write_twofold(fs, f"{directory}/{catalog_name(sequence)}", data + _CRC.pack(crc))
    return CatalogId(sequence, crc)


def unpack_catalog(data: bytes) -> tuple[int, Rows]:
    """(checksum, rows). Raises ValueError for damage."""
    if len(data) < _HEAD.size + _CRC.size or _HEAD.unpack_from(data) != (CATALOG_MAGIC, CATALOG_VERSION):
        raise ValueError("no catalog header")
    covered = memoryview(data)[: -_CRC.size]
    crc = crc32c(covered)
    if crc != _CRC.unpack_from(data, len(covered))[0]:
        raise ValueError("the checksum is wrong")
    return crc, msgspec.msgpack.decode(covered[_HEAD.size :], type=Rows)


def read_catalog(fs: FileSystem, directory: str, wanted: CatalogId) -> Rows:
    """Raises DamageError if neither the file nor its copy is the wanted catalog."""
    path = f"{directory}/{catalog_name(wanted.sequence)}"
    found, problem = read_twofold(fs, path, unpack_catalog)
    for crc, rows in found:
        if crc == wanted.crc:
            return rows
    raise DamageError(f"{path}: position 0: {problem or 'the catalog of the checkpoint is missing'}")


def remove_catalogs(fs: FileSystem, directory: str, used: set[int]) -> None:
    """Remove all catalogs but those with the sequences `used`."""
    for name in fs.list(directory):
        sequence = catalog_sequence(name)
        if sequence is not None and sequence not in used:
            fs.remove(f"{directory}/{name}")


def shared_span(listed: bytes, rows: bytes) -> Span:
    """The longest end of the rows `listed` in a catalog that is still part of a group's `rows`.

    Retention and compaction change a log from its start on, and new segments follow at its end. So that is nearly all that both have in common.
    """
    if listed == rows:
        return Span(0, 0, len(rows) // ROW.size)
    last = rows.rfind(listed[-ROW.size :]) if listed else -1
    if last < 0 or last % ROW.size:
        return Span(0, 0, 0)
    stop, view = last + ROW.size, memoryview(listed)
    low, high = 1, min(stop, len(listed)) // ROW.size
    while low < high:
        middle = (low + high + 1) // 2
        if rows.endswith(view[-middle * ROW.size :], 0, stop):
            low = middle
        else:
            high = middle - 1
    return Span(stop // ROW.size - low, len(listed) // ROW.size - low, low)
