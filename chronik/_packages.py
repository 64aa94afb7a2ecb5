"""Makes the broker's packages importable in this process, from the installation or from a checkout.

CHRONIK_COMPILED selects the form of the hot modules: "0" interpreted, "1" compiled or an error, "auto" compiled if possible. A checkout has its
compiled copy in `.compiled` (`make compiled`), which is used only while its sources equal those of the checkout. Imports the standard library only.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from importlib.abc import PathEntryFinder
from importlib.machinery import EXTENSION_SUFFIXES, SOURCE_SUFFIXES, FileFinder, SourceFileLoader
from pathlib import Path

VARIABLE = "CHRONIK_COMPILED"
PACKAGES = ("wal", "raft", "broker", "admin_api", "supervisor", "gateway", "cli")
PLACE = "_program"
HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parent
BUILT = CHECKOUT / ".compiled" / "chronik" / PLACE
LIBRARY = f"chronik__mypyc{EXTENSION_SUFFIXES[0]}"


class CompiledError(Exception):
    """CHRONIK_COMPILED is invalid, or requires compiled modules that do not exist. The text says what to do."""


def activate(wanted: str, home: Path = HERE) -> None:
    """Put the packages first on `sys.path`, before a user's own `cli` or `broker`. Raises CompiledError."""
    if wanted not in ("0", "1", "auto"):
        raise CompiledError(f"{VARIABLE} is {wanted!r}, but must be 0 (interpreted), 1 (compiled) or auto (compiled where possible)")
    place, advice = home / PLACE, "install chronik again on a machine with a C compiler"
    if not place.is_dir():
        place, advice = home.parent, "run `make compiled` to compile the current sources"
        copy = place / BUILT.relative_to(CHECKOUT)
        if wanted != "0" and (copy / LIBRARY).is_file() and is_copy(copy, place):
            place = copy
    compiled = (place / LIBRARY).is_file()
    if wanted == "1" and not compiled:
        raise CompiledError(f"{VARIABLE} is 1, but the hot modules are not compiled: {advice}")
    if wanted == "0" and compiled:
        _ignore_extensions(str(place))
    sys.path.insert(0, str(place))


def is_copy(copy: Path, root: Path) -> bool:
    """Whether every source file of the packages below `root` has the same content in `copy`."""
    return all(_read(file) == _read(f"{copy}{file.removeprefix(str(root))}") for file in _sources(root))


def _sources(root: Path) -> Iterator[str]:
    for package in PACKAGES:
        for directory, _, files in os.walk(root / package):
            yield from (f"{directory}/{name}" for name in files if name.endswith(".py"))


def _read(path: str) -> bytes | None:
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except FileNotFoundError:
        return None


def _ignore_extensions(place: str) -> None:
    """Ignore compiled modules below `place`, so that their sources are imported."""
    find = FileFinder.path_hook((SourceFileLoader, SOURCE_SUFFIXES))

    def hook(path: str) -> PathEntryFinder:
        if path != place and not path.startswith(place + os.sep):
            raise ImportError
        return find(path)

    sys.path_hooks.insert(0, hook)
