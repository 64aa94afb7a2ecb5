"""Keeps the files of a node from users other than its own user and group. They contain all records, and the keys of passwords."""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from broker.config import NodeConfig
from wal import system

_OWN = re.compile(r"journal|wal|trash|snapshots|quarantine|rewriting|(checkpoint|catalog)_\d+|snapshot_\d+\.snap|diagnostics\.tar\.gz|format.*")


def restrict_new_files() -> int:
    """For this process and those that it starts. A stricter umask stays. Returns the previous one."""
    before = os.umask(0o077)
    os.umask(before | stat.S_IRWXO)
    return before


@contextmanager
def writing_as_the_node(data_dir: Path) -> Iterator[None]:
    """For commands that change the files of a stopped node. Root acts as their owner, because the node could not start with files of root."""
    journal = data_dir / "journal"  # the directory itself may be a mount point that belongs to root
    with ExitStack() as restore, ExitStack() as user:
        restore.callback(os.umask, restrict_new_files())
        if sys.platform != "win32" and os.geteuid() == 0 and os.path.isdir(journal):
            owner = journal.stat()
            user.callback(os.setegid, os.getegid())
            os.setegid(owner.st_gid)
            user.callback(os.seteuid, 0)
            os.seteuid(owner.st_uid)
            if not os.access(data_dir.absolute(), os.W_OK | os.X_OK, effective_ids=True):
                user.close()  # only root can reach it by this path, as with the volume of a container
        yield


def restrict_existing_files(config: NodeConfig) -> Iterator[str]:
    """Close what an earlier version or a restore has left open; yields a warning for each failure.

    A closed folder covers all files in it. The directories that the user has named keep their modes, because others may use them, too.
    """
    if system.WINDOWS:  # files have no modes there; they inherit the rights of their folder
        return
    for directory in (config.data_dir, config.storage.snapshot_dir):
        for path in directory.glob("*"):
            try:
                if _OWN.fullmatch(path.name) and (mode := stat.S_IMODE(path.stat().st_mode)) & stat.S_IRWXO:
                    path.chmod(mode & ~stat.S_IRWXO)
            except OSError as error:
                yield f"{path} may be readable by all users of this machine: {error.strerror}; run chmod o= on it as its owner"
