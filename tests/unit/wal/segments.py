"""Logs of several segments, and rewrites of them."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, flush, make_entry, new_store, open_store, settle
from wal.api import AppliedState, StartState
from wal.entry import Buffer, EntryKind
from wal.logs.group_log import GroupLog
from wal.logs.store import WalStore


def state_at(index: int) -> AppliedState:
    return AppliedState(index, b"state %d" % index)


def follow(log: GroupLog) -> None:
    """A state machine that has applied everything that is committed."""
    log.capture_state = lambda: state_at(log.committed_index)


def commit(store: WalStore, log: GroupLog, count: int) -> None:
    add(log, count)
    while log.flushed_index < log.last_index:
        flush(store)
    log.advance_commit(log.last_index)


def start(log: GroupLog) -> None:
    assert log.start_segment(state_at(log.committed_index))


def read_start(log: GroupLog) -> StartState | None:
    job = log.start_state_job()
    job.run()
    return job.found


def segment_files(fs: MemoryFileSystem) -> list[str]:
    return [path.rpartition("/")[2] for path in fs.paths() if path.endswith(".log")]


class Change:
    """A rewrite that empties the entries whose first record is not in `kept`, and shortens the others."""

    def __init__(self, kept: Callable[[int], bool] = lambda offset: False) -> None:
        self.kept = kept
        self.states: list[bytes] = []

    def begin(self, state: bytes) -> None:
        self.states.append(state)

    def may_use_reserve(self) -> bool:
        return False

    def is_outdated(self, command: Buffer) -> bool:
        return False

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return bytes(payload[:4]) if self.kept(base_offset) else b""


class Same(Change):
    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return payload


def rolled(fs: MemoryFileSystem | None = None) -> tuple[MemoryFileSystem, WalStore, GroupLog]:
    """Three sealed segments with ten data entries and a command each, and an active one. All but the first begin with a state."""
    if fs is None:
        fs, store, log = new_store()
    else:
        fs.mkdir("/")
        store = open_store(fs)
        log = store.create_group(GROUP, "topic", b"voters")  # type: ignore[assignment]
        settle(store)
    follow(log)
    for _ in range(3):
        add(log, 5)
        log.append([make_entry(log, b"command", kind=EntryKind.COMMAND)])
        commit(store, log, 5)
        settle(store)
        start(log)
        settle(store)
    commit(store, log, 3)
    settle(store)
    return fs, store, log


def rewrite(log: GroupLog, first: int, stop: int, change: Change) -> bool:
    job = log.sealed.rewrite_job(first, stop, change)
    assert job is not None
    while not job.step():
        pass
    return job.complete()


def positions(log: GroupLog) -> list[tuple[int, int, int, int, int]]:
    """Everything about the entries but their payloads."""
    found: list[tuple[int, int, int, int, int]] = []
    low = log.first_index
    while low <= log.last_index:
        job = log.read_job(low, 5000)
        job.run()
        found += [(entry.index, entry.term, entry.kind, entry.base_offset, entry.record_count) for entry in job.entries]
        low = job.entries[-1].index + 1
    return found
