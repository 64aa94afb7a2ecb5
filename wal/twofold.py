"""Small files without which a node cannot start. Each is kept twice, so that damage to one of them is repaired from the other.

A write replaces first the copy, then the file. A crash in between leaves two different files, both of them valid: the caller takes the newer one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from chronik._base.errors import UNREADABLE
from wal.filesystem import FileSystem, read_file, write_durably

T = TypeVar("T")


def copy_of(path: str) -> str:
    return path + ".copy"


def write_twofold(fs: FileSystem, path: str, data: bytes) -> None:
    """Replace the file `path` and its copy, durably."""
    write_durably(fs, copy_of(path), data)
    write_durably(fs, path, data)


def read_twofold(fs: FileSystem, path: str, decode: Callable[[bytes], T]) -> tuple[list[T], str]:
    """Return what `decode` accepts of the file and its copy, and why the others are unusable, "" if both are valid. Nothing and "" if neither exists.

    `decode` raises ValueError for damage. If the disk cannot read the one, the other is enough; if it reads neither, that may pass: raises OSError.
    """
    found: list[T] = []
    problems: list[str] = []
    unreadable: OSError | None = None
    missing = [one for one in (path, copy_of(path)) if not fs.exists(one)]
    for one in (path, copy_of(path)):
        if one not in missing:
            try:
                found.append(decode(read_file(fs, one)))
            except ValueError as error:
                problems.append(f"{one} is damaged: {error}")
            except OSError as error:
                if error.errno not in UNREADABLE:
                    raise
                unreadable = error
                problems.append(f"{one} cannot be read: {error.strerror}")
    if unreadable is not None and not found:
        raise unreadable
    if len(missing) == 1:
        problems.append(f"{missing[0]} is missing")
    return found, "; ".join(problems)
