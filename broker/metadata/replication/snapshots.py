"""Snapshot files of `__meta`: writing, reading, and both ends of the transfer to a follower that needs trimmed entries.

`run` of the jobs, and all methods of readers and writers, block and are called on disk threads. Everything else runs on the loop thread.
"""

from __future__ import annotations

import threading

from chronik._base.errors import DamageError
from wal.api import GroupLog
from wal.entry import META_GROUP, META_TOPIC, Buffer, Entry, GroupId
from wal.filesystem import File, FileSystem
from wal.snapshot import Snapshot, SnapshotReceiver, SnapshotStore


def newest_usable(store: SnapshotStore, group_log: GroupLog) -> Snapshot | None:
    """The newest snapshot that the log continues."""
    found = store.latest(group_log.last_index)
    while found is not None and group_log.term(found.index) != found.term:
        found = store.latest(found.index - 1)
    return found


class WriteSnapshot:
    """Writes one durable snapshot. `run` sets `made`."""

    def __init__(self, store: SnapshotStore, lock: threading.Lock, place: tuple[int, int, int], configuration: bytes, data: bytes) -> None:
        """`place` = (index, term, next offset) of the last entry in the state."""
        self.entries: list[Entry] = []
        self._store = store
        self._lock = lock
        self._place = place
        self._configuration = configuration
        self._data = data
        self.made: Snapshot | None = None

    def run(self) -> None:
        index, term, next_offset = self._place
        with self._lock:
            self.made = self._store.write(index, term, self._data, self._configuration, next_offset)


class ReadSnapshot:
    """Reads and checks a received snapshot file. `run` sets `found` and `data`."""

    def __init__(self, store: SnapshotStore, path: str) -> None:
        self.entries: list[Entry] = []
        self._store = store
        self._path = path
        self.found: Snapshot | None = None
        self.data = b""

    def run(self) -> None:
        found = self._store.verify(self._path)
        self.data = self._store.read(found)
        self.found = found


class SnapshotFileReader:
    """Implements `raft.transport.snapshot.SnapshotReader`. Stays readable when newer files replace this one."""

    def __init__(self, file: File) -> None:
        self._file = file
        self.size = file.size()

    def read(self, position: int, length: int) -> bytes:
        return self._file.pread(length, position)

    def close(self) -> None:
        self._file.close()


class SnapshotFileWriter:
    """Implements `raft.transport.snapshot.SnapshotWriter`."""

    def __init__(self, receiver: SnapshotReceiver, lock: threading.Lock) -> None:
        self._receiver = receiver
        self._lock = lock

    def write(self, position: int, data: Buffer) -> None:
        self._receiver.append(position, data)

    def finish(self) -> str:
        with self._lock:
            return self._receiver.finish().path

    def abort(self) -> None:
        self._receiver.abort()


class _Source:
    """Implements `raft.transport.snapshot.SnapshotSource`."""

    def __init__(self, files: SnapshotFiles) -> None:
        self._files = files

    def open(self, group: GroupId, index: int, term: int) -> SnapshotFileReader:
        return self._files.open_newest(group, index)


class _Receiver:
    """Implements `raft.transport.snapshot.SnapshotReceiver`."""

    def __init__(self, files: SnapshotFiles) -> None:
        self._files = files

    def open(self, group: GroupId, index: int, term: int, size: int) -> SnapshotFileWriter:
        return self._files.receive(group, index)


class SnapshotFiles:
    """Both ends of a transfer. `lock`: only one thread at a time may rename a new file and remove old ones."""

    def __init__(self, files: FileSystem, store: SnapshotStore) -> None:
        self._files = files
        self.store = store
        self.lock = threading.Lock()
        self.newest: Snapshot | None = None  # sent by `source`; set on the loop thread
        self.source = _Source(self)
        self.receiver = _Receiver(self)

    def open_newest(self, group: GroupId, index: int) -> SnapshotFileReader:
        newest = self.newest
        if group != META_GROUP or newest is None or newest.index < index:
            raise DamageError(f"there is no snapshot of group {group.hex()} at index {index}")
        return SnapshotFileReader(self._files.open(newest.path))

    def receive(self, group: GroupId, index: int) -> SnapshotFileWriter:
        if group != META_GROUP:
            raise DamageError(f"group {group.hex()} does not accept snapshots; only {META_TOPIC} does")
        return SnapshotFileWriter(self.store.receive(index), self.lock)
