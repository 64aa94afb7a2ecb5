"""The rounds of an export, from a cluster in memory to a Delta table in a directory."""

import json
import os
import random
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from obstore.store import LocalStore

from chronik._kafka.records.reader import Record
from chronik._sql import reading
from chronik._sql.errors import DamageError, GapError, SqlError
from chronik._sql.export import files, rounds
from chronik._sql.export.files import merge_target
from chronik._sql.position import Position
from tests.support.delta_reader import live_files, read_rows
from tests.unit.sql.scene import KilledError, Scene

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("seed", range(4))
def test_exports_that_overtake_each_other_and_die_write_each_record_once(scene, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(rounds, "COMMIT_BYTES", 1)
    source = scene.source
    exports = [scene.exporter(), scene.exporter()]
    written = {}
    fetch = source.fetch

    def write():
        partition = chance.randrange(2)
        is_aborted = chance.random() < 0.2
        start = source.partitions["t"][partition].end
        values = [{"n": chance.random(), f"f{chance.randrange(6)}": "x"} for _ in range(chance.choice((1, 5, 600)))]
        source.append("t", [Record(0, 1000, None, json.dumps(one).encode()) for one in values], partition, aborted=is_aborted)
        written.update({} if is_aborted else {(partition, start + index): one for index, one in enumerate(values)})

    def disturbed_fetch(*arguments):
        """The first export has read its position by now."""
        event = chance.choice(("none", "none", "die", "overtake"))
        if event == "die":
            raise KilledError
        if event == "overtake":
            source.fetch = fetch
            write()
            exports[1].catch_up()
        return fetch(*arguments)

    for _ in range(12):
        write()
        chance.shuffle(exports)
        source.fetch = disturbed_fetch
        try:
            exports[0].catch_up()
        except KilledError:
            exports[0] = scene.exporter()
    source.fetch = fetch
    exports[0].catch_up()
    rows = read_rows(LocalStore(scene.path))
    assert len(rows) == len(written)
    assert {(row["_partition"], row["_offset"]): {k: v for k, v in row.items() if k[0] != "_" and v is not None} for row in rows} == written


def test_new_fields_become_columns_at_any_depth(scene):
    scene.export({"id": 1, "later": None, "to": {"city": "Ulm"}, "items": [{"a": 1}]})
    scene.export({"id": 2, "later": 5, "to": {"zip": "01"}, "items": [{"b": True}], "any": [1, "a"]})
    assert DeltaTable(scene.path).optimize.compact()["numFilesRemoved"] == 2
    scene.export({"id": 3, "any": [{"x": 1}]})
    assert scene.rows("later", "to", "items", "any", "_error") == [
        (None, {"city": "Ulm", "zip": None}, [{"a": 1, "b": None}], None, None),
        (5, {"city": None, "zip": "01"}, [{"a": None, "b": True}], ["1", '"a"'], None),
        (None, None, None, ['{"x":1}'], None),
    ]


def test_a_column_keeps_its_field_whatever_names_follow(scene):
    scene.export({"ID": 1, "a b": 1, "in": {"X": 1}})
    scene.export({"id": 2, "a_b": 2, "_key": 2, "in": {"x": 2}, "17": 2, "": 2})
    scene.export({"ID": 3, "id": 4, "a b": 5, "_key": 6, "in": {"x": 7, "X": 8}, "": 9})
    assert scene.rows("ID", "id_1", "a_b", "a_b_1", "_key_1", "in", "_1", "_error") == [
        (1, None, 1, None, None, {"X": 1, "x_1": None}, None, None),
        (None, 2, None, 2, 2, {"X": None, "x_1": 2}, 2, None),
        (3, 4, 5, None, 6, {"X": 8, "x_1": 7}, 9, None),
    ]


def test_a_record_that_does_not_fit_is_kept_and_hides_no_new_field(scene):
    scene.export({"n": 1})
    export = scene.exporter()
    scene.source.produce("t", {"n": "ten"}, b"no JSON", b"\xff", b"[]", {"n": 2, "new": "x"})
    export.catch_up()
    rows = scene.rows("n", "new", "_error", "_raw")
    assert rows[1] == (None, None, 'value.n: "ten" does not fit the type BIGINT', {"key": None, "value": b'{"n": "ten"}'})
    assert (rows[3][3]["value"], rows[5]) == (b"\xff", (2, "x", None, None))
    assert (export.tally.rows, export.tally.misfits) == (5, 4)


def test_types_that_delta_lacks_lose_nothing_and_avro_may_widen(scene):
    def logical(kind, name, **more):
        return {"type": kind, "logicalType": name, **more}

    fields = {"n": "int", "f": "float", "at": logical("long", "timestamp-nanos"), "clock": logical("int", "time-millis")}
    fields |= {"price": logical("bytes", "decimal", precision=4, scale=2), "m": {"type": "map", "values": "int"}}
    value = {"n": 1, "f": 0.5, "at": 1_000_000_001, "clock": 1500, "price": Decimal("1.25"), "m": {"a": 1}}
    scene.export(scene.avro(fields, value))
    fields |= {"n": "long", "f": "double", "local": logical("long", "local-timestamp-millis"), "pay": ["string", "long"]}
    scene.export(scene.avro(fields, value | {"n": 1 << 40, "f": 0.1, "local": 1000, "pay": 7}))
    scene.export(scene.avro(fields, value | {"local": 0, "pay": "x"}))
    assert DeltaTable(scene.path).optimize.compact()["numFilesRemoved"] == 3
    second = scene.rows("n", "f", "at", "clock", "price", "local", "pay")[1]
    times = "1970-01-01 00:00:01.000000001+00", "00:00:01.500000"
    assert second == (1 << 40, 0.1, *times, Decimal("1.25"), datetime(1970, 1, 1, 0, 0, 1), {"string": None, "long": 7})
    assert scene.rows("_error", "_schema_id") == [(None, "1"), (None, "2"), (None, "3")]
    assert "timestampNtz" in DeltaTable(scene.path).protocol().reader_features


def test_protobuf_keeps_large_unsigned_numbers(scene):
    schema_id = scene.source.register("t-value", "PROTOBUF", 'syntax = "proto3"; message M { uint64 a = 1; map<uint32, string> m = 2; }')
    for _ in range(2):
        scene.export(scene.source.codec.encode({"a": str((1 << 64) - 1), "m": {"7": "x"}}, schema_id))
    assert scene.rows("a", "m", "_error") == [((1 << 64) - 1, '{"7":"x"}', None)] * 2


def test_an_empty_topic_and_tombstones_fix_no_columns(scene):
    scene.export()
    assert scene.lake.version is None
    scene.export(None)
    scene.export({"n": 1})
    assert scene.rows("_tombstone", "n") == [(True, None), (False, 1)]


def test_text_values_keys_times_and_headers(scene):
    scene.source.produce("t", b"plain", key=b"k", headers=[("h", b"1")], timestamp=1001)
    scene.export()
    scene.export({"n": 1})
    moment = datetime(1970, 1, 1, 0, 0, 1, 1000, UTC)
    assert scene.rows("_key", "_value", "_headers", "_timestamp")[0] == ("k", "plain", [{"key": "h", "value": b"1"}], moment)
    assert scene.rows("_value")[1] == '{"n": 1}'


def test_a_table_that_the_user_has_created_keeps_its_types(scene):
    DeltaTable.create(scene.path, pa.schema({"total": pa.decimal128(9, 2), "at": pa.timestamp("us", "UTC")}))
    scene.export({"total": 10, "at": "1970-01-01T00:00:01Z", "more": 1})
    scene.export({"total": 10.5})
    assert scene.rows("total", "at", "more", "_error") == [(10, datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC), 1, None), (10.5, None, None, None)]


