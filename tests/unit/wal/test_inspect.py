import pytest

from tests.unit.wal.helpers import GROUP, add, checkpoint, flush, make_entry, new_store, open_store, settle, write
from wal.api import AppliedState
from wal.frame import HEADER_BYTES
from wal.journal.journal import BlockHeader, BlockKind, pack_block
from wal.tools import inspect


@pytest.fixture(scope="module")
def written():
    fs, store, log = new_store()
    for turn in range(14):
        add(log, 10, 600)
        settle(store)
        log.advance_commit(log.flushed_index - 2)
        if turn % 4 == 3:
            assert log.start_segment(AppliedState(log.committed_index, b"state" * 1000))
        settle(store)
    store.note_idle()
    settle(store)
    return fs


def test_dump_and_stats(written):
    rows = list(inspect.dump("/d", written))
    entries = [row for row in rows if row.kind == "data"]
    assert sum(row.kind == "start state" for row in rows) == 2, "the third segment is newer than the checkpoint"
    assert [row.index for row in entries] == list(range(1, 141)) and all(row.checksum == "ok" for row in rows)
    assert entries[0].flush == 0 and entries[-1].flush > 0, "the last entries are still in the journal"
    for path in ("/d/wal", "/d/wal/topic", "/d/wal/topic/wal_3_00000001.log", "/d/wal/topic/wal_3_00000099.log"):
        assert list(inspect.dump(path, written)) == rows
    stats = inspect.stats("/d", written)
    assert stats.entries == 140 and stats.records == 280 and stats.entry_sizes == {"<= 1024": 140}
    assert stats.journal_entries == sum(row.flush > 0 for row in entries)
    assert stats.partitions[0].topic == "topic" and stats.partitions[0].first_index == 1 and stats.partitions[0].next_offset == 280
    journal = list(inspect.dump("/d/journal", written))
    assert {"data"} <= {row.kind for row in journal} and all(row.flush for row in journal)
    for path in ("/d/wal/other", "/d/wal/topic/wal_4_00000001.log", "/elsewhere"):
        with pytest.raises(FileNotFoundError):
            list(inspect.dump(path, written))


def test_a_new_partition_is_shown_before_it_has_a_segment():
    fs, store, log = new_store()
    add(log, 3)
    settle(store)
    assert not fs.exists("/d/wal/topic/wal_3_00000001.log")
    assert [row.index for row in inspect.dump("/d/wal/topic/wal_3_00000001.log", fs)] == [1, 2, 3]
    assert inspect.stats("/d/wal/topic", fs).entries == 3


def test_a_record_that_looks_like_a_newer_block_does_not_hide_the_journal():
    fs, store, log = new_store()
    forged = pack_block(BlockHeader(BlockKind.FLUSH, 99, 99, 2, 4096, 0, 8))
    log.append([make_entry(log, bytes(-HEADER_BYTES % len(forged)) + forged * 64)])  # one of them begins a block of the file
    flush(store)
    assert [(row.index, row.checksum) for row in inspect.dump("/d/journal", fs) if row.kind == "data"] == [(1, "ok")]


def test_a_span_selects_entries_by_index_or_offset(written):
    def indexes(*span):
        return [row.index for row in inspect.dump("/d", written, inspect.Span(*span)) if row.kind == "data"]

    assert indexes(7, 9) == [7, 8, 9] and indexes(138) == [138, 139, 140]
    assert indexes(13, 16, True) == [7, 8, 9] and indexes(279, 1 << 40, True) == [140]


def test_following_shows_each_entry_once_and_those_that_replace_others():
    fs, store, log = new_store()
    shown = {}

    def new():
        return [(row.term, row.index) for row in inspect.dump("/d", fs, shown=shown)]

    add(log, 3)
    settle(store)
    assert new() == [(1, 1), (1, 2), (1, 3)] and new() == []
    log.advance_commit(1)
    log.truncate_suffix(2)
    settle(store)
    assert new() == []
    add(log, 3, term=2)
    settle(store)
    assert new() == [(2, 2), (2, 3), (2, 4)] and new() == []


