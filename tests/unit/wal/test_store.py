from random import Random

import pytest

from chronik._base.errors import DamageError, DataDirectoryError, InvariantError
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, add, checkpoint, flush, new_store, open_store, payloads, settle, write
from wal.api import AppliedState
from wal.entry import group_id
from wal.filesystem import RealFileSystem
from wal.journal.journal import BlockKind, unpack_block
from wal.logs.store import WalStore
from wal.segments.segment import parse_segment_name, segment_name
from wal.settings import WalSettings, profile_limits


def test_one_flush_for_all_groups():
    fs = MemoryFileSystem(Random(1))
    store = open_store(fs, WalSettings(journal_file_bytes=1 << 20, reserve_bytes=0))
    logs = [store.create_group(group_id(bytes([9] * 16), at), f"t{at}", b"") for at in range(100)]
    settle(store)
    for log in logs:
        add(log, 1, 40)
    syncs = fs.syncs
    flush(store)
    assert fs.syncs == syncs + 1 and all(log.flushed_index == 1 for log in logs)
    assert not store.has_staged() and store.next_flush() is None


def test_a_flush_contains_all_hard_states_even_when_entries_do_not_fit():
    _, store, log = new_store()
    others = [store.create_group(group_id(bytes([9] * 16), at), f"t{at}", b"") for at in range(5)]
    add(log, 60, 1000)
    for other in others:
        other.save_hard_state(4, 2)
    flush(store)
    assert store.has_staged() and log.flushed_index < 60
    assert all(other.durable.hard_state == (4, 2) and other.durable.exists for other in others)


def test_a_flush_never_waits_to_reach_its_limits():
    fs = MemoryFileSystem(Random(1))
    store = open_store(fs, WalSettings(journal_file_bytes=1 << 20, flush_entries_max=10, flush_bytes_max=5000, reserve_bytes=0))
    log = store.create_group(GROUP, "topic", b"")
    add(log, 30, 100)
    flush(store)
    assert log.flushed_index == 10
    add(log, 5, 2000)
    flush(store)
    flush(store)
    assert log.flushed_index == 30
    flush(store)
    assert log.flushed_index == 32
    add(log, 1, 200_000)
    settle(store)
    assert log.flushed_index == 36
    assert profile_limits("low") == (500, 5_000_000)
    with pytest.raises(ValueError, match="low, medium, high, ultra"):
        profile_limits("none")


def test_an_idle_store_is_sealed_once():
    fs, store, log = new_store()
    add(log)
    flush(store)
    assert not store.has_staged()
    store.note_idle()
    assert store.has_staged()
    job = store.next_flush()
    assert not store.has_staged() and store.next_flush() is None
    job.run()
    job.complete()
    store.note_idle()
    assert not store.has_staged()
    data = fs.open("/d/journal/journal_1").pread(1 << 20, 0)
    kinds = [unpack_block(data, at, 0).kind for at in range(0, 20_480, 4096)]
    assert kinds == [BlockKind.SEAL, BlockKind.FLUSH, BlockKind.FLUSH, BlockKind.FLUSH, BlockKind.SEAL], "the first one ends recovery"


def test_reused_journal_files_ignore_stale_frames():
    fs, store, log = new_store()
    for _ in range(60):
        write(store, log, 8, 1000)
    assert len([path for path in fs.paths() if "/journal/" in path]) <= SMALL.journal_files
    assert store._journal.generation > 10
    fs.crash(Random(1), "none")
    log = open_store(fs).groups[GROUP]
    assert not log.quarantined and len(payloads(log)) == 480


def test_uncommitted_entries_survive_the_reuse_of_journal_files():
    fs, store, log = new_store()
    other = store.create_group(group_id(bytes([8] * 16), 0), "other", b"")
    add(other, 5, 500)
    for _ in range(40):
        write(store, log, 8, 1000)
    assert other.committed_index == 0
    fs.crash(Random(1), "none")
    other = open_store(fs).groups[other.group_id]
    assert not other.quarantined and other.last_index == 5 and len(payloads(other)) == 5


