"""Keeps the files of a node from users other than its own user and group. They contain all records, and the keys of passwords."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator

from broker.config import NodeConfig

_OWN = re.compile(r"journal|wal|trash|snapshots|quarantine|rewriting|(checkpoint|catalog)_\d+|snapshot_\d+\.snap|diagnostics\.tar\.gz|format.*")


def restrict_new_files() -> None:
    """For this process and those that it starts. A stricter umask stays."""
    os.umask(os.umask(0o077) | stat.S_IRWXO)


def restrict_existing_files(config: NodeConfig) -> Iterator[str]:
    """Close what an earlier version or a restore has left open; yields a warning for each failure.

    A closed folder covers all files in it. The directories that the user has named keep their modes, because others may use them, too.
    """
    for directory in (config.data_dir, config.storage.snapshot_dir):
        for path in directory.glob("*"):
            try:
                if _OWN.fullmatch(path.name) and (mode := stat.S_IMODE(path.stat().st_mode)) & stat.S_IRWXO:
                    path.chmod(mode & ~stat.S_IRWXO)
            except OSError as error:
                yield f"{path} may be readable by all users of this machine: {error.strerror}; run chmod o= on it as its owner"
