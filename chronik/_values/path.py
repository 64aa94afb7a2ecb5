"""Paths that no shell has expanded."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from chronik._values.text import bare, quoted

_VARIABLE = re.compile(r"\$\{(\w+)\}|(?<![^/])\$([A-Za-z_]\w*)")


def read_path(text: str) -> Path:
    """The path with ~, $NAME and ${NAME} expanded, and without blanks or quotes around it. A relative path stays relative.

    A file or directory that exists under exactly the typed name is taken as it is: data in a directory named "~" must not be left behind. Only a
    directory that was emptied gives way to the expanded one with content.
    """
    if not os.path.lexists(text):
        return expand_path(text)
    with suppress(OSError, ValueError):
        if not os.listdir(text) and os.listdir(expanded := expand_path(text)):
            return expanded
    return Path(text)


def expand_path(text: str) -> Path:
    """`read_path` without a look at the disk."""

    def value(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        if not os.environ.get(name):
            raise ValueError(f"{quoted(text)} has the variable {name}, which is not set; write the full path")
        return os.environ[name]

    path = os.path.expanduser(_VARIABLE.sub(value, bare(text)))
    if not path:
        raise ValueError(f"{quoted(text)} is empty; write a path")
    if path.startswith("~"):
        raise ValueError(f"{quoted(text)} begins with a home directory that is not known; write the full path")
    if re.search(r"[\x00-\x1f\x7f]", path):
        raise ValueError(f"{quoted(text)} has a control character; write the path with / and not with \\")
    return Path(path)
