"""Compares the replicas of a topic on disk, after the nodes were stopped."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from zlib import crc32

from chronik._kafka.records.reader import read_batches
from wal.filesystem import RealFileSystem
from wal.tools.contents import Place, Span, read_contents

Records = dict[int, tuple[int, int, int]]
"""By offset: index, term, and a checksum of key and value."""


def records_of(directory: Path, topic: str) -> dict[int, Records]:
    """All records of the replicas in a data directory, by partition. Raises AssertionError for damage."""
    files = RealFileSystem()
    found: dict[int, Records] = {}
    for contents in read_contents(files, Place(str(directory), topic)):
        records = found.setdefault(contents.key[1], {})
        for row in contents.rows(files, Span()):
            assert row.checksum == "ok", f"{row.segment}: position {row.position}: {row.checksum}"
            if row.kind.startswith("data"):
                for record in read_batches(row.payload):
                    records[record.offset] = row.index, row.term, crc32(record.value or b"", crc32(record.key or b""))
    return found


def differences(directories: Mapping[int, Path], topic: str, compacted: bool = False) -> list[str]:
    """Records that differ between nodes, one line per partition and node. Each replica deletes and compacts for itself, so the beginning may be
    missing; of a compacted log also other records."""
    replicas = {node: records_of(directory, topic) for node, directory in directories.items()}
    first = min(replicas)
    found = []
    for partition, expected in replicas[first].items():
        for node, others in replicas.items():
            records = others.get(partition, {})
            begin = max(min(expected, default=0), min(records, default=0))
            offsets = {offset for offset in (expected.keys() & records.keys() if compacted else expected.keys() | records.keys()) if offset >= begin}
            wrong = sorted(offset for offset in offsets if expected.get(offset) != records.get(offset))
            if wrong or max(expected, default=-1) != max(records, default=-1):
                end = f"{max(expected, default=-1)} and {max(records, default=-1)}"
                found.append(f"{topic}-{partition}: nodes {first} and {node} differ at {len(wrong)} offsets, the first are {wrong[:3]}; ends: {end}")
    return found
