"""A joined read returns the records that a plain one does, and notices the same damage."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from chronik._base.errors import DamageError
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, make_entry, open_store, settle
from tests.unit.wal.test_reading import LARGE, reopened, written_log
from wal.api import READ_ENTRIES_MAX
from wal.entry import EntryKind
from wal.frame import HEADER_BYTES
from wal.segments.joining import FRAMES_PER_ENTRY, JOINED_FRAME_BYTES_MAX


def log_of(entries, written_after=()):
    """A log in segments, of (kind, payload). A piece ends after each place in `written_after`."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = open_store(fs, LARGE)
    log = store.create_group(GROUP, "topic", b"voters")
    for place, (kind, payload) in enumerate(entries, 1):
        log.append([make_entry(log, payload, kind=kind)])
        if place in written_after or place == len(entries):
            settle(store)
            log.advance_commit(log.last_index)
            store.queue_write_behind(log)
            settle(store)
    return fs, reopened(store, fs).groups[GROUP]


def read(log, offset, max_bytes, joined):
    job = log.read_job_at_offset(offset, max_bytes, joined)
    job.run()
    return job.entries


def records_of(entries):
    data = [entry for entry in entries if entry.kind == EntryKind.DATA]
    assert all(entry.base_offset == before.base_offset + before.record_count for before, entry in pairwise(data))
    assert all(entry.size == len(entry.payload()) for entry in data)
    return data[0].base_offset, sum(entry.record_count for entry in data), b"".join(entry.payload() for entry in data)


@pytest.mark.parametrize("seed", range(examples(20)))
def test_a_joined_read_has_the_records_of_a_plain_one(seed):
    random = Random(seed)
    sizes = (0, 70, 300, 3000, JOINED_FRAME_BYTES_MAX - HEADER_BYTES, JOINED_FRAME_BYTES_MAX - HEADER_BYTES + 1, 50_000)
    weights = (2, 100, 100, 20, 2, seed % 2, seed % 2)
    kinds = random.choices((EntryKind.DATA, EntryKind.NOOP, EntryKind.COMMAND), (10, 1, 1), k=900)
    entries = [(kind, random.randbytes(random.choices(sizes, weights)[0])) for kind in kinds]
    _, log = log_of(entries, random.sample(range(900), 10))
    offset = 0
    for _ in range(40):
        max_bytes = random.choice((1, 100, 5000, 100_000, 1 << 20))
        first_offset, count, payload = records_of(read(log, offset, max_bytes, joined=True))
        assert (first_offset, count, payload) == records_of(read(log, offset, max_bytes, joined=False))
        goes_on = first_offset + count < log.next_offset and random.random() < 0.7
        offset = first_offset + count if goes_on else random.randrange(log.next_offset)


def test_small_entries_become_few_and_a_read_ends_after_a_number_of_them():
    _, log = log_of([(EntryKind.DATA, b"12345678")] * (READ_ENTRIES_MAX + 10))
    entries = read(log, 0, 1 << 30, joined=True)
    assert [entry.payload() for entry in entries] == [b"12345678" * FRAMES_PER_ENTRY] * (READ_ENTRIES_MAX // FRAMES_PER_ENTRY)
    assert [entry.record_count for entry in read(log, 2 * READ_ENTRIES_MAX, 1 << 30, joined=True)] == [20]


def test_large_entries_are_not_copied():
    _, log, _ = written_log([100, 100, 100_000, 100_000])
    entries = read(log, 0, 1 << 20, joined=True)
    assert [(entry.size, type(entry.chunks[0])) for entry in entries] == [(200, bytes), (100_000, memoryview), (100_000, memoryview)]


def segment_of_four(kind=EntryKind.DATA):
    """Return also the position of the third frame, which has `kind`. Each has 72 bytes."""
    fs, log = log_of([(EntryKind.DATA, b"first..."), (EntryKind.DATA, b"second.."), (kind, b"third..."), (EntryKind.DATA, b"fourth..")])
    (path,) = (path for path in fs.paths() if path.endswith(".log") and "/topic/" in path)
    return fs, log, path, fs.open(path).pread(fs.size(path), 0).index(b"third...") - HEADER_BYTES


@pytest.mark.parametrize("kind", [EntryKind.DATA, EntryKind.COMMAND])
def test_every_byte_of_a_frame_is_checked(kind):
    for place in range(HEADER_BYTES + 8):
        fs, log, path, third = segment_of_four(kind)
        fs.flip_bit(path, third + place)
        with pytest.raises(DamageError, match=f"position {third}"):
            read(log, 0, 1 << 20, joined=True)


@pytest.mark.parametrize("frames_away", [-1, 1])
def test_an_intact_frame_in_the_wrong_place_is_damage(frames_away):
    fs, log, path, third = segment_of_four()
    file = fs.open(path, write=True)
    file.pwrite(file.pread(72, third + 72 * frames_away), third)
    with pytest.raises(DamageError, match="instead of"):
        read(log, 0, 1 << 20, joined=True)
