"""Notices when a Python file below the working directory changes. For development."""

from __future__ import annotations

import os
from contextlib import suppress

_SKIPPED = frozenset({"__pycache__", "node_modules", "chronik-dev"})


class Sources:
    """Remembers when each file was last changed."""

    def __init__(self) -> None:
        self._known = _sources()

    def take_change(self) -> str | None:
        """Return a file that has changed, come or gone since the last call."""
        before = self._known
        self._known = _sources()
        differences = self._known.items() ^ before.items()
        return min(differences)[0] if differences else None


def _sources() -> dict[str, int]:
    """The time of each file's last change. It leaves out hidden folders and virtual environments."""
    found: dict[str, int] = {}
    for folder, folders, names in os.walk("."):
        is_environment = "pyvenv.cfg" in names and folder != "."
        folders[:] = [] if is_environment else [name for name in folders if not name.startswith(".") and name not in _SKIPPED]
        for path in [os.path.join(folder, name) for name in names if name.endswith(".py")]:
            with suppress(OSError):  # an editor is replacing it
                found[os.path.normpath(path)] = os.stat(path).st_mtime_ns
    return found
