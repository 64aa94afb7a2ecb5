"""Faults of the disk: power failures at every step of a scripted session, flipped bits in every kind of file, full disks, failed fsyncs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random

import pytest
from crc32c import crc32c

from chronik._base.errors import DamageError, DataDirectoryError, DiskFullError, FlushError, WalError
from tests.support.examples import FEW, examples
from tests.support.memory_filesystem import Keep, MemoryFileSystem
from tests.unit.wal.power_cuts import moments
from wal.api import AppliedState
from wal.checkpoints.checkpoint import load_checkpoint
from wal.entry import Entry, EntryKind, GroupId, group_id
from wal.journal.recovery import scan_file
from wal.logs.store import WalStore
from wal.segments.segment import segment_name
from wal.settings import BLOCK_BYTES, WalSettings

pytestmark = pytest.mark.medium

SETTINGS = WalSettings(
    checkpoint_segments_max=2,
    groups_per_step=1,
    journal_file_bytes=16 << 10,
    segment_bytes=16 << 10,
    segment_piece_bytes=4 << 10,
    segment_piece_bytes_max=8 << 10,
    buffer_bytes=8 << 10,
    cache_bytes=0,
    reserve_bytes=0,
)
ONCE = replace(SETTINGS, write_once_bytes=512, journal_file_bytes=48 << 10, segment_bytes=64 << 10)
GROUPS = [group_id(bytes(15) + bytes([9 + i]), i) for i in range(2)]


Harm = Callable[[MemoryFileSystem, str, Random, list[MemoryFileSystem]], None]


@dataclass
class Known:
    """The state that the session knows to be durable."""

    entries: dict[GroupId, dict[int, bytes]] = field(default_factory=lambda: {g: {} for g in GROUPS})
    last: dict[GroupId, int] = field(default_factory=lambda: dict.fromkeys(GROUPS, 0))
    term: dict[GroupId, int] = field(default_factory=lambda: dict.fromkeys(GROUPS, 0))
    first: dict[GroupId, int] = field(default_factory=lambda: dict.fromkeys(GROUPS, 1))
    may_begin: dict[GroupId, int] = field(default_factory=lambda: dict.fromkeys(GROUPS, 1))  # the log begins here or earlier


def flush_all(store: WalStore, known: Known) -> bool:
    """Run one flush and record the durable state. False when there was nothing to flush."""
    flushed = False
    while (flush := store.next_flush()) is not None:
        flush.run()
        flush.complete()
        for gid, log in store.groups.items():
            known.last[gid], known.term[gid] = log.flushed_index, log.durable.hard_state.term
        flushed = True
    return flushed


def settle(store: WalStore, known: Known) -> None:
    """Run flushes and background jobs until none is left."""
    busy = True
    while busy:
        busy = flush_all(store, known)
        background = store.next_background()
        if background is not None:
            background.run()
            background.complete()
            busy = True


def session(fs: MemoryFileSystem, known: Known, steps: int = 24, earlier: list[MemoryFileSystem] | None = None, once: bool = False) -> WalStore:
    """A fixed session of appends, truncations, votes and reused files. The first group trims its log by index, the second one begins segments and
    releases them, in the end all of its records. `earlier` receives a copy of the files after each step. `once`: most entries go straight to
    their segments."""
    random = Random(5)
    fs.mkdir("/d")
    store = WalStore.open(fs, "/d/n", ONCE if once else SETTINGS)
    store.access.ranges = once
    for gid in GROUPS:
        log = store.create_group(gid, f"t{gid[-1]}", b"voters")
        log.capture_state = lambda log=log: state_at(log.committed_index)
    for step in range(steps):
        for gid in GROUPS:
            log = store.groups[gid]
            if step % 3 == 2 and log.last_index > log.committed_index:
                log.truncate_suffix(max(log.committed_index + 1, log.last_index - step % 4))
                for index in range(log.last_index + 1, max(known.entries[gid]) + 1):
                    del known.entries[gid][index]
                known.last[gid] = min(known.last[gid], log.last_index)
                log.save_hard_state(log.hard_state.term + 1, 7)
            for _ in range(2):
                if step % 3 == 2:
                    flush_all(store, known)  # so that what replaces entries is in more than one flush
                payload = random.randbytes(random.randrange(200, 2500))
                term = max(log.hard_state.term, log.last_term)
                entry = Entry(term, log.last_index + 1, EntryKind.DATA, [payload], len(payload), crc32c(payload), log.next_offset, 2)
                log.append([entry])
                known.entries[gid][entry.index] = payload
        settle(store, known)
        for gid in GROUPS:
            log = store.groups[gid]
            log.advance_commit(max(log.committed_index, log.flushed_index - 4))
            if gid == GROUPS[0] and step % 8 == 7:
                log.truncate_prefix(log.committed_index - 1, log.start_offset + 1)
                known.first[gid] = log.first_index
        settle(store, known)
        roll_and_release(store, known, step)
        if earlier is not None:
            earlier.append(fs.clone())
    return store


def state_at(index: int) -> AppliedState:
    """A state of more than one block."""
    return AppliedState(index, b"%d " % index * 2000)


def roll_and_release(store: WalStore, known: Known, step: int) -> None:
    """Begin a segment in every other step, and release all but the newest ones. Every sixth step releases everything, as in an idle partition."""
    log = store.groups[GROUPS[1]]
    if step % 2:
        log.start_segment(state_at(log.committed_index))
        if step % 6 == 5:
            log.release(log.active_segment().first_offset)
            known.may_begin[GROUPS[1]] = log.committed_index + 1
        elif len(log.segments()) > 3:
            log.release(log.segments()[-3].end_offset - 1)
        known.may_begin[GROUPS[1]] = max(known.may_begin[GROUPS[1]], log.first_index)
    settle(store, known)
    known.first[GROUPS[1]] = max(known.first[GROUPS[1]], log.first_index)


def check_start(store: WalStore, gid: GroupId, known: Known) -> None:
    """A replica can begin with the state at the log's start, and the state machine can go on from the one in the checkpoint."""
    log = store.groups[gid]
    applied = log.applied_state
    assert log.first_index <= (applied.index if applied is not None else 0) + 1
    assert applied is None or applied == state_at(applied.index)
    job = log.start_state_job()
    job.run()
    if gid == GROUPS[1] and log.first_index > 1:
        found = job.found
        assert found is not None and found.index >= log.first_index - 1
        assert found.data == state_at(found.index).data and found.configuration == b"voters"
        assert found.index == log.last_index or log.term(found.index) == found.term