def test_a_recreated_topic_shares_no_data_with_the_deleted_one():
    fs, store, log = new_store()
    write(store, log, 30, 1000)
    assert any(path.endswith(".log") for path in fs.paths())
    store.delete_group(GROUP)
    successor = store.create_group(group_id(bytes([1] * 16), 3), "topic", b"new")
    write(store, successor, 20, 900)
    assert store.memory_bytes < 4096 and list(store.groups) == [successor.group_id]
    fs.crash(Random(1), "random")
    store = open_store(fs)
    assert list(store.groups) == [successor.group_id]
    settle(store)
    assert len(payloads(store.groups[successor.group_id])) == 20 and not fs.list("/d/trash")


@pytest.mark.parametrize("stopped", ["crash", "close"])
def test_two_topics_of_one_name_keep_their_files_apart(stopped):
    """The first one is deleted for clients, but can be restored. It goes on where it was, after the second one has written."""
    fs, store, first = new_store()
    write(store, first, 30, 1000)
    second = store.create_group(group_id(bytes([1] * 16), 3), "topic", b"new")
    for turn in range(1, 4):
        write(store, second, 20, 900)
        write(store, first, 30, 1000)
        if turn == 2:
            checkpoint(store)
        if stopped == "crash":
            fs.crash(Random(turn), "random")
        else:
            store.close()
        store = open_store(fs)
        first, second = store.groups[GROUP], store.groups[second.group_id]
        settle(store)
        assert (first.last_index, second.last_index) == (30 + 30 * turn, 20 * turn) and not first.quarantined and not second.quarantined
        for log in (first, second):
            log.advance_commit(log.last_index)
            assert len(payloads(log)) == log.last_index
    store.delete_group(second.group_id)
    settle(store)
    assert len(payloads(first)) == 120 and not any("foreign" in path for path in fs.paths())
    store = open_store(fs) if stopped == "close" and not store.close() else store
    assert len(payloads(store.groups[GROUP])) == 120


def segment_numbers(fs):
    return {parse_segment_name(path.rpartition("/")[2])[1] for path in fs.paths() if "/wal/topic/" in path and path.endswith(".log")}


@pytest.mark.parametrize("seed", range(examples(5)))
def test_crashes_leave_no_files_behind_while_two_topics_have_one_name(seed):
    fs, store, first = new_store()
    second = store.create_group(group_id(bytes([1] * 16), 3), "topic", b"new")
    random = Random(seed)
    for _ in range(5):
        for log in random.sample([first, second], random.choice((1, 2))):
            write(store, log, random.randrange(10, 60), 1000)
        fs.crash(random, "random")
        store = open_store(fs)
        settle(store)
        first, second = store.groups[GROUP], store.groups[second.group_id]
    checkpoint(store)
    in_use = {info.number for log in (first, second) for info in log.durable.segments.all()}
    assert segment_numbers(fs) == in_use and not any("foreign" in path for path in fs.paths())


def test_files_of_a_damaged_replica_are_not_written_again():
    """They are kept for examination, as links to the same files."""
    fs, store, log = new_store()
    log.quarantine("damage")
    checkpoint(store)
    fs.mkdir("/d/wal/topic")
    fs.open("/d/wal/topic/" + segment_name(3, 5), write=True, create=True).pwrite(b"evidence", 0)
    fs.sync_directory("/d/wal/topic")
    fs.crash(Random(1), "all")
    store = open_store(fs)
    log = store.groups[GROUP]
    assert log.quarantined
    log.install_snapshot(0, 0, 0, b"voters")
    log.quarantine("")
    settle(store)
    write(store, log, 100, 1000)
    assert min(info.number for info in log.durable.segments.all()) > 5