def test_a_running_node_can_be_read_at_any_time():
    fs, store, log = new_store()
    log.capture_state = lambda: AppliedState(log.committed_index, b"state")
    for turn in range(40):
        add(log, 5, 600)
        while store.has_staged():
            flush(store)
        last = log.last_index
        log.advance_commit(last)
        if turn % 5 == 4:
            log.start_segment(AppliedState(last, b"state"))
        busy = True
        while busy:
            jobs = [store.next_flush(), store.next_background()]
            busy = any(jobs)
            for job in filter(None, jobs):
                for step in (job.run, job.complete):
                    step()
                    assert [row.index for row in inspect.dump("/d", fs) if row.is_entry] == list(range(1, last + 1))
                    assert inspect.verify("/d", None, fs).problems == []


def test_a_segment_that_is_replaced_meanwhile_is_read_from_the_new_one(written):
    fs = written.clone()
    rows = inspect.dump("/d", fs)
    first = next(rows)
    store = open_store(fs)
    log = store.groups[GROUP]

    class Same:
        def begin(self, state):
            pass

        def may_use_reserve(self):
            return False

        def payload(self, base_offset, payload):
            return b"" if base_offset < 40 else payload

    def compact(*_):
        job = log.sealed.rewrite_job(1, log.sealed.segments()[-1].first_index, Same())
        while job is not None and not job.step():
            pass
        assert job is None or job.complete()
        checkpoint(store)

    compact()
    seen = [first, *rows]
    assert all(row.checksum == "ok" for row in seen)
    assert [row.index for row in seen if row.kind == "data"][-1] == 140
    (gap,) = [row for row in inspect.dump("/d", fs) if row.kind == "compacted"]
    assert (gap.index, gap.last_index, gap.record_count) == (1, 20, 40)
    assert inspect.stats("/d", fs).entries == 140
    assert inspect.verify("/d", compact, fs).problems == []


def test_verify_accepts_valid_files_and_reports_progress(written):
    seen = []
    report = inspect.verify("/d", lambda done, total: seen.append((done, total)), written)
    assert report.problems == [] and report.frames > 60 and seen[-1][0] == seen[-1][1] == report.bytes
    assert seen == sorted(seen) and len(seen) > report.files, "also within a file"


def test_verify_reports_file_position_and_reason(written):
    fs = written.clone()
    row = [row for row in inspect.dump("/d/wal", fs) if row.kind == "data"][4]
    fs.flip_bit(row.segment, row.position + 80)
    (problem,) = inspect.verify("/d", None, fs).problems
    assert (problem.file, problem.position, problem.torn_tail) == (row.segment, row.position, False)
    assert "checksum of the payload" in problem.reason
    assert [row.checksum for row in inspect.dump("/d/wal", fs) if row.checksum != "ok"] == ["checksum of the payload is wrong"]


def test_verify_distinguishes_a_torn_tail_from_damage(written):
    fs = written.clone()
    rows = list(inspect.dump("/d/journal", fs))
    last = max(rows, key=lambda row: row.flush)
    fs.flip_bit(last.segment, last.position + 70)
    assert any(not problem.torn_tail for problem in inspect.verify("/d", None, fs).problems), "a seal follows"
    fs = written.clone()
    data = fs.open(last.segment).pread(1 << 20, 0)
    seal = max(at for at in range(0, len(data), 4096) if data[at : at + 8] == b"CHRNJRNL" and data[at + 10] == 2)
    file = fs.open(last.segment, write=True)
    file.pwrite(bytes(4096), seal)
    file.fdatasync()
    fs.flip_bit(last.segment, last.position + 70)
    problems = inspect.verify("/d", None, fs).problems
    assert problems and all(problem.torn_tail for problem in problems)


def test_verify_every_kind_of_file(written):
    fs = written.clone()
    for path in fs.paths():
        name = path.rpartition("/")[2]
        if name.startswith("checkpoint_") or name.endswith(".idx"):
            trial = fs.clone()
            trial.flip_bit(path, 33)
            problems = inspect.verify("/d", None, trial).problems
            assert any(problem.file == path and problem.torn_tail == name.endswith(".idx") for problem in problems), path


def test_a_folder_that_has_lost_all_its_segments_is_damaged():
    fs, store, log = new_store()
    write(store, log, 60, 400)
    store.close()
    for name in fs.list("/d/wal/topic"):
        fs.remove(f"/d/wal/topic/{name}")
    assert any("the file is missing" in problem.reason for problem in inspect.verify("/d/wal/topic", fs=fs).problems)