def contents(store: WalStore, gid: GroupId, low: int) -> dict[int, bytes]:
    """All entries from `low`, read like a client's fetch."""
    log = store.groups[gid]
    found: dict[int, bytes] = {}
    low = max(low, log.first_index)
    while low <= log.last_index:
        job = log.read_job(low, 4000)
        job.run()
        assert job.entries and job.entries[0].index == low
        for entry in job.entries:
            found[entry.index] = entry.payload()
        low = job.entries[-1].index + 1
    return found


def check_recovered(store: WalStore, known: Known) -> None:
    for gid in GROUPS:
        log = store.groups.get(gid)
        if log is None:
            assert known.last[gid] == 0 and known.term[gid] == 0, "a durable group is gone"
            continue
        assert not log.quarantined, log.quarantined
        assert log.hard_state.term >= known.term[gid]
        assert log.last_index >= known.last[gid]
        check_start(store, gid, known)
        first = max(known.first[gid], known.may_begin[gid])
        assert log.first_index <= first
        found = contents(store, gid, 1)
        for index in range(first, known.last[gid] + 1):
            assert found[index] == known.entries[gid][index]


@pytest.mark.parametrize("keep", ["none", "random", "all"])
@pytest.mark.parametrize("once", [False, True])
@pytest.mark.slow
def test_power_cut_at_every_step_recovers(keep: Keep, once: bool) -> None:
    noted = Known()
    cuts = moments(lambda fs: session(fs, noted, once=once), noted, step=3 if keep == "random" else 7)
    assert cuts[-1][0] > 400
    for fuse, fs, known in cuts:
        fs.crash(Random(fuse), keep)
        store = WalStore.open(fs, "/d/n", SETTINGS)
        check_recovered(store, known)
        settle(store, Known())
        store.close()
        check_files(fs)
        check_recovered(WalStore.open(fs, "/d/n", SETTINGS), known)


def check_files(fs: MemoryFileSystem) -> None:
    """The checkpoint names all segments, those included that the next start removes."""
    checkpoint = load_checkpoint(fs, "/d/n").checkpoint
    assert checkpoint is not None and not fs.list("/d/n/trash")
    named = {f"/d/n/wal/{group.topic}/{segment_name(group.partition, segment.number)}" for group in checkpoint.groups for segment in group.segments}
    removed = {f"/d/n/wal/{r.topic}/{segment_name(r.partition, number)}" for r in checkpoint.removals for number in r.numbers}
    found = {path for path in fs.paths() if path.endswith(".log")}
    assert named <= found <= named | removed