def test_a_deleted_segment_need_not_be_readable():
    """Otherwise a bad sector in a file to delete would stop the node at every start."""
    fs, store, log = new_store()
    write(store, log, 20, 1000)
    assert any(path.endswith(".log") for path in fs.paths())
    store.delete_group(log.group_id)
    fs.faults.read_errors = 1000
    settle(store)
    fs.faults.read_errors = 0
    assert not any(path.endswith(".log") for path in fs.paths())


def test_trimmed_segments_are_deleted():
    fs, store, log = new_store()
    log.capture_state = lambda: AppliedState(log.committed_index, b"state")
    for _ in range(6):
        write(store, log, 10, 1000)
    before = [path for path in fs.paths() if path.endswith(".log")]
    log.truncate_prefix(50, 98)
    settle(store)
    after = [path for path in fs.paths() if path.endswith(".log")]
    assert len(before) >= 4 and len(after) <= 2
    fs.crash(Random(1), "none")
    log = open_store(fs).groups[GROUP]
    assert log.start_offset == 98 and log.applied_state == (60, b"state") and len(payloads(log, 50)) == 11
    job = log.read_job(1, 100)
    job.run()
    assert job.entries == []


def test_a_state_machine_that_was_behind_is_captured_again_without_new_commits():
    """Otherwise an idle partition would keep the segments that its old state needs."""
    fs, store, log = new_store()
    applied = 5
    log.capture_state = lambda: AppliedState(applied, b"state")
    write(store, log, 60, 1000)
    log.truncate_prefix(50, 98)
    checkpoint(store)
    behind = len([path for path in fs.paths() if path.endswith(".log")])
    applied = 60
    checkpoint(store)
    assert len([path for path in fs.paths() if path.endswith(".log")]) < behind


def test_reading_by_offset_and_timestamp():
    fs, store, log = new_store()
    write(store, log, 60, 1000)
    store.close()
    log = open_store(fs).groups[GROUP]
    for offset in (0, 1, 57, 119):
        job = log.read_job_at_offset(offset, 1)
        job.run()
        assert job.entries[0].index == offset // 2 + 1
    job = log.read_job_at_offset(120, 1)
    job.run()
    assert job.entries == []
    for stamp in (0, 1, 30, 60):
        job = log.read_job_at_timestamp(stamp)
        job.run()
        assert job.entries[0].index <= max(stamp, 1) <= job.entries[-1].index


@pytest.mark.parametrize("harm", ["missing", "short", "wrong"])
def test_a_wrong_sparse_index_is_rebuilt(harm):
    fs, store, log = new_store()
    write(store, log, 30, 400)
    store.close()
    for path in [path for path in fs.paths() if path.endswith(".idx")]:
        if harm == "missing":
            fs.remove(path)
        elif harm == "short":
            fs.open(path, write=True).truncate(40)
        else:
            fs.flip_bit(path, 30)
    log = open_store(fs).groups[GROUP]
    assert len(payloads(log)) == 30 and log.read_job_at_offset(59, 1).run() is None


def test_damaged_segment_data_is_never_returned():
    fs, store, log = new_store()
    write(store, log, 30, 400)
    path = next(path for path in fs.paths() if path.endswith(".log"))
    fs.flip_bit(path, 4096 + 100)
    with pytest.raises(DamageError, match=r"position 4096: checksum of the payload"):
        log.read_job(1, 100).run()


def test_a_missing_segment_quarantines_the_group():
    fs, store, log = new_store()
    write(store, log, 30, 400)
    store.close()
    fs.remove(next(path for path in fs.paths() if path.endswith("00000001.log")))
    store = open_store(fs)
    assert "is missing" in store.groups[GROUP].quarantined and store.recovery_notes


def test_a_directory_without_its_journal_is_refused(tmp_path):
    WalStore.open(RealFileSystem(), str(tmp_path / "a"), SMALL).close()
    (tmp_path / "a" / "journal").rename(tmp_path / "elsewhere")
    with pytest.raises(DataDirectoryError, match="journal is missing"):
        WalStore.open(RealFileSystem(), str(tmp_path / "a"), SMALL)


