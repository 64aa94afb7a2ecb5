"""Ranges of emptied entries: written by compaction, read, sent to followers, and recovered."""

from __future__ import annotations

from dataclasses import replace
from itertools import accumulate
from random import Random

import pytest
from crc32c import crc32c

from chronik._base.errors import InvariantError
from raft.core.core import CoreLimits, RaftCore
from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.wire import Batch, NodeIdentity, WireError, decode_batch, encode_batch
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, SMALL, checkpoint, make_entry, new_store, open_store, settle, write
from tests.unit.wal.segments import Change, Same, commit, follow, positions, rewrite, rolled, start
from wal.entry import RANGE, Entry, EntryKind, group_id, range_entry
from wal.filesystem import read_file
from wal.logs.directory import mark_for_ranges
from wal.segments import segment
from wal.tools import inspect
from wal.tools.contents import segment_rows

BILLION = 10**9


def read(log, low):
    job = log.read_job(low, 1 << 20)
    job.run()
    return job.entries


def spans(entries):
    return [(entry.index - entry.merged, entry.index) for entry in entries]


def sent(previous, entries, term=1, previous_term=1, commit=0):
    """An append from replica 2, as replica 1 decodes it."""
    message = Message(MessageType.APPEND, 2, 1, term, previous, previous_term, commit, entries)
    data = b"".join(encode_batch(NodeIdentity(bytes(16), 2, 1), Batch([(GROUP, message)])))
    return decode_batch(memoryview(data))[1].messages[0][1]


def test_the_size_of_a_compacted_log_does_not_grow_with_its_age():
    fs, store, log = new_store()
    store.access.ranges = True
    follow(log)
    sizes = set()
    for _ in range(6):
        log.append([range_entry(1, log.last_index + 1, log.last_index + BILLION, log.next_offset, log.next_offset + BILLION)])
        for _ in range(5):
            log.append([make_entry(log)])
        commit(store, log, 0)
        start(log)
        settle(store)
        assert rewrite(log, 1, log.last_index + 1, Change(lambda offset: offset == log.next_offset - 2))
        settle(store)
        sizes.add(log.size_bytes)
    assert len(sizes) == 1
    expected = [(1, 4 * BILLION + 20), (4 * BILLION + 21, log.last_index - 1), (log.last_index, log.last_index)]  # a record count has 32 bits
    assert spans(read(log, 1)) == spans(read(log, BILLION)) == expected
    assert inspect.verify("/d", fs=fs).problems == []
    check = log.sealed.check_job(1)
    while not check.ended:
        check.run()
    assert [(row.index, row.last_index) for row in segment_rows(fs, check.path) if row.kind == "compacted"] == expected[:2]
    store.close()
    fs.remove(segment.index_name(check.path))
    assert spans(read(open_store(fs).groups[GROUP], 5)) == expected


def test_gap_frames_are_skipped_by_their_headers_and_become_ranges_when_allowed(monkeypatch):
    monkeypatch.setattr("wal.gaps.ENTRIES_MAX", 2)
    _, store, log = rolled()
    before = positions(log)
    assert rewrite(log, 1, 34, Change())
    settle(store)
    assert positions(log) == before and not log.sealed.has_gap_frames(), "an older follower gets each entry"
    expected = [(1, 5), (6, 6), (7, 16), (17, 17), (18, 27), (28, 28), (29, 33)]
    decompressed, record_counts = [], segment.record_counts
    monkeypatch.setattr(segment, "record_counts", lambda *frame: decompressed.append(1) or record_counts(*frame))
    for job in (log.read_job_at_offset(0, 1 << 20), log.read_job(1, 1 << 20, for_client=True)):
        job.run()
        assert spans(job.entries) == expected
    assert len(decompressed) == 2 * 4, "one for each range"
    store.access.ranges = True
    assert spans(read(log, 3)) == expected and log.sealed.has_gap_frames()
    assert rewrite(log, 1, 34, Same())
    log.sealed.forget_gap_frames()
    assert spans(read(log, 3)) == expected and not log.sealed.has_gap_frames()


