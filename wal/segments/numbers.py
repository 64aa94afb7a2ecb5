"""Numbers of segment files. Groups of the same topic name and partition share them, because the files of both are in one directory: a deleted topic
may be kept beside its successor."""

from __future__ import annotations


class Numbers:
    """`next`: number of the next segment. `groups`: how many share it."""

    __slots__ = ("groups", "next")

    def __init__(self) -> None:
        self.next = 1
        self.groups = 0


class NumberTable:
    """The numbers of all groups of a node."""

    __slots__ = ("_by_name",)

    def __init__(self) -> None:
        self._by_name: dict[tuple[str, int], Numbers] = {}

    def share(self, topic: str, partition: int, own: Numbers) -> Numbers:
        """The numbers that a new or recovered log must use from now on. `own`: what it has."""
        shared = self._by_name.setdefault((topic, partition), own)
        shared.next = max(shared.next, own.next)
        shared.groups += 1
        return shared

    def release(self, topic: str, partition: int) -> None:
        """Called for each deleted log."""
        shared = self._by_name[topic, partition]
        shared.groups -= 1
        if not shared.groups:
            del self._by_name[topic, partition]
