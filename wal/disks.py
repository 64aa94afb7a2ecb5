"""The disks of a data directory. Its folders `journal` and `wal` are *apart* if they are links or mount points (docs/adr/0115).

All paths still go through the data directory. This module knows where files can be renamed to, and how much space is left. Any thread; blocks.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from wal.filesystem import FileSystem
from wal.settings import WalSettings

FOLDERS = ("journal", "wal")
OWN_PREFIX = "@"
"""Begins the names of the store's own files in these folders. No topic has this sign."""


def beside_segments(fs: FileSystem, directory: str, name: str) -> str:
    """The folder `name` for files that are renamed or linked from `wal/`, or into it. That works only within one mount."""
    return f"{directory}/wal/{OWN_PREFIX}{name}" if fs.is_apart(f"{directory}/wal") else f"{directory}/{name}"


def both_places(directory: str, name: str) -> tuple[str, str]:
    """What `beside_segments` returns before and after `wal` is moved."""
    return f"{directory}/{name}", f"{directory}/wal/{OWN_PREFIX}{name}"


def is_content(name: str) -> bool:
    """Whether this name in one of the FOLDERS is data. A new disk has `lost+found`."""
    return name != "lost+found" and not name.startswith(OWN_PREFIX)


class Space(NamedTuple):
    """`credit_bytes`: the part of the store's reserve that the disk of `path` need not have free."""

    path: str
    free_bytes: int
    credit_bytes: int = 0

    @property
    def usable_bytes(self) -> int:
        return self.free_bytes + self.credit_bytes


class Disks:
    """`apart`: those of the FOLDERS that are. `segments`: a path on the disk of the segments."""

    def __init__(self, fs: FileSystem, directory: str, settings: WalSettings) -> None:
        self._fs = fs
        self._settings = settings
        self.directory = directory
        self.apart = tuple(name for name in FOLDERS if fs.is_apart(f"{directory}/{name}"))
        self.segments = f"{directory}/wal" if "wal" in self.apart else directory

    def spaces(self) -> list[Space]:
        """That of the segments comes first."""
        found = [Space(self.segments, self._fs.free_bytes(self.segments))]
        if "wal" in self.apart:
            found.append(Space(self.directory, self._fs.free_bytes(self.directory)))
        if "journal" in self.apart:
            found.append(self._journal_space())
        return found

    def tightest(self) -> Space:
        return min(self.spaces(), key=lambda space: space.usable_bytes)

    def free_bytes(self) -> int:
        """The figure to compare with the reserve: a full disk refuses records, whichever it is."""
        return self.tightest().usable_bytes if self.apart else self._fs.free_bytes(self.directory)

    def _journal_space(self) -> Space:
        """The journal's disk is full only if it cannot hold a journal of the usual size. Nothing on it could be deleted to regain a reserve."""
        folder = f"{self.directory}/journal"
        held_bytes = 0
        for name in filter(is_content, self._fs.list(folder)):
            with suppress(FileNotFoundError):  # another thread has removed it
                held_bytes += self._fs.size(f"{folder}/{name}")
        credit_bytes = self._settings.reserve_bytes + held_bytes - self._settings.journal_bytes
        return Space(folder, self._fs.free_bytes(folder), credit_bytes)
