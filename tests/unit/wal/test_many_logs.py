"""Background work on many logs is done in steps, and stays correct when the logs change between two steps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, checkpoint, flush, open_store, payloads, settle, write
from tests.unit.wal.segments import Change, rewrite, rolled
from wal.api import AppliedState
from wal.checkpoints.checkpoint import GroupRecord
from wal.entry import group_id
from wal.logs.checkpoint_draft import RAFT_FILES_MAX, STEP_BYTES, Capture
from wal.logs.jobs import CheckpointJob
from wal.logs.store import WalStore
from wal.segments.durable import DurableLog

STEP, COUNT = 4, 20
SETTINGS = replace(SMALL, groups_per_step=STEP)


class Logs:
    """COUNT logs of one topic, each with a committed entry in the journal."""

    def __init__(self) -> None:
        self.fs = MemoryFileSystem(Random(1))
        self.store = open_store(self.fs, SETTINGS)
        self.all = [self.store.create_group(group_id(b"t" * 16, number), "t", b"") for number in range(COUNT)]
        for log in self.all:
            log.capture_state = lambda log=log: AppliedState(log.committed_index, b"state")
            add(log)
            log.advance_commit(1)
        settle(self.store)

    def crash(self) -> WalStore:
        self.fs.crash(Random(1), "none")
        return open_store(self.fs, SETTINGS)


def steps(store: WalStore, until: Callable[[], bool]) -> None:
    while not until():
        job = store.next_background()
        job.run()
        job.complete()


def finish_checkpoint(store: WalStore) -> list[GroupRecord]:
    while True:
        job = store.next_background()
        job.run()
        job.complete()
        if isinstance(job, CheckpointJob):
            return job.checkpoint.groups


@pytest.mark.interpreted("replaces a method of DurableLog")
def test_no_step_visits_all_logs_while_the_journal_comes_round(monkeypatch: pytest.MonkeyPatch) -> None:
    logs, visits, most = Logs(), [], 0
    needed = DurableLog.needed_generation
    monkeypatch.setattr(DurableLog, "needed_generation", lambda durable: visits.append(durable) or needed(durable))
    busy, store = logs.all[0], logs.store
    while store._journal.generation < 3 * SETTINGS.journal_files:
        add(busy, 1, 3000)
        flush(store)
        busy.advance_commit(busy.last_index)
        while (job := store.next_background()) is not None:
            job.run()
            job.complete()
            most = max(most, len(visits))
            visits.clear()
    assert 0 < most <= 2 * STEP
    assert len(store._journal.files) <= SETTINGS.journal_files
    assert all(len(payloads(log)) == log.last_index > 0 and log.applied_state for log in logs.crash().groups.values())


def test_logs_with_uncommitted_entries_do_not_keep_the_others_in_the_journal() -> None:
    """Their copies wait for a moment without a flush. Under steady load that comes when the journal is full."""
    store = open_store(MemoryFileSystem(Random(1)), SETTINGS)
    *idle, busy = [store.create_group(group_id(b"t" * 16, number), "t", b"") for number in range(COUNT)]
    for log in idle:
        add(log)
    for log in idle[STEP:]:
        log.advance_commit(1)
    settle(store)
    while not store._reclaim.target:
        add(busy, 1, 3000)
        flush(store)
        busy.advance_commit(busy.last_index)
        if not store._reclaim.target:
            settle(store)
    add(busy)
    assert store.next_flush() is not None
    while (job := store.next_background()) is not None:
        job.run()
        job.complete()
    assert [log.durable.segments.written_index for log in idle] == [0] * STEP + [1] * (len(idle) - STEP)


def test_flushes_between_the_steps_of_a_checkpoint_are_not_part_of_it() -> None:
    """Recovery replays them. If the checkpoint had some of them, they would be applied twice."""
    logs = Logs()
    store = logs.store
    store._checkpoints.wanted = True
    steps(store, lambda: store._checkpoints.draft is not None)
    for log in logs.all[:-1]:
        add(log, term=2)
        log.save_hard_state(2, 1)
    store.delete_group(logs.all[-1].group_id)
    late = store.create_group(GROUP, "late", b"")
    flush(store)
    assert [(record.last_index, record.term) for record in finish_checkpoint(store)] == [(1, 0)] * COUNT
    found = logs.crash()
    assert not found.quarantined and found.groups.keys() == {log.group_id for log in (*logs.all[:-1], late)}
    assert all(len(payloads(found.groups[log.group_id])) == 2 for log in logs.all[:-1])


def test_a_checkpoint_that_is_wanted_while_one_is_prepared_follows_it() -> None:
    store = Logs().store
    store._checkpoints.wanted = True
    steps(store, lambda: not store._checkpoints.wanted)
    store._checkpoints.wanted = True
    assert finish_checkpoint(store) and finish_checkpoint(store)


@pytest.mark.parametrize("recording", [False, True])
def test_closing_during_a_checkpoint_writes_everything(recording: bool) -> None:
    logs = Logs()
    checkpoints = logs.store._checkpoints
    checkpoints.wanted = True
    steps(logs.store, lambda: checkpoints.draft is not None if recording else checkpoints.begun)
    for log in logs.all:
        add(log)
        log.advance_commit(2)
    flush(logs.store)
    logs.store.close()
    assert [(log.durable.segments.written_index, log.applied_state.index) for log in logs.crash().groups.values()] == [(2, 2)] * COUNT


@pytest.mark.parametrize("recording", [False, True])
def test_a_checkpoint_never_has_compacted_segments_with_the_state_before(recording: bool) -> None:
    """That state may name aborted transactions whose markers are gone."""
    fs, store, log = rolled()
    store.close()
    store = open_store(fs, replace(SMALL, groups_per_step=1))
    log, state = store.groups.pop(GROUP), b"before"
    for number in range(3):
        store.create_group(group_id(b"t" * 16, number), "t", b"")
    store.groups[GROUP] = log  # the first to be captured, and the last to be recorded
    settle(store)
    log.capture_state, log.captured_commit = lambda: AppliedState(log.committed_index, state), -1
    store._checkpoints.wanted = True
    steps(store, lambda: store._checkpoints.draft is not None if recording else log.captured_commit != -1)
    state = b"after"
    assert rewrite(log, 12, 23, Change())
    record = next(record for record in finish_checkpoint(store) if record.topic == "topic")
    fs.crash(Random(1), "none")
    compacted = any(info.number > 4 for info in open_store(fs).groups[GROUP].durable.segments)
    assert (record.applied[1], compacted) == ((b"before", False) if recording else (b"after", True))


def test_the_directory_of_a_deleted_topic_is_listed_and_fsynced_once_for_all_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    logs, listed = Logs(), []
    for log in logs.all:
        write(logs.store, log, 2, 3000)
    names = MemoryFileSystem.list
    monkeypatch.setattr(MemoryFileSystem, "list", lambda fs, path: listed.append(path) or names(fs, path))
    syncs = logs.fs.syncs
    for log in logs.all:
        logs.store.delete_group(log.group_id)
    settle(logs.store)
    assert not logs.store.removing_topics() and not any("/wal/t" in path for path in logs.fs.paths())
    assert listed.count("/d/wal/t") == 2 and logs.fs.syncs - syncs < COUNT


def test_a_step_captures_one_large_state() -> None:
    logs = Logs()
    for log in logs.all:
        log.capture_state, log.captured_commit = lambda: AppliedState(1, bytes(STEP_BYTES)), -1
    capture = Capture(logs.all)
    for count in range(1, COUNT + 1):
        assert capture.step(COUNT) == (count == COUNT) and len(capture.states) == count


def test_the_store_lists_its_quarantined_logs() -> None:
    logs = Logs()
    for log in logs.all[:3]:
        log.quarantine("a checksum is wrong")
    logs.all[0].quarantine("")
    logs.store.delete_group(logs.all[1].group_id)
    settle(logs.store)
    assert list(logs.store.quarantined) == list(logs.crash().quarantined) == [logs.all[2].group_id]


@pytest.mark.parametrize("reason", ["calm", "room", "checkpoint", "starved", "full disk"])
def test_a_busy_node_empties_old_journal_files_later(reason: str) -> None:
    """Each start begins a new file. Emptying the oldest one writes to all 10,000 logs, and doubled the time of their elections."""
    logs = Logs()
    store = logs.store
    while not store._reclaim.target:
        store._close_files()
        store = open_store(logs.fs, SETTINGS)
    assert store.next_background(busy=True) is None
    if reason == "room":
        store._journal.position = SETTINGS.journal_file_bytes // 2
    store._checkpoints.wanted = reason == "checkpoint"
    store._flushes.starved, store.disk_full = reason == "starved", reason == "full disk"
    assert store._background._plan_journal(reason != "calm", store.disk_full) is not None


def test_records_of_a_busy_node_do_not_wait_for_room_while_votes_are_flushed() -> None:
    """Nearly the whole journal file can be reserved for copies of uncommitted entries. Only emptying the old files lowers that reserve."""
    fs, size = MemoryFileSystem(Random(1)), 1 << 20
    settings = replace(SMALL, journal_file_bytes=size, segment_bytes=4 * size, segment_piece_bytes=size, segment_piece_bytes_max=size)
    store = open_store(fs, settings)
    for number in range(240):
        add(store.create_group(group_id(b"t" * 16, number), "t", b""))
    settle(store)
    while not store._reclaim.target:
        store._close_files()
        store = open_store(fs, settings)
    voter, writer, *_ = store.groups.values()
    for log in store.groups.values():
        log.advance_commit(1)
    add(writer, 1, 20_000)
    for term in range(2, 12):
        voter.save_hard_state(term, 0)
        for job in filter(None, [store.next_flush(), store.next_background(busy=True)]):
            job.run()
            job.complete()
    assert writer.flushed_index == writer.last_index


@pytest.mark.parametrize("end", ["idle", "closed", "idle during the checkpoint"])
def test_most_readable_copies_wait_until_nothing_is_written(end: str) -> None:
    """Producers waited for a checkpoint that wrote one file for each new partition."""
    fs, count = MemoryFileSystem(Random(1)), 3 * RAFT_FILES_MAX
    store = open_store(fs, replace(SETTINGS, journal_file_bytes=1 << 20))
    for number in range(count):
        store.create_group(group_id(b"t" * 16, number), "t", b"")
    settle(store)
    if end == "idle during the checkpoint":
        store._checkpoints.wanted = True
        steps(store, lambda: store._checkpoints.draft is not None)
    else:
        checkpoint(store)
        assert len(fs.list("/d/wal/t")) == RAFT_FILES_MAX
    if end == "closed":
        store.close()
    else:
        store.note_idle()
        settle(store)
    assert len(fs.list("/d/wal/t")) == count


@pytest.mark.parametrize("reason", ["full disk", "full memory"])
def test_a_store_that_cannot_take_records_is_not_at_rest(reason: str) -> None:
    """The readable copies would take its reserve, or delay the write-behind that producers wait for."""
    store = open_store(MemoryFileSystem(Random(1)), replace(SETTINGS, journal_file_bytes=1 << 20, memory_limit_bytes=4096))
    logs = [store.create_group(group_id(b"t" * 16, number), "t", b"") for number in range(3 * RAFT_FILES_MAX)]
    add(logs[0], 1, 8192 if reason == "full memory" else 100)
    settle(store)
    checkpoint(store)
    store.disk_full = reason == "full disk"
    store.note_idle()
    flush(store)
    assert store._checkpoints.postponed and not store._checkpoints.wanted


def test_deletions_among_many_groups_do_not_cause_a_checkpoint_each() -> None:
    store, now_ms = open_store(MemoryFileSystem(Random(1)), replace(SMALL, journal_file_bytes=1 << 20)), 0
    store.access.now_ms = lambda: now_ms
    groups = [store.create_group(group_id(b"t" * 16, number), "t", b"").group_id for number in range(1010)]
    settle(store)
    for group in groups[:3]:
        store.delete_group(group)
        settle(store)
    now_ms = 1000
    settle(store)
    assert [store.is_removing(group) for group in groups[:3]] == [False, True, True]
    now_ms = 2000
    settle(store)
    assert not store.removing_topics()