def test_a_table_with_other_rows_is_refused(scene):
    write_deltalake(scene.path, pa.table({"n": [1]}))
    with pytest.raises(SqlError, match="has rows that no export of t has written"):
        scene.export({"n": 1})


def test_an_idle_topic_commits_nothing_but_offsets_without_records_are_passed(scene):
    scene.export({"n": 1})
    version = scene.lake.version
    scene.export()
    assert scene.lake.version == version
    scene.source.append("t", [Record(0, 0, None, b"{}")], aborted=True)
    scene.export()
    scene.source.partitions["t"][0].start = 2
    scene.export({"n": 2})
    assert scene.rows("n") == [1, 2]


def test_a_gap_stops_the_export_until_it_is_skipped(scene):
    scene.export({"n": 0})
    scene.source.produce("t", {"n": 1}, {"n": 2})
    scene.source.partitions["t"][0].start = 2
    with pytest.raises(GapError, match="offsets 1 to 1 of partition 0"):
        scene.export()
    scene.export(skips_gap=True)
    scene.source.create("t")
    with pytest.raises(GapError, match="created again"):
        scene.export({"n": 3})
    scene.export(skips_gap=True)
    scene.export(skips_gap=True)
    assert (sorted(scene.rows("n")), len(scene.warnings)) == ([0, 2, 3], 2)


def test_records_that_are_deleted_during_a_round_are_a_gap(scene):
    scene.export({"n": 0})
    fetch = scene.source.fetch

    def late_fetch(*arguments):
        scene.source.partitions["t"][0].start = 2
        return fetch(*arguments)

    scene.source.fetch = late_fetch
    with pytest.raises(GapError, match="offsets 1 to 1"):
        scene.export({"n": 1}, {"n": 2})


def produce_singly(source, numbers):
    for n in numbers:
        source.produce("t", {"n": n})


def test_a_damaged_batch_stops_the_export_until_it_is_skipped(scene):
    produce_singly(scene.source, range(3))
    batches = scene.source.partitions["t"][0].batches
    next_offset, batch, records = batches[1]
    batches[1] = next_offset, batch[:-2] + b"?" + batch[-1:], records
    with pytest.raises(DamageError, match="offsets 1 to 1 of partition 0"):
        scene.export()
    scene.export(skips_gap=True)
    scene.export({"n": 3})
    assert (scene.rows("n"), len(scene.warnings)) == ([0, 2, 3], 1)


