"""Keeps the topics and settings that the share consumers of a process read in their set-up, so that a few requests serve all of them. No I/O.

`administration/prefetching.py` fills it. It holds no error and no missing topic: a consumer then asks for itself, and gets its own answer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Any, NamedTuple

from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorResponse

METADATA = "metadata"
UNUSED_S = 60.0
"""A key is no longer read if nobody has used it for so long after a change of the version."""

Version = tuple[str | None, int]
"""The id of a cluster, and a number that changes with any of its topics, settings or rights."""


class Key(NamedTuple):
    kind: str
    """It is `METADATA` for that of a topic, or "topic" or "group" for settings."""
    name: str
    settings: tuple[str, ...] | None = None
    """Only these are read. None stands for all."""


class _Entry(NamedTuple):
    value: Any
    read_s: float
    """Its request has begun after this time."""


class SetupCache:
    """Holds answers that are at least as new as `version`, and as the changes that this process has made itself.

    Like `MetadataCache` it has no lock: each change is one operation on a dictionary.
    """

    def __init__(self) -> None:
        self.version: Version | None = None
        self.coordinators: dict[str, FindCoordinatorResponse] = {}
        """Each is used once, because a coordinator moves without a change of the version."""
        self._entries: dict[Key, _Entry] = {}
        self._wanted_until_s: dict[Key, float] = {}
        self._changed_s: dict[tuple[str, str], float] = {}
        """This process has last changed the settings of each kind and name at this time."""

    def get(self, key: Key) -> Any:
        """Return None if the caller must ask a broker. The key is read for the next version in any case."""
        self._wanted_until_s[key] = inf
        entry = self._entries.get(key)
        is_valid = entry is not None and entry.read_s > self._changed_s.get((key.kind, key.name), -inf)
        return entry.value if entry is not None and is_valid else None

    def want(self, keys: Iterable[Key]) -> None:
        self._wanted_until_s.update(dict.fromkeys(keys, inf))

    def on_change(self, kind: str, name: str, now_s: float) -> None:
        """Call it after a request that may have changed settings."""
        if self.version is not None or self._wanted_until_s:
            self._changed_s[kind, name] = now_s

    def missing(self, version: Version, now_s: float) -> list[Key]:
        """Return the keys that must be read for this version."""
        known = self._entries if version == self.version else {}
        return [key for key, until_s in self._wanted_until_s.copy().items() if until_s > now_s and key not in known]

    def store(self, version: Version | None, values: Mapping[Key, Any], read_s: float) -> None:
        """Add answers to requests that have begun after `read_s`. Another version replaces all earlier ones."""
        entries = {key: _Entry(value, read_s) for key, value in values.items()}
        if version == self.version:
            self._entries.update(entries)
            return
        self._entries = entries
        self.version = version
        for key, until_s in self._wanted_until_s.copy().items():
            if until_s <= read_s:
                self._wanted_until_s.pop(key, None)
            else:
                self._wanted_until_s[key] = min(until_s, read_s + UNUSED_S)
