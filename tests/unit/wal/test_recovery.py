"""Recovery after damage and power failures."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from random import Random

import pytest

from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, checkpoint, damage_flush, flush, make_entry, new_store, open_store, payloads, settle
from wal.api import AppliedState
from wal.checkpoints.checkpoint import unpack_checkpoint
from wal.entry import group_id
from wal.filesystem import parent, read_file
from wal.frame import HEADER_BYTES
from wal.journal.journal import BLOCK_HEADER_BYTES
from wal.journal.recovery import VOTE_UNKNOWN, scan_file
from wal.logs.group_log import GroupLog
from wal.settings import BLOCK_BYTES
from wal.tools import inspect

OTHER = group_id(bytes(16), 1)
ONE_FILE = replace(SMALL, journal_file_bytes=128 << 10)


def append(log: GroupLog, payload: bytes, term: int) -> None:
    log.append([make_entry(log, payload, term)])


def test_a_replaced_entry_stays_replaced_when_the_replacing_flush_is_damaged() -> None:
    """A checkpoint covers the damaged flush. The log's last index and term are the same with and without it."""
    fs, store, log = new_store()
    for payload in (b"first", b"former", b"former too"):
        append(log, payload, 1)
    flush(store)
    log.truncate_suffix(2)
    append(log, b"latter", 2)
    flush(store)
    replaced_by = store.flushed_number
    append(log, b"latter too", 2)
    flush(store)
    checkpoint(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, replaced_by)
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert "2..3 are missing in the journal" in log.quarantined
    assert payloads(log) == [b"first"]


def test_damage_in_flushes_covered_by_a_checkpoint_is_harmless() -> None:
    fs, store, log = new_store()
    append(log, b"first", 1)
    flush(store)
    log.save_hard_state(3, 1)
    flush(store)
    only_a_vote = store.flushed_number
    append(log, b"second", 3)
    flush(store)
    checkpoint(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, only_a_vote)
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert not log.quarantined and payloads(log) == [b"first", b"second"] and log.hard_state == (3, 1)


def test_damage_in_recovered_flushes_is_not_taken_for_a_torn_tail() -> None:
    fs, store, log = new_store()
    append(log, b"acknowledged", 1)
    flush(store)
    last = store.flushed_number
    fs.crash(Random(1), "none")
    assert open_store(fs).groups[GROUP].last_index == 1
    fs.crash(Random(1), "none")
    damage_flush(fs, last)
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert log.quarantined, "an acknowledged entry was treated as a torn tail"