def test_unusable_directories_are_refused(tmp_path):
    fs = RealFileSystem()
    root = str(tmp_path)
    store = WalStore.open(fs, f"{root}/a", SMALL)
    with pytest.raises(DataDirectoryError, match="in use"):
        WalStore.open(fs, f"{root}/a", SMALL)
    store.close()
    WalStore.open(fs, f"{root}/a", SMALL).close()
    data = bytearray((tmp_path / "a" / "format").read_bytes())
    (tmp_path / "a" / "format.copy").unlink()
    (tmp_path / "a" / "format").write_bytes(b"x" * len(data))
    with pytest.raises(DataDirectoryError, match="not a format file"):
        WalStore.open(fs, f"{root}/a", SMALL)
    (tmp_path / "a" / "format").unlink()
    with pytest.raises(DataDirectoryError, match="no format file"):
        WalStore.open(fs, f"{root}/a", SMALL)
    (tmp_path / "k").mkdir()
    (tmp_path / "k" / "meta.properties").write_text("")
    with pytest.raises(DataDirectoryError, match="Kafka"):
        WalStore.open(fs, f"{root}/k", SMALL)
    (tmp_path / "f").write_text("")
    with pytest.raises(DataDirectoryError, match="is not usable"):
        WalStore.open(fs, f"{root}/f", SMALL)


def test_recovery_falls_back_by_one_checkpoint_only():
    fs, store, log = new_store()
    add(log, 3)
    settle(store)
    store.close()
    store = open_store(fs)
    store.close()
    newest = [path for path in fs.paths() if "/checkpoint_" in path]
    assert len(newest) == 2
    fs.flip_bit(newest[-1], 40)
    store = open_store(fs)
    assert store.recovery_notes and store.groups[GROUP].last_index == 3 and not store.groups[GROUP].quarantined
    store._close_files()
    for path in newest:
        fs.open(path, write=True).truncate(10)
    with pytest.raises(DamageError, match="no checkpoint is readable"):
        open_store(fs)


def test_topic_names_that_are_paths_are_refused():
    _, store, _ = new_store()
    for topic in ("", "..", "a/b"):
        with pytest.raises(InvariantError):
            store.create_group(group_id(bytes(16), 7), topic, b"")
    with pytest.raises(InvariantError, match="exists"):
        store.create_group(GROUP, "topic", b"")


def test_invalid_settings_are_refused():
    for wrong in ({"journal_file_bytes": 5000}, {"journal_files": 2}, {"segment_piece_bytes_max": 4096}, {"flush_bytes_max": 0}):
        with pytest.raises(InvariantError):
            WalSettings(**wrong)


def test_a_checkpoint_skips_segments_of_topics_deleted_since_the_last_one():
    _, store, log = new_store()
    other = store.create_group(group_id(bytes([2] * 16), 0), "other", b"voters")
    write(store, log, 20, 1000)
    assert store._write_behind.unsynced
    store.delete_group(GROUP)
    settle(store)
    assert not store.is_removing(GROUP)
    lap = store._journal.generation + SMALL.journal_files + 1
    while store._journal.generation < lap:
        write(store, other, 10, 1000)
    assert all("/other/" in path for path in store._write_behind.unsynced)


def test_a_busy_log_does_not_take_all_entries_of_every_flush():
    store = open_store(MemoryFileSystem(Random(1)), WalSettings(journal_file_bytes=1 << 20, flush_entries_max=1, reserve_bytes=0))
    busy, quiet = (store.create_group(group_id(bytes([9] * 16), at), "topic", b"") for at in range(2))
    add(busy)
    add(quiet)
    for _ in range(20):
        add(busy)
        flush(store)
    assert (busy.flushed_index, quiet.flushed_index) == (19, 1)
