"""Tiered objects against a plain list of records."""

import json
import random
from types import SimpleNamespace

import pytest

from broker.config import RemoteConfig
from broker.io.ages import Ages, Stretch
from broker.partition.config import TopicConfig
from broker.partition.tier_state import TierState
from broker.partition.transactions import AbortedIndex
from broker.remote.bucket import BucketError
from broker.remote.clients import s3_options
from broker.remote.spans import check_bytes, unpack_index
from broker.tiering import objects
from broker.tiering.cache import SpanCache
from broker.tiering.expiry import orphans, releasable
from cli.debug import DumpOptions, dump
from cli.exits import Exit, StartError
from tests.simulation.whole.clients import Record, build_batch
from tests.simulation.workload import decode_values
from tests.support.buckets import MemoryBucket, requests_to
from wal.api import SegmentSummary
from wal.entry import Entry, EntryKind, range_entry


def random_log(rng):
    """Five offsets per entry, with the gaps that compaction leaves."""
    entries, records = [], []
    for index in range(20):
        kept = [(5 * index + at, bytes(rng.choice((1, 100, 900)))) for at in range(5) if rng.random() < 0.5 and index % 7]
        chunks = [offset.to_bytes(8) + bytes(build_batch([Record(0, 1000 + offset, None, value)]))[8:] for offset, value in kept]
        data = Entry(1, index, EntryKind.DATA, chunks, sum(map(len, chunks)), 0, 5 * index, 5)
        entries.append(data if kept else range_entry(1, index, index, 5 * index, 5 * index + 5))
        records += kept
    return entries, records


def pack(entries, start, end, aborted=None, attempt=0, block_bytes=500):
    name = objects.object_name("t", start, end, 1, attempt.to_bytes(16))
    return objects.pack_records(entries, start, end, aborted or AbortedIndex(), "", name, 1, block_bytes)


@pytest.mark.parametrize("seed", range(40))
def test_blocks_hold_each_record_once_with_its_aborted_transactions(seed):
    rng, aborted = random.Random(seed), AbortedIndex()
    entries, records = random_log(rng)
    for row in ((1, 20, 30, 10), (2, 10, 70, 71), (1, 90, 200, 201)):
        aborted.add(*row)
    start, end = sorted(rng.sample(range(101), 2))
    top, data = pack(entries, start, end, aborted)
    found, offset = [], start
    for span in unpack_index(check_bytes(top, data[top.position :][: top.length])):
        block = objects.unpack_block(span, check_bytes(span, data[span.position :][: span.length]))
        assert span.first_offset == offset < span.end_offset
        assert block.aborted.overlapping(offset, span.end_offset) == aborted.overlapping(offset, span.end_offset)
        found += [one for one in decode_values(block.entry.chunks) if offset <= one[0] < span.end_offset]
        offset = span.end_offset
    assert (offset, found) == (end, [one for one in records if start <= one[0] < end])


@pytest.mark.parametrize("lost", [0, 9, 19])
def test_a_log_with_a_missing_entry_is_not_packed(lost):
    entries, _ = random_log(random.Random(1))
    del entries[lost]
    with pytest.raises(BucketError, match="the local log"):
        pack(entries, 0, 100)


async def test_only_replaced_objects_are_orphans():
    entries, _ = random_log(random.Random(1))
    live = dict(pack(entries, start, start + 20) for start in (0, 20, 40))
    failed = [pack(entries, *offsets, attempt=1)[0].name for offsets in ((20, 30), (20, 40), (20, 50), (40, 60))]
    running = [pack(entries, 60, end)[0].name for end in (70, 80)]
    cache = SpanCache(requests_to(MemoryBucket({span.name: data for span, data in live.items()})))
    names = [*(span.name for span in live), *failed, *running, "t/notes"]
    assert await orphans(cache, names, TierState(3, 60, spans=tuple(live)), 25) == failed