def test_thinned_records_are_a_gap(scene):
    scene.export({"n": 0})
    produce_singly(scene.source, range(1, 5))
    scene.source.partitions["t"][0].thin(4, kept={0, 2})
    with pytest.raises(GapError, match="finished jobs among offsets 1 to 3 of partition 0"):
        scene.export()
    scene.export(skips_gap=True)
    scene.export({"n": 5})
    assert (scene.rows("n"), len(scene.warnings)) == ([0, 2, 4, 5], 1)


def test_records_that_are_thinned_during_a_round_are_a_gap(scene):
    scene.export({"n": 0})
    produce_singly(scene.source, range(1, 4))
    fetch = scene.source.fetch

    def late_fetch(*arguments):
        scene.source.partitions["t"][0].thin(3, kept={0})
        return fetch(*arguments)

    scene.source.fetch = late_fetch
    with pytest.raises(GapError, match="offsets 1 to 2"):
        scene.export()


@pytest.mark.parametrize("is_thinned_again", [False, True])
def test_an_export_that_began_among_kept_records_goes_on_there(scene, monkeypatch, is_thinned_again):
    monkeypatch.setattr(rounds, "COMMIT_BYTES", 1)
    monkeypatch.setattr(reading, "FIRST_CHUNK_RECORDS", 1)
    produce_singly(scene.source, range(9))
    log = scene.source.partitions["t"][0]
    log.thin(6, kept={0, 3})

    def die():
        raise KilledError

    with pytest.raises(KilledError):
        scene.export(on_commit=die)
    position = scene.lake.position
    assert (position.offsets, position.accepted, Position.parse(str(position))) == ((1, 0), {0: 6}, position)
    if is_thinned_again:
        log.thin(8, kept={0, 3})
        with pytest.raises(GapError, match="offsets 1 to 7"):
            scene.export()
    else:
        scene.export()
        assert (scene.rows("n"), scene.lake.position.accepted) == ([0, 3, 6, 7, 8], {})


def test_since_is_only_for_a_new_table(scene):
    scene.source.produce("t", {"n": 0}, timestamp=1000)
    scene.source.produce("t", {"n": 1}, timestamp=5000)
    scene.export(since_ms=2000)
    scene.export({"n": 2}, since_ms=2000)
    assert scene.rows("n") == [1, 2]


@pytest.mark.parametrize("keeps_log", [False, True])
def test_small_files_are_merged_and_the_position_outlives_the_log(scene, keeps_log):
    settings = {"delta.checkpointInterval": "10", "delta.logRetentionDuration": "interval 0 seconds"}
    if keeps_log:
        settings["delta.enableExpiredLogCleanup"] = "false"
    DeltaTable.create(scene.path, pa.schema({"n": pa.int64()}), configuration=settings)
    export = scene.exporter()
    for n in range(55):
        scene.source.produce("t", {"n": n, "in": {f"f{n // 20}": n}})
        export.catch_up()
    scene.export({"n": 55})
    assert len(live_files(LocalStore(scene.path))) < 32
    assert Path(scene.path, f"_delta_log/{1:020}.json").exists() == keeps_log
    assert scene.rows("n") == sorted(row["n"] for row in read_rows(LocalStore(scene.path))) == list(range(56))


def test_each_file_of_a_directory_is_fsynced_when_its_round_ends(tmp_path, monkeypatch):
    scene = Scene(tmp_path / "a b%ü")
    scene.path = Path(scene.path).as_uri()
    folder = tmp_path / "a b%ü" / "table"
    flushed = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.add(os.fstat(descriptor).st_ino))
    monkeypatch.setattr(files, "MERGED_FILES_MIN", 2)
    for number in range(9):
        scene.export(json.dumps({"n": number}).encode())
        assert [path for path in (folder, *folder.rglob("*")) if path.stat().st_ino not in flushed] == []
    assert scene.lake.version > 9
    assert (folder / "_delta_log" / "_last_checkpoint").exists()


def test_a_version_that_a_power_failure_has_emptied_is_written_again(scene):
    log = Path(scene.path, "_delta_log")
    for number in range(9):
        before = set(Path(scene.path).rglob("*"))
        scene.export(json.dumps({"n": number}).encode())
    for path in set(Path(scene.path).rglob("*")) - before:
        path.write_bytes(b"")
    for path in (*log.glob(f"{9:020}.*"), log / "_last_checkpoint"):
        path.unlink()
    scene.export()
    assert sorted(scene.rows("n")) == list(range(9))


def test_a_byte_is_merged_only_a_few_times():
    sizes, rewritten, rounds_count = [], 0, 20_000
    for number in range(rounds_count):
        sizes.append(10_000)
        target = merge_target(sizes) if number % 16 == 0 else None
        if target is not None:
            merged = sum(size for size in sizes if size < min(target, 32 << 20))
            sizes = [*(size for size in sizes if size >= min(target, 32 << 20)), merged]
            rewritten += merged
        assert len(sizes) < 60
    assert rewritten < 8 * 10_000 * rounds_count
