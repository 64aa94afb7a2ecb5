"""`cluster.storage.wal_dir` and `journal_dir`: links the folders of a data directory to other disks.

The keys only make links. The store and all offline tools follow them, and the store checks what it finds there (`wal.logs.stamps`).
No file is ever moved or deleted here.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from broker.config import NodeConfig
from chronik._base.errors import DataDirectoryError
from cli.config.kafka_directories import has_data
from cli.exits import Exit, StartError
from wal import system
from wal.filesystem import RealFileSystem
from wal.logs.directory import NO_DATA, check_folders, read_salt
from wal.logs.stamps import STAMP_FILE, read_stamp


class Link(NamedTuple):
    key: str
    folder: Path
    target: Path


def wanted_links(config: NodeConfig) -> Iterator[Link]:
    """Those of the keys that are set."""
    for name, text in (("journal", config.storage.given_journal_dir), ("wal", config.storage.given_wal_dir)):
        if text:
            yield Link(f"cluster.storage.{name}_dir", config.data_dir / name, Path(text).absolute())


def make_links(config: NodeConfig) -> None:
    """Raises StartError, also for all that `check_links` finds."""
    files = RealFileSystem()
    for link in _missing_links(config):
        try:
            link.target.mkdir(exist_ok=True)
            files.sync_directory(str(link.target.parent))
            if link.folder.is_symlink():
                link.folder.unlink()
            elif link.folder.exists():
                link.folder.rmdir()
            files.mkdir(str(config.data_dir))
            link.folder.symlink_to(link.target, target_is_directory=True)
            files.sync_directory(str(config.data_dir))
        except OSError as error:
            text = f"{link.folder} cannot be linked to {link.target} ({link.key}): {error.strerror}; make both writable for {system.user()}"
            raise StartError(Exit.DATA_DIRECTORY, text) from error


def check_links(config: NodeConfig) -> None:
    """Raise StartError if the folders would stop a start. Changes nothing, and passes while the node runs."""
    if _missing_links(config):
        return  # the folders can be checked only through their links
    try:
        check_folders(RealFileSystem(), str(config.data_dir))
    except DataDirectoryError as error:
        raise StartError(Exit.DATA_DIRECTORY, str(error)) from error


def _missing_links(config: NodeConfig) -> list[Link]:
    missing = [link for link in wanted_links(config) if os.path.realpath(link.folder) != os.path.realpath(link.target)]
    for link in missing:
        if problem := _problem(link, config.data_dir):
            raise StartError(Exit.DATA_DIRECTORY, f"{link.key} is {link.target}, but {problem}")
    return missing


def _problem(link: Link, data_dir: Path) -> str:
    """Why this link must not be made, "" if it may."""
    if not link.target.parent.is_dir():
        return f"{link.target.parent} does not exist; mount its disk, or create it"
    if os.path.lexists(link.target) and not link.target.is_dir():
        return "that is no directory"
    if not link.folder.is_symlink() and link.folder.exists() and any(link.folder.iterdir()):
        return f"this node has its files in {link.folder}; stop the node and move that folder there (docs/operations/disks.md)"
    names = set(RealFileSystem().list(str(link.target))) - NO_DATA
    if not has_data(data_dir):
        return f"that has files, while {data_dir} is new; mount the disk of the data directory, or choose an empty one" if names else ""
    if not names:
        return f"that has none of this node's files; mount its disk, or move {os.path.realpath(link.folder)} there (docs/operations/disks.md)"
    stamp = read_stamp(RealFileSystem(), str(link.target / STAMP_FILE))
    is_foreign = stamp is not None and stamp.salt != read_salt(RealFileSystem(), str(data_dir))
    return "that belongs to another data directory; each node needs its own" if is_foreign else ""
