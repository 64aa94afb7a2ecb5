"""Random damage to the files of a node: a flipped bit, a block with old content, a missing end or segment. For simulated and real disks."""

from __future__ import annotations

import re
from collections.abc import Sequence
from random import Random

from wal.filesystem import FileSystem, parent
from wal.settings import BLOCK_BYTES

SEGMENT = "segment"
KINDS = {
    "journal": r"/journal/journal_\d+$",
    SEGMENT: r"/wal/(?!__meta/).*\.log$",
    "index": r"/wal/.*\.idx$",
    "segment of __meta": r"/wal/__meta/.*\.log$",
    "checkpoint": r"/checkpoint_\d+$",
    "catalog": r"/catalog_\d+(\.copy)?$",
    "snapshot": r"\.snap$",
    "format": r"/format(\.copy)?$",
    "node.json": r"/node\.json(\.copy)?$",
    "incarnation": r"/incarnation(\.copy)?$",
    "others": r"/(raft_\d+|scrubbing\.json|committed|peers|lock|journal_mark)$",
}
"""All files of a data directory that the node reads, as expressions for their paths."""
Earlier = dict[str, tuple[int, bytes]]
"""One block of each file as it was before: path -> (position, content)."""


def kind_of(path: str) -> str:
    return next((kind for kind, pattern in KINDS.items() if re.search(pattern, path) and not re.search("/(quarantine|trash)/", path)), "")


def remember(files: FileSystem, paths: Sequence[str], random: Random) -> Earlier:
    """Read a random block of each file."""
    found = {}
    for path in paths:
        if kind_of(path) and (size := files.size(path)):
            position = random.randrange(0, size, BLOCK_BYTES)
            file = files.open(path)
            found[path] = position, file.pread(BLOCK_BYTES, position)
            file.close()
    return found


def choose(files: FileSystem, paths: Sequence[str], random: Random) -> tuple[str, str]:
    """(kind, path) of a file: first a kind, so that rare ones are damaged as often as others."""
    found: dict[str, list[str]] = {}
    for path in paths:
        if (kind := kind_of(path)) and files.size(path):
            found.setdefault(kind, []).append(path)
    kind = random.choice(sorted(found))
    return kind, random.choice(found[kind])


def harm(files: FileSystem, path: str, random: Random, earlier: Earlier, stopped: bool = False) -> str:
    """Damage the file, so that it differs from what it was. Returns how. `stopped`: the node does not run."""
    if stopped and ("/wal/" in path or "/journal/" in path) and random.random() < 0.25:
        files.remove(path)
        files.sync_directory(parent(path))
        return "removed"
    size = files.size(path)
    how = random.choice(("flipped bit", "stale block", "cut short"))
    file = files.open(path, write=True)
    if how == "stale block":
        at, old = earlier.get(path, (size, b""))
        at, old = (at, old) if at < size else (random.randrange(0, size, BLOCK_BYTES), b"")
        present = file.pread(BLOCK_BYTES, at)
        stale = [block for block in (old[: len(present)].ljust(len(present), b"\0"), bytes(len(present))) if block != present]
        if stale:
            file.pwrite(stale[0], at)
        else:
            how = "flipped bit"  # nothing was ever written there
    if how == "flipped bit":
        at = random.randrange(size)
        file.pwrite(bytes([file.pread(1, at)[0] ^ 1 << random.randrange(8)]), at)
    elif how == "cut short":
        file.truncate(random.randrange(size))
    file.fdatasync()
    file.close()
    return how