@pytest.mark.parametrize(
    ("settings", "voter", "unfinished", "expected"),
    [({}, True, None, 0), ({}, False, None, 60), ({}, False, 25, 25), ({"local.retention.ms": "3600000"}, False, None, 0)],
)
def test_a_new_replica_ends_unlimited_local_retention(settings, voter, unfinished, expected):
    group = SimpleNamespace(replicas=lambda: [SimpleNamespace(voter=True), SimpleNamespace(voter=voter)])
    shares = SimpleNamespace(first_unfinished=lambda: unfinished)
    partition = SimpleNamespace(config=TopicConfig.parse(settings), tier=TierState(1, 60), local_start_offset=0, group=group, shares=shares)
    assert releasable(partition, [], 0, False) == expected


@pytest.mark.parametrize("timestamp", [-1, 1_500, 2_001, 9_000, 1 << 62])
@pytest.mark.parametrize(("now_ms", "expected"), [(2_400, 0), (3_001, 10), (4_001, 20), (99_000, 20)])
def test_a_record_from_the_future_leaves_the_disks_with_its_neighbours(timestamp, now_ms, expected):
    rows = (timestamp, 1_000), (2_900, 2_000), (timestamp, 3_000)
    segments = [SegmentSummary(at, at, 10 * at, 10 * at + 10, 100, newest, created, 1) for at, (newest, created) in enumerate(rows)]
    config = TopicConfig.parse({"local.retention.ms": "1000"})
    shares = SimpleNamespace(first_unfinished=lambda: None)
    partition = SimpleNamespace(config=config, tier=TierState(1, 20), local_start_offset=0, shares=shares)
    assert releasable(partition, segments, now_ms, False) == expected


@pytest.mark.parametrize(("endpoint", "unsigned"), [("https://127.0.0.1:1", True), ("http://127.0.0.1:1", False)])
def test_bodies_are_signed_without_tls(endpoint, unsigned):
    assert ("unsigned_payload" in s3_options(RemoteConfig(endpoint=endpoint))) == unsigned


def test_wal_dump_shows_the_records_of_objects_and_names_damage(tmp_path, capsys):
    entries, records = random_log(random.Random(1))
    packed = [pack(entries, start, start + 50, block_bytes=2_000) for start in (0, 50)]
    packed.append(objects.pack_index([span for span, _ in packed], "", objects.object_name("t", 0, 100, 2, bytes(16))))
    (tmp_path / "t").mkdir()
    for span, data in packed:
        (tmp_path / span.name).write_bytes(data)

    def rows(path, code=Exit.OK, **options):
        assert dump(path, "json", DumpOptions(**options)) == code
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    found = rows(tmp_path, records=True)
    assert [record["offset"] for row in found for record in row["records"]] == [offset for offset, _ in records]
    assert [row["to"] for row in found if row["type"] == "pointer"] == [f"/{span.name}" for span, _ in packed[:2]]
    path, whole = tmp_path / packed[1][0].name, packed[1][1]
    (row,) = rows(path, first="offset:70", last="offset:70")
    assert row["base_offset"] <= 70 < row["base_offset"] + row["record_count"]
    with pytest.raises(StartError, match="offset:100"):
        dump(path, "json", DumpOptions(first="3"))
    rng = random.Random(1)
    for at in (0, len(whole) - 1, *rng.sample(range(len(whole)), 30), *range(len(whole) - 20, len(whole))):
        for damaged in (whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]):
            path.write_bytes(damaged)
            assert rows(path, Exit.DAMAGE, records=True)


def test_records_with_a_timestamp_of_a_wrong_clock_age_from_their_upload():
    """The timestamp hides those of later records, which may be much younger."""
    year_ms, now_ms = 365 * 86_400_000, 5_000_000
    batch = bytes(build_batch([Record(0, year_ms, None, b"wrong"), Record(1, now_ms, None, b"right")]))
    entries = [Entry(1, 1, EntryKind.DATA, [batch], len(batch), 0, 0, 2)]
    name = objects.object_name("t", 0, 2, 1, bytes(16))
    for ages, newest_ms in [(Ages(now_ms), year_ms), (Ages(now_ms, (Stretch(year_ms, year_ms, year_ms),)), now_ms)]:
        span, _ = objects.pack_records(entries, 0, 2, AbortedIndex(), "", name, now_ms, 500, ages)
        assert (span.max_timestamp, span.newest_ms) == (year_ms, newest_ms)
