"""Longer leases for leaders whose heartbeats take too long for the usual one (docs/adr/0090).

With its response to a heartbeat, a follower may promise to neither vote nor campaign for some time beyond the election timeout. The leader adds that
time to its lease. A promise must outlive a crash, so a file names the nodes that may hold one. The file exists only during overload.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from crc32c import crc32c

from raft.api import Disk
from raft.core.replica_id import NO_NODE
from wal.entry import Entry
from wal.filesystem import FileSystem, read_file, write_durably

log = logging.getLogger("chronik_raft")

PROMISE_MS_MAX: Final = 9_000
"""Part of the file's meaning: a later version must wait at least as long after a start."""
RETRY_MS: Final = 5_000


def _encode(nodes: frozenset[int]) -> bytes:
    text = " ".join(map(str, sorted(nodes))).encode()
    return b"%s %d\n" % (text, crc32c(text))


class PromiseFile:
    """The node ids and their checksum, as text. As a job for a disk thread, it stores `nodes`."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self.path = f"{directory}/promises"
        self.entries: list[Entry] = []
        self.nodes: frozenset[int] = frozenset()

    def load(self) -> frozenset[int]:
        """An unreadable file names NO_NODE, which never connects."""
        try:
            if not self._fs.exists(self.path):
                return frozenset()
            data = read_file(self._fs, self.path)
            nodes = frozenset(map(int, data.split()[:-1]))
            if data == _encode(nodes):
                return nodes
            raise ValueError("wrong checksum")
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read (%s); this node takes part in elections %d ms later", self.path, error, PROMISE_MS_MAX)
            return frozenset((NO_NODE,))

    def run(self) -> None:
        if self.nodes:
            write_durably(self._fs, self.path, _encode(self.nodes))
        elif self._fs.exists(self.path):
            self._fs.remove(self.path)


class Promises:
    """Gives none before `open`. Invariant: a node that may hold a promise is in `_kept`, and in the file whenever the process may end."""

    def __init__(self, disk: Disk, election_timeout_ms: int) -> None:
        self._disk = disk
        self._longest_ms = election_timeout_ms + PROMISE_MS_MAX
        self._file: PromiseFile | None = None
        self._allowed: Callable[[], bool] = lambda: False
        self._kept: dict[int, int] = {}  # node -> until when the file must name it
        self._stored: frozenset[int] = frozenset()  # in the file, whatever becomes of a running write
        self._saving = False
        self._retry_ms = 0
        self._inherited: set[int] = set()  # nodes that may hold a promise of the former process
        self._inherited_until_ms = 0

    def open(self, file: PromiseFile, started_ms: int, allowed: Callable[[], bool]) -> None:
        """`started_ms`: when this process began. `allowed()`: every version that may follow it reads the file."""
        self._file, self._allowed = file, allowed
        self._inherited = set(file.load())
        self._inherited_until_ms = started_ms + self._longest_ms
        self._kept = dict.fromkeys(self._inherited, self._inherited_until_ms)

    def is_bound(self, now_ms: int) -> bool:
        """Whether a promise of the former process may still run. Then no replica may vote or campaign."""
        return bool(self._inherited) and now_ms < self._inherited_until_ms

    def reconnected(self, node: int) -> None:
        """The node has opened a new control session, which ends the leases of its former one."""
        self._inherited.discard(node)

    def give(self, node: int, wanted_ms: int, now_ms: int) -> int:
        """Return the time that may be promised to the node now: 0 until the file names it."""
        if not self._allowed():
            return 0
        self._kept[node] = now_ms + self._longest_ms
        self.maybe_save(now_ms)
        return min(wanted_ms, PROMISE_MS_MAX) if node in self._stored else 0

    def maybe_save(self, now_ms: int) -> None:
        """Bring the file up to date. Call it regularly."""
        file = self._file
        if not self._kept or file is None or self._saving or now_ms < self._retry_ms:
            return
        nodes = frozenset(node for node, until_ms in self._kept.items() if now_ms < until_ms)
        if nodes and nodes == self._stored:
            return

        def saved(error: BaseException | None) -> None:
            self._saving = False
            if error is None:
                self._stored = nodes
                self._kept = {node: until_ms for node, until_ms in self._kept.items() if now_ms < until_ms}
            else:
                self._retry_ms = now_ms + RETRY_MS
                log.warning("%s cannot be written, so overloaded leaders get no longer leases; retrying: %s", file.path, error)

        file.nodes, self._saving = nodes, True
        self._stored &= nodes
        self._disk.submit_read(file, saved)
