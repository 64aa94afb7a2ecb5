"""Fsyncs a version of a table in a directory.

deltalake fsyncs nothing, and writes files and commit in one call. So this can only follow the commit.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname


def folder_of(table_uri: str) -> Path | None:
    """None for a table in an object store."""
    parts = urlsplit(table_uri)
    return Path(url2pathname(parts.path)) if parts.scheme == "file" else None


def flush_version(folder: Path, version: int, added: Collection[str]) -> None:
    """`added`: the paths of its new data files. Raises OSError."""
    log = folder / "_delta_log"
    files = [*map(Path, added), log / f"{version:020}.json"]
    checkpoint = log / f"{version:020}.checkpoint.parquet"
    if checkpoint.exists():
        files += [checkpoint, log / "_last_checkpoint"]
    for file in files:
        with suppress(FileNotFoundError):  # merged and vacuumed meanwhile
            _fsync(file, os.O_RDWR if os.name == "nt" else os.O_RDONLY)
    for parent in {parent for file in files for parent in file.parents if parent.is_relative_to(folder.parent)}:
        with suppress(OSError):  # Windows and some network file systems cannot
            _fsync(parent, os.O_RDONLY)


def _fsync(path: Path, mode: int) -> None:
    descriptor = os.open(path, mode)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