@dataclass
class Sealed:
    """A session that was killed when the journal was sealed, and the same one `unsealed`, killed just before. `earlier`: its files at moments
    before, whose blocks may turn up again."""

    fs: MemoryFileSystem
    unsealed: MemoryFileSystem
    known: Known
    earlier: list[MemoryFileSystem]


@pytest.fixture(scope="module", params=[(17, False), (24, False), (17, True), (23, True)], ids=str)
def sealed(request: pytest.FixtureRequest) -> Sealed:
    return make_sealed(*request.param)


def make_sealed(steps: int, once: bool = False) -> Sealed:
    fs = MemoryFileSystem(Random(1))
    known = Known()
    earlier: list[MemoryFileSystem] = []
    store = session(fs, known, steps, earlier, once)
    for gid in GROUPS:
        log = store.groups[gid]
        log.save_hard_state(log.hard_state.term + 1, 3)
        log.append([Entry(log.hard_state.term, log.last_index + 1, EntryKind.DATA, [b"last"], 4, crc32c(b"last"), log.next_offset, 2)])
        known.entries[gid][log.last_index] = b"last"
        flush = store.next_flush()
        assert flush is not None
        flush.run()
        flush.complete()
        known.last[gid], known.term[gid] = log.flushed_index, log.hard_state.term
    unsealed = fs.clone()
    store.note_idle()
    while (seal := store.next_flush()) is None:  # the journal is full to the last block
        background = store.next_background()
        assert background is not None
        background.run()
        background.complete()
        store.note_idle()
    seal.run()
    seal.complete()
    fs.crash(Random(1), "none")
    return Sealed(fs, unsealed, known, earlier)


def flip(trial: MemoryFileSystem, path: str, random: Random, _: list[MemoryFileSystem]) -> None:
    trial.flip_bit(path, random.randrange(trial.size(path)), random.randrange(8))


def lose_block(trial: MemoryFileSystem, path: str, random: Random, earlier: list[MemoryFileSystem]) -> None:
    """A lost write: a block has its old content, or zeros."""
    at = random.randrange(0, trial.size(path), BLOCK_BYTES)
    before = random.choice(earlier)
    old = before.open(path).pread(BLOCK_BYTES, at) if before.exists(path) else b""
    trial.open(path, write=True).pwrite(old.ljust(min(BLOCK_BYTES, trial.size(path) - at), b"\0"), at)


def cut_short(trial: MemoryFileSystem, path: str, random: Random, _: list[MemoryFileSystem]) -> None:
    trial.open(path, write=True).truncate(random.randrange(trial.size(path)))


def remove(trial: MemoryFileSystem, path: str, _random: Random, _: list[MemoryFileSystem]) -> None:
    trial.remove(path)


def noticed_or_harmless(fs: MemoryFileSystem, known: Known, what: str) -> int:
    """Recover `fs` and count the detected damage. Checks that no other acknowledged entry is missing and that replaced entries stay replaced."""
    try:
        store = WalStore.open(fs, "/d/n", SETTINGS)
    except DamageError, DataDirectoryError:
        return 1
    noticed = 0
    for gid in GROUPS:
        log = store.groups[gid]
        if log.quarantined:
            noticed += 1
            continue
        assert log.last_index == known.last[gid], f"{what}: something was cut silently"
        assert log.hard_state.term == known.term[gid], what
        try:
            found = contents(store, gid, known.first[gid])
        except DamageError:
            noticed += 1
            continue
        for index in range(known.first[gid], known.last[gid] + 1):
            assert found[index] == known.entries[gid][index], f"{what}: entry {index} is another one"
    return noticed


@pytest.mark.parametrize("recoveries", [0, 1, 2])
@pytest.mark.parametrize("harm", [flip, lose_block, cut_short, remove], ids=lambda harm: harm.__name__)
def test_damage_anywhere_is_noticed_or_harmless(sealed: Sealed, harm: Harm, recoveries: int) -> None:
    """Also directly after one or two recoveries."""
    fs = (sealed.unsealed if recoveries else sealed.fs).clone()
    for count in range(recoveries):
        assert noticed_or_harmless(fs, sealed.known, "nothing") == 0
        fs.crash(Random(count), "random")
    random = Random(recoveries)
    paths = [path for path in fs.paths() if fs.size(path) and "/raft_" not in path and not path.endswith("lock")]
    noticed = 0
    for path in paths * examples(8):
        trial = fs.clone()
        harm(trial, path, random, sealed.earlier)
        noticed += noticed_or_harmless(trial, sealed.known, f"{harm.__name__} in {path}")
    assert noticed or FEW, "only a few trials may all be harmless"


