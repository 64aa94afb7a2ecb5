"""Finds the files behind a path, a pattern or a folder, their format, and the columns that the names of their folders hold."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable
from itertools import filterfalse
from pathlib import Path, PurePath
from typing import Literal
from urllib.parse import unquote

from chronik._sql.errors import SqlError

Format = Literal["CSV", "JSON", "Parquet"]
_ENDINGS: dict[Format, re.Pattern[str]] = {
    "CSV": re.compile(r"\.(csv|tsv|txt)(\.gz|\.zst)?$", re.IGNORECASE),
    "JSON": re.compile(r"\.(json|jsonl|ndjson)(\.gz|\.zst)?$", re.IGNORECASE),
    "Parquet": re.compile(r"\.parquet$", re.IGNORECASE),
}
_WITHOUT_ROWS = ("_SUCCESS", "_metadata", "_common_metadata")
_NULL_FOLDER = "__HIVE_DEFAULT_PARTITION__"


def maybe_format(name: str) -> Format | None:
    """By its ending."""
    return next((found for found, ending in _ENDINGS.items() if ending.search(name)), None)


def format_of(paths: list[str]) -> Format:
    """Hive gives its Parquet files no ending. Raises SqlError unless all have the same."""
    found: dict[Format, str] = {}
    for path in paths:
        own = maybe_format(path)
        if own is None:
            with open(path, "rb") as file:
                if file.read(4) != b"PAR1":
                    raise SqlError("query", f"{path} must end in .csv, .tsv, .txt, .json, .jsonl, .ndjson or .parquet")
        found.setdefault(own or "Parquet", path)
    if len(found) > 1:
        raise SqlError("query", f"{' and '.join(found.values())} have different formats; name the files of one, as in *.csv")
    return next(iter(found))


def matches_of(pattern: str) -> list[str]:
    path = os.path.expanduser(pattern)
    return [path] if os.path.exists(path) else sorted(glob.glob(path, recursive=True))


def paths_of(pattern: str, note: Callable[[str], None]) -> list[str]:
    """A folder stands for its files at any depth. Raises SqlError if there is none."""
    found: dict[str, None] = {}
    for match in matches_of(pattern):
        found |= dict.fromkeys(_files_in(match, note) if os.path.isdir(match) else [match])
    paths = [path for path in found if os.path.basename(path) not in _WITHOUT_ROWS]
    if not paths:
        raise SqlError("not_found", f"there is no file {pattern}")
    for path in filterfalse(os.path.isfile, paths):
        raise SqlError("query", f"{path} is no ordinary file, but a load reads its files twice; copy it to one")
    table = next((one for one in PurePath(paths[-1]).parents if Path(one, "_delta_log").is_dir()), None)
    if table is not None and paths != [pattern] and maybe_format(paths[-1]) == "Parquet":
        text = f"{table} is a Delta table, whose files also hold deleted and replaced rows; pass write_topic deltalake's to_pyarrow_table()"
        if os.path.isdir(pattern):
            raise SqlError("query", text)
        note(text)
    return paths


def _files_in(folder: str, note: Callable[[str], None]) -> list[str]:
    """Spark and Hadoop begin the names of checksums and unfinished files with a point or an underscore."""
    paths = []
    for root, folders, files in os.walk(folder, onerror=_raise, followlinks=True):
        hidden = {name for name in (*folders, *files) if name.startswith((".", "_")) and "=" not in name}
        for name in sorted(hidden):
            if name in folders or maybe_format(name):
                note(f"{os.path.join(root, name)} is left out, because its name begins with {name[0]}")
        folders[:] = set(folders) - hidden
        paths += [os.path.join(root, name) for name in set(files) - hidden]
    return sorted(paths)


def _raise(error: OSError) -> None:
    raise error


def folder_values(path: str) -> dict[str, str | None]:
    """Partitioned data has some of its columns only in the names of its folders, as in year=2026/part-0.parquet."""
    pairs = (folder.partition("=") for folder in PurePath(path).parent.parts if "=" in folder)
    return {unquote(name): None if value == _NULL_FOLDER else unquote(value) for name, _, value in pairs}