def test_a_group_with_a_damaged_creation_is_quarantined() -> None:
    """The group may have voted in the same flush. Without the quarantine it would return as an empty voter."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs)
    log = store.create_group(GROUP, "topic", b"voters")
    log.save_hard_state(1, 2)
    append(log, b"acknowledged", 1)
    flush(store)
    created = store.flushed_number
    while store.has_staged():
        flush(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, created)
    assert open_store(fs).groups[GROUP].quarantined.startswith(VOTE_UNKNOWN)


def test_a_journal_file_that_is_exactly_full_is_sealed_in_the_next_one() -> None:
    fs, store, log = new_store()
    settle(store)
    for term in range(1, 100):
        log.save_hard_state(term, 0)
        flush(store)
        settle(store)
        if not store._journal.room:
            break
    assert not store._journal.room
    last = store.flushed_number
    store.note_idle()
    flush(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, last)
    assert open_store(fs).groups[GROUP].quarantined


def journal_files(fs: MemoryFileSystem) -> dict[str, bytes]:
    return {path: fs.open(path).pread(fs.size(path), 0) for path in fs.paths() if "/journal" in path}


def keep_blocks(fs: MemoryFileSystem, before: dict[str, bytes], first: bool) -> None:
    """Simulate a power failure during the last flush: only its first block reached the disk, or all others. The mark was not written."""
    for path, old in before.items():
        file = fs.open(path, write=True)
        new = file.pread(file.size(), 0)
        written = [at for at in range(0, len(new), BLOCK_BYTES) if new[at : at + BLOCK_BYTES] != old[at : at + BLOCK_BYTES]]
        for at in written[1:] if first and not path.endswith("_mark") else written[:1]:
            file.pwrite(old[at : at + BLOCK_BYTES], at)
        file.fdatasync()
    fs.crash(Random(1), "all")


@pytest.mark.parametrize("seal_bytes", [0, BLOCK_BYTES], ids=["same position", "behind the seal of the recovery"])
def test_blocks_of_two_torn_flushes_are_not_combined(seal_bytes: int) -> None:
    """The first power failure keeps the second block of a flush, the next one the first block of another flush at the same position."""
    fs, store, log = new_store()
    while store._journal.room >= 2 * BLOCK_BYTES:
        settle(store)
        log.save_hard_state(log.hard_state.term + 1, 0)
        flush(store)
    fills_a_block = BLOCK_BYTES - BLOCK_HEADER_BYTES - HEADER_BYTES
    for cut in range(4):
        log = store.groups[GROUP]  # type: ignore[assignment]
        append(log, bytes([cut]) * (fills_a_block + (0 if cut else seal_bytes)), 90 + cut)
        append(log, bytes([cut]) * 500, 95)
        before = journal_files(fs)
        flush(store)
        keep_blocks(fs, before, first=cut % 2 == 1)
        store = open_store(fs)
        log = store.groups[GROUP]  # type: ignore[assignment]
        assert (log.last_index, log.quarantined) == (0, ""), f"cut {cut}: {[payload[:1] for payload in payloads(log)]}"


@pytest.mark.parametrize("flushes_left", [0, 1, 2])
def test_a_truncated_journal_file_is_damage(flushes_left: int) -> None:
    fs, store, log = new_store()
    checkpoint(store)
    position = store._journal.position
    for _ in range(3):
        append(log, b"acknowledged", 1)
        flush(store)
    store.note_idle()
    flush(store)
    current = store._journal.current
    assert current is not None and store._journal.position == position + 4 * BLOCK_BYTES
    fs.crash(Random(1), "none")
    fs.open(current.path, write=True).truncate(position + flushes_left * BLOCK_BYTES)
    log = open_store(fs).groups[GROUP]  # type: ignore[assignment]
    assert "the file is cut short" in log.quarantined and log.last_index == flushes_left


@pytest.mark.parametrize("cut", [True, False], ids=["cut short", "missing"])
def test_a_lost_journal_file_is_detected_again_after_another_crash(cut: bool) -> None:
    """The first recovery seals what it accepted. The seal must not stand where a lost flush stood: the quarantine itself is not durable yet."""
    fs, store, log = new_store()
    checkpoint(store)
    position = store._journal.position
    log.save_hard_state(7, 2)
    flush(store)
    current = store._journal.current
    assert current is not None
    fs.crash(Random(1), "none")
    if cut:
        file = fs.open(current.path, write=True)
        file.truncate(position)
        file.fdatasync()
    else:
        fs.remove(current.path)
        fs.sync_directory(parent(current.path))
    for crash in range(3):
        found = open_store(fs).groups[GROUP]
        assert found.quarantined.startswith(VOTE_UNKNOWN), f"forgotten after crash {crash}: {found.hard_state}"
        fs.crash(Random(1), "none")


def test_groups_that_were_created_in_a_lost_flush_are_known_to_be_missing() -> None:
    """No file contains them. If they are created again, the caller must know that they may have voted."""
    fs, store, _ = new_store()
    current = store._journal.current
    assert current is not None and store.lost == ""
    fs.crash(Random(1), "none")
    file = fs.open(current.path, write=True)
    file.truncate(100)
    file.fdatasync()
    for _ in range(2):
        store = open_store(fs)
        assert store.groups == {} and "/journal_" in store.lost
        fs.crash(Random(1), "none")


def test_a_checkpoint_does_not_hide_that_groups_are_lost() -> None:
    """A node that is killed again before it has created them anew would otherwise create them as if they had never voted."""
    fs, store, _ = new_store()
    checkpoint(store)
    store.create_group(OTHER, "other", b"voters")
    flush(store)
    current = store._journal.current
    assert current is not None
    fs.crash(Random(1), "none")
    fs.remove(current.path)
    fs.sync_directory(parent(current.path))
    for _ in range(3):
        store = open_store(fs)
        assert OTHER not in store.groups and "is missing" in store.lost
        checkpoint(store)
        fs.crash(Random(1), "none")
    store = open_store(fs)
    store.create_group(OTHER, "other", b"voters").quarantine("it may have voted")
    store.replaced_lost()
    settle(store)
    checkpoint(store)
    assert store.lost == ""
    fs.crash(Random(1), "none")
    store = open_store(fs)
    assert (store.groups[OTHER].quarantined, store.lost) == ("it may have voted", "")


def test_a_log_that_is_trimmed_beyond_its_segments_is_recovered() -> None:
    """The journal still has the trimmed entries, of older terms. Recovery needs their terms to find the end of the log."""
    fs, store, log = new_store()
    log.capture_state = lambda: AppliedState(log.committed_index, b"state")
    for term in (1, 2, 3):
        append(log, b"one", term)
        append(log, b"two", term)
    flush(store)
    log.advance_commit(6)
    log.truncate_prefix(6, log.next_offset - 2)
    flush(store)
    checkpoint(store)
    fs.crash(Random(1), "none")
    log = open_store(fs).groups[GROUP]
    assert log.quarantined == ""
    assert (log.last_index, log.last_term, log.applied_state) == (6, 3, AppliedState(6, b"state"))


def journal_with_a_truncation(checkpoint_after: int) -> tuple[MemoryFileSystem, GroupLog, str, range]:
    """Sealed flushes of one or two blocks. Returns the journal file, and the positions of its blocks with one unused block."""
    fs = MemoryFileSystem(Random(1))
    store = open_store(fs, ONE_FILE)
    log = store.create_group(GROUP, "topic", b"voters")
    steps = (
        lambda: (append(log, b"first", 1), append(log, b"former", 1)),
        lambda: log.truncate_suffix(2),
        lambda: append(log, b"latter" * 800, 2),
        lambda: log.save_hard_state(3, 1),
        lambda: append(log, b"last" * 1200, 3),
    )
    for number, step in enumerate(steps):
        step()
        flush(store)
        if number == checkpoint_after:
            checkpoint(store)
    store.note_idle()
    settle(store)
    fs.crash(Random(1), "none")
    return fs, log, store._journal.current.path, range(0, store._journal.position + BLOCK_BYTES, BLOCK_BYTES)


@pytest.mark.parametrize("checkpoint_after", range(5))
def test_a_block_that_is_written_to_another_place_is_harmless_or_noticed(checkpoint_after: int) -> None:
    """An old flush was replayed a second time, behind newer ones. Its truncation removed acknowledged entries, or the start failed."""
    fs, before, path, positions = journal_with_a_truncation(checkpoint_after)
    for source, target in permutations(positions, 2):
        damaged = fs.clone()
        damaged.lose_block(path, target, source)
        log = open_store(damaged, ONE_FILE).groups[GROUP]
        assert log.quarantined or payloads(log) == payloads(before), (source, target)
        assert log.quarantined.startswith(VOTE_UNKNOWN) or log.hard_state == before.hard_state, (source, target)


def test_a_torn_flush_proves_that_the_one_before_it_was_complete() -> None:
    fs, store, log = new_store()
    for payload in (b"first", b"acknowledged", b"torn"):
        append(log, payload, 1)
        flush(store)
    fs.crash(Random(1), "none")
    damage_flush(fs, store.flushed_number)
    damage_flush(fs, store.flushed_number - 1, position=10)
    assert open_store(fs).groups[GROUP].quarantined.startswith(VOTE_UNKNOWN)


@pytest.mark.parametrize("how", ["lost", "lost after another restart", "overwritten by the next flush", "overwritten by a later seal"])
def test_an_ignored_torn_flush_stays_ignored_when_the_seal_with_its_number_is_lost(how: str) -> None:
    fs, store, log = new_store()
    other = store.create_group(OTHER, "other", b"voters")
    append(log, b"first", 1)
    append(log, b"kept", 1)
    settle(store)
    log.truncate_suffix(2)
    append(log, b"never acknowledged", 2)
    append(other, b"x" * 6000, 1)
    path, position = store._journal.current.path, store._journal.position
    flush(store)
    fs.crash(Random(1), "none")
    fs.lose_block(path, position + BLOCK_BYTES)  # torn only in the payload of the other group
    store = open_store(fs)
    assert payloads(store.groups[GROUP]) == [b"first", b"kept"] and not store.quarantined
    with_seal = store._journal.current.path
    if how == "lost after another restart":
        fs.crash(Random(1), "none")
        store = open_store(fs)
    append(store.groups[GROUP], b"third", 3)
    flush(store)
    moved = BLOCK_BYTES
    if how == "overwritten by a later seal":
        moved = store._journal.position
        store.note_idle()
        flush(store)
    fs.crash(Random(1), "none")
    if how.startswith("overwritten"):
        fs.lose_block(with_seal, 0, moved)
        fs.lose_block(with_seal, moved)
    else:
        fs.lose_block(with_seal, 0)
    log = open_store(fs).groups[GROUP]
    assert log.quarantined and payloads(log) == [b"first", b"kept"]


def test_a_whole_flush_is_kept_when_the_seal_after_it_is_written_to_another_place() -> None:
    fs, store, log = new_store()
    append(log, b"acknowledged", 1)
    flush(store)
    fs.crash(Random(1), "none")
    path = open_store(fs)._journal.current.path
    fs.crash(Random(1), "none")
    fs.lose_block(path, BLOCK_BYTES, 0)
    fs.lose_block(path, 0)
    assert payloads(open_store(fs).groups[GROUP]) == [b"acknowledged"]


def test_the_length_in_a_misplaced_header_hides_no_flush() -> None:
    fs, store, log = new_store()
    path, position = store._journal.current.path, store._journal.position
    append(log, b"x" * 13_000, 1)  # uncommitted, so that its file stays needed
    flush(store)
    fs.crash(Random(1), "none")
    open_store(fs)._background._checkpoint_now()
    fs.crash(Random(1), "none")
    store = open_store(fs)
    store.groups[GROUP].save_hard_state(99, 2)
    flush(store)
    store.note_idle()
    flush(store)
    fs.crash(Random(1), "none")
    fs.open(store._journal.current.path, write=True).pwrite_durably(fs.open(path).pread(BLOCK_BYTES, position), 0)
    log = open_store(fs).groups[GROUP]
    assert log.quarantined.startswith(VOTE_UNKNOWN) or log.hard_state == (99, 2)


@pytest.mark.parametrize("restart", [False, True])
def test_a_deletion_that_was_reported_as_done_survives_damage_to_its_flush(restart: bool) -> None:
    """`__meta` forgets a deletion when it is confirmed, so nobody would delete the group again."""
    fs, store, _ = new_store()
    checkpoint(store)
    store.delete_group(GROUP)
    flush(store)
    number = store.flushed_number
    store.note_idle()
    flush(store)
    if restart:
        fs.crash(Random(1), "none")
        store = open_store(fs)
    while store.is_removing(GROUP):
        assert store.removing_topics() == {GROUP[:16]}
        job = store.next_background()
        assert job is not None
        job.run()
        job.complete()
    assert not store.removing_topics()
    fs.crash(Random(1), "none")
    damage_flush(fs, number)
    assert not open_store(fs).groups


@pytest.mark.parametrize("restart", [False, True])
def test_a_deletion_that_was_reported_as_done_is_in_both_checkpoints(restart: bool) -> None:
    """The older one is used if the newer one is damaged. The journal file with the deletion may have been reused by then."""
    fs, store, _ = new_store()

    def with_group() -> list[bool]:
        return [bool(unpack_checkpoint(read_file(fs, path), path).groups) for path in sorted(fs.paths()) if "/checkpoint_" in path]

    checkpoint(store)
    store.delete_group(GROUP)
    flush(store)
    while store.is_removing(GROUP):
        job = store.next_background()
        assert job is not None
        job.run()
        job.complete()
        if restart and with_group() == [True, False]:
            fs.crash(Random(1), "none")
            store, restart = open_store(fs), False
    assert with_group() == [False, False] and not restart


@pytest.mark.parametrize("older_copy", [False, True])
def test_the_loss_of_the_newest_journal_file_is_damage(older_copy):
    fs, store, log = new_store()
    first = store._journal.current
    while store._journal.current is first:
        before = {path: read_file(fs, path) for path in fs.paths()}
        append(log, b"acknowledged", 1)
        settle(store)
    newest = store._journal.current.path
    fs.crash(Random(1), "none")
    if older_copy:
        fs.open(newest, write=True).pwrite_durably(before[newest], 0)
    else:
        fs.remove(newest)
        fs.sync_directory(parent(newest))
    assert ["newest journal file" in problem.reason for problem in inspect.verify("/d", fs=fs).problems] == [True]
    assert "newest journal file" in open_store(fs).groups[GROUP].quarantined
    fs.crash(Random(1), "none")  # before the quarantine is durable
    assert open_store(fs).groups[GROUP].quarantined.startswith(VOTE_UNKNOWN)


@pytest.mark.parametrize(("proof", "is_noticed"), [("none", False), ("later flush", True), ("checkpoint", True)])
def test_the_loss_of_many_last_flushes_is_noticed_only_if_something_later_names_them(proof, is_noticed):
    """docs/formats/journal.md lists the damage that goes unnoticed."""
    fs, store, log = new_store()
    append(log, b"kept", 1)
    flush(store)
    kept = store.flushed_number
    for _ in range(3):
        append(log, b"acknowledged", 1)
        flush(store)
    last = store.flushed_number
    if proof == "checkpoint":
        checkpoint(store)
    append(log, b"later", 1)
    flush(store)
    fs.crash(Random(1), "none")
    for path in [path for path in fs.paths() if "/journal/" in path]:
        for place in scan_file(memoryview(read_file(fs, path)), path, 0, 0):
            is_spared = proof == "later flush" and place.header.number > last
            if place.header.number > kept and not is_spared:
                fs.lose_block(path, place.position)
    log = open_store(fs).groups[GROUP]
    assert payloads(log) == [b"kept"]
    assert bool(log.quarantined) == is_noticed