def test_damage_before_the_last_flush_is_no_torn_tail(sealed: Sealed) -> None:
    fs = sealed.fs
    trial = fs.clone()
    store = WalStore.open(trial, "/d/n", SETTINGS)
    assert not store.recovery_notes
    checkpoint = load_checkpoint(fs, "/d/n").checkpoint
    assert checkpoint is not None
    hit = 0
    for path in [path for path in fs.paths() if "/journal/" in path]:
        file = fs.open(path)
        data = memoryview(file.pread(file.size(), 0))
        for place in scan_file(data, path, 0, checkpoint.replay_generation):
            if place.header.number > checkpoint.flush_number and place.header.frame_count:
                trial = fs.clone()
                trial.flip_bit(path, place.position + 70)
                store = WalStore.open(trial, "/d/n", SETTINGS)
                assert any(log.quarantined for log in store.groups.values())
                hit += 1
    assert hit


def test_quarantine_is_durable_and_log_can_be_refilled(sealed: Sealed) -> None:
    trial = sealed.fs.clone()
    store = WalStore.open(trial, "/d/n", SETTINGS)
    log = store.groups[GROUPS[0]]
    log.quarantine("because")
    settle(store, Known())
    trial.crash(Random(2), "none")
    store = WalStore.open(trial, "/d/n", SETTINGS)
    log = store.groups[GROUPS[0]]
    assert log.quarantined == "because"
    log.install_snapshot(0, 0, 0, b"voters")
    log.append([Entry(1, 1, EntryKind.DATA, [b"x"], 1, crc32c(b"x"), 0, 1)])
    log.quarantine("")
    settle(store, Known())
    trial.crash(Random(2), "none")
    log = WalStore.open(trial, "/d/n", SETTINGS).groups[GROUPS[0]]
    assert (log.quarantined, log.first_index, log.last_index, log.next_offset) == ("", 1, 1, 1)


def test_failed_fsync_is_final() -> None:
    fs = MemoryFileSystem(Random(1))
    known = Known()
    store = session(fs, known, 3)
    store.groups[GROUPS[0]].save_hard_state(99, 1)
    fs.faults.sync_errors = 1
    flush = store.next_flush()
    assert flush is not None
    with pytest.raises(FlushError, match="journal"):
        flush.run()
    assert store.next_flush() is None, "nothing is acknowledged after a failed fsync"
    store.close()
    fs.crash(Random(1), "all")
    check_recovered(WalStore.open(fs, "/d/n", SETTINGS), known)


def test_full_disk_refuses_and_recovers_by_itself() -> None:
    fs = MemoryFileSystem(Random(1))
    known = Known()
    store = session(fs, known, 6)
    fs.faults.free_bytes = 0
    failed = 0
    for _ in range(40):
        for gid in GROUPS:
            log = store.groups[gid]
            payload = bytes(900)
            if store.memory_bytes < SETTINGS.memory_limit:
                log.append([Entry(log.last_term, log.last_index + 1, EntryKind.DATA, [payload], 900, crc32c(payload), log.next_offset, 2)])
                known.entries[gid][log.last_index] = payload
            log.save_hard_state(log.hard_state.term + 1, 1)
        flush = store.next_flush()
        if flush is not None:
            flush.run()
            flush.complete()
        for gid in GROUPS:
            store.groups[gid].advance_commit(max(store.groups[gid].committed_index, store.groups[gid].flushed_index))
        background = store.next_background()
        if background is not None:
            try:
                background.run()
                background.complete()
            except DiskFullError:
                failed += 1
    assert failed and store.disk_full
    for gid in GROUPS:
        assert contents(store, gid, known.first[gid]), "reads continue"
    fs.faults.free_bytes = None
    settle(store, known)
    settle(store, known)
    assert not store.disk_full
    assert not store.has_staged()
    fs.crash(Random(3), "none")
    check_recovered(WalStore.open(fs, "/d/n", SETTINGS), known)


def test_errors_are_our_own() -> None:
    assert issubclass(FlushError, WalError) and issubclass(DiskFullError, WalError)