def test_a_directory_with_ranges_keeps_a_version_that_older_releases_refuse():
    fs, store, _ = new_store()
    assert read_file(fs, "/d/format")[8] == 2
    mark_for_ranges(fs, "/d")
    store.close()
    fs.remove("/d/format")
    open_store(fs).close()
    assert read_file(fs, "/d/format")[8] == 3


def test_a_range_is_never_cut():
    _, _, log = new_store()
    log.append([range_entry(1, 1, 9, 0, 20)])
    with pytest.raises(InvariantError, match="inside"):
        log.truncate_suffix(5)


def test_the_wire_accepts_exactly_the_ranges_that_continue_the_log():
    random = Random(1)
    for _ in range(500):
        previous, a, c = random.randrange(4), random.randrange(-1, 4), random.randrange(1, 6)
        b, d = a + random.randrange(4), c + random.randrange(4)
        entries = [range_entry(1, a, b, 0, 9), range_entry(1, c, d, 9, 20)]
        if 0 < a <= previous + 1 <= b == c - 1:
            assert spans(sent(previous, entries).entries) == [(a, b), (c, d)]
        else:
            with pytest.raises(WireError):
                sent(previous, entries)
    with pytest.raises(WireError, match="0 bytes"):
        sent(0, [Entry(1, 1, RANGE, (), 0, 0)])


@pytest.mark.parametrize("seed", range(examples(25)))
def test_a_follower_joins_the_ranges_of_different_leaders_across_crashes(seed):
    """Each leader has compacted in its own way. The end of the follower's log, its conflict and its commit index fall inside of ranges."""
    random, last = Random(seed), 150
    terms = [0, *[1] * 10, *sorted(random.choices((3, 4, 5), k=last - 10))]
    ends = [0, *accumulate(random.choices((1, 2, 7), k=last))]
    live = set(random.sample(range(20, last), 8))

    def single(index, term):
        return Entry(term, index, EntryKind.DATA, (b"live",), 4, crc32c(b"live"), ends[index - 1], ends[index] - ends[index - 1])

    def compacted():
        first, odds = 1, random.choice((0, 0.1, 0.9))
        for index in range(1, last + 1):
            if index == last or {index, index + 1} & live or terms[index + 1] != terms[index] or random.random() < odds:
                yield single(index, terms[index]) if first == index else range_entry(terms[index], first, index, ends[first - 1], ends[index])
                first = index + 1

    fs, settings = MemoryFileSystem(Random(seed)), replace(SMALL, cache_bytes=random.choice((0, 20_000)))
    fs.mkdir("/")
    store, busy = open_store(fs, settings), group_id(bytes(16), 0)
    log = store.create_group(GROUP, "topic", encode(simple([1, 2])))
    store.create_group(busy, "busy", b"voters")
    log.save_hard_state(2, 0)
    log.append([single(index, 1 if index < 6 else 2) for index in range(1, 15)])
    settle(store)
    matched = 5
    while matched < last:
        core, previous = RaftCore(1, log, CoreLimits(1 << 20, 8, 1 << 20, 100)), max(0, matched - random.choice((0, 0, 3, 20)))
        entries = [entry for entry in compacted() if entry.index > previous][: random.randint(1, 3)]
        core.step(sent(previous, entries, 9, terms[previous], random.randint(0, entries[-1].index)), False)
        log.advance_commit(core.commit_index)
        matched = max(matched, entries[-1].index)
        settle(store)
        for _ in range(random.choice((0, 0, 8))):  # the journal comes round: ranges are written behind, or copied
            write(store, store.groups[busy], 1, 4000)
        if random.random() < 0.2:
            checkpoint(store)
        if random.random() < 0.2:
            fs.crash(random, "random")
            store = open_store(fs, settings)
            log = store.groups[GROUP]
        assert not log.quarantined and log.flushed_index >= matched
    for index in range(1, last + 1):
        entry = read(log, index)[0]
        first = entry.index - entry.merged
        assert first <= index <= entry.index and entry.term == log.term(index) == terms[index]
        assert (entry.base_offset, entry.base_offset + entry.record_count) == (ends[first - 1], ends[entry.index])
        assert index not in live or entry.payload() == b"live"
