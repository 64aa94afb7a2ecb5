"""The file `converted_topics`: the topic ids of a directory at its conversion from format 1, one per line in hex.

Format 1 never deleted a record by age. The file exists until the layers above have made sure that these topics still keep theirs.
All functions block.
"""

from __future__ import annotations

from collections.abc import Set

from chronik._base.errors import DataDirectoryError
from wal.filesystem import FileSystem, read_file, write_durably

CONVERTED_FILE = "converted_topics"


def write_converted(fs: FileSystem, directory: str, topic_ids: Set[bytes]) -> None:
    write_durably(fs, f"{directory}/{CONVERTED_FILE}", "".join(f"{topic_id.hex()}\n" for topic_id in sorted(topic_ids)).encode())


def read_converted(fs: FileSystem, directory: str) -> frozenset[bytes]:
    """Empty if there is no such file. Raises DataDirectoryError if it is damaged."""
    path = f"{directory}/{CONVERTED_FILE}"
    try:
        return frozenset(map(bytes.fromhex, read_file(fs, path).decode().split())) if fs.exists(path) else frozenset()
    except ValueError as error:
        raise DataDirectoryError(f"{path} is damaged: remove it and start with log.retention.ms=-1, so that old records stay") from error


def remove_converted(fs: FileSystem, directory: str) -> None:
    fs.remove(f"{directory}/{CONVERTED_FILE}")
    fs.sync_directory(directory)
