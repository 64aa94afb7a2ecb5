"""An export with one row for each key, and all kinds of table against a plain model."""

import json
import random
from collections import Counter
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable
from obstore.store import LocalStore

from chronik._kafka.records.reader import Record
from chronik._sql.errors import GapError, SqlError
from chronik._sql.export import delta, files, rounds, spool
from tests.support.delta_reader import live_files, read_rows
from tests.support.examples import examples
from tests.unit.sql.scene import KilledError

pytestmark = pytest.mark.medium

DAY_MS = 86_400_000


@pytest.fixture
def keyed(scene):
    scene.is_upsert = True
    return scene


def put(scene, key, value, **options):
    scene.source.produce("t", value, key=key if key is None or isinstance(key, bytes) else key.encode(), **options)


def test_a_key_has_its_newest_record_and_a_tombstone_removes_it(keyed):
    for key, value in (("a", {"n": 1}), ("b", {"n": 1}), ("a", {"n": 2}), ("c", {"n": 1}), ("c", None)):
        put(keyed, key, value)
    keyed.export()
    assert keyed.rows("_key", "n") == [("b", 1), ("a", 2)]
    for key, value in (("a", None), ("b", {"m`'\"": 3}), ("c", {"n": 4.5})):
        put(keyed, key, value)
    keyed.export()
    assert keyed.rows("_key", "n", "m`'\"") == [("b", None, 3), ("c", 4.5, None)]


def test_tombstones_of_unknown_keys_move_the_position(keyed):
    put(keyed, "a", None)
    keyed.export()
    put(keyed, "b", None)
    keyed.export()
    assert keyed.lake.position.offsets == (2, 0)
    assert read_rows(LocalStore(keyed.path)) == []


def test_an_old_record_in_another_partition_does_not_bring_a_deleted_key_back(keyed, monkeypatch):
    monkeypatch.setattr(rounds, "COMMIT_BYTES", 1)
    keyed.source.produce("t", *[{"n": 0}] * 600, key=b"other", partition=0)
    put(keyed, "a", None, partition=0, timestamp=2000)
    keyed.source.produce("t", *[{"n": 0}] * 3000, key=b"other", partition=1)
    put(keyed, "a", {"n": 1}, partition=1, timestamp=1000)
    keyed.export()
    assert keyed.rows("_key") == ["other"]


@pytest.mark.parametrize("form", ["envelope", "with schema", "flattened", "avro"])
def test_a_delete_of_debezium_removes_the_row_without_a_tombstone(keyed, form):
    row = {"type": "record", "name": "Value", "fields": [{"name": "id", "type": "int"}]}
    key_id = keyed.source.register("t-key", "AVRO", {"type": "record", "name": "Key", "fields": row["fields"]})

    def send(number, op):
        event = {"before": {"id": number} if op == "d" else None, "after": None if op == "d" else {"id": number}, "op": op}
        if form == "avro":
            value = keyed.avro({"before": ["null", row], "after": ["null", "Value"], "op": "string"}, event)
            put(keyed, keyed.source.codec.encode({"id": number}, key_id), value)
            return
        flattened = {"id": number, "__deleted": str(op == "d").lower()}
        with_schema = {"schema": {"type": "struct", "fields": []}, "payload": event}
        put(keyed, json.dumps({"id": number}), {"envelope": event, "with schema": with_schema, "flattened": flattened}[form])

    for number in (1, 2, 3):
        send(number, "c")
    keyed.export()
    for number, op in ((1, "d"), (2, "u"), (4, "c"), (4, "d")):
        send(number, op)
    keyed.export()
    assert keyed.rows("_offset", "_error") == [(2, None), (4, None)]


def test_a_late_record_in_a_former_partition_does_not_bring_a_deleted_key_back(keyed):
    put(keyed, "other", {"n": 0})
    put(keyed, "a", None, partition=1, timestamp=2000)
    keyed.export()
    put(keyed, "a", {"n": 1}, partition=0, timestamp=1000)
    keyed.export()
    assert keyed.rows("_key") == ["other"]


def test_a_round_of_punctual_records_reads_no_earlier_ones(keyed):
    for step in range(4):
        keyed.source.fetched = 0
        put(keyed, "a", {"n": step}, partition=step % 2, timestamp=1000 + step)
        put(keyed, f"new {step}", {"n": step}, timestamp=1000 + step)
        keyed.export()
    assert keyed.source.fetched == 2


PLACEHOLDER = "__debezium_unavailable_value"
LEFT_OUT = {
    "text": ("long", PLACEHOLDER),
    "bytea": ("AAEC", "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="),
    "texts": (["a", "b"], [PLACEHOLDER]),
    "integers": ([1] * 28, list(PLACEHOLDER.encode())),
    "hstore": ({"a": "b"}, {PLACEHOLDER: PLACEHOLDER}),
}


@pytest.mark.parametrize("form", ["envelope", "with schema", "flattened"])
def test_values_that_debezium_leaves_out_are_kept(keyed, form):
    def send(key, views, is_left_out):
        row = {"views": views} | {name: pair[is_left_out] for name, pair in LEFT_OUT.items()}
        event = {"after": row, "op": "u"}
        put(keyed, key, {"envelope": event, "with schema": {"schema": {"type": "struct", "fields": []}, "payload": event}, "flattened": row}[form])

    send("stored", 0, False)
    keyed.export()
    for key, views, is_left_out in (("stored", 1, True), ("new", 0, False), ("new", 1, True), ("new", 2, True), ("stored", 2, True)):
        send(key, views, is_left_out)
    keyed.export()
    rows = [row.get("payload", row) for row in read_rows(LocalStore(keyed.path))]
    found = [plain({name: row.get("after", row)[name] for name in ("views", *LEFT_OUT)}) for row in rows]
    assert found == 2 * [{"views": 2} | {name: value for name, (value, _) in LEFT_OUT.items()}]
    assert keyed.warnings == []
    row = {"envelope": "after.", "with schema": "payload.after.", "flattened": ""}[form]
    newest = keyed.source.rows(f"select {row}text, {row}texts, {row}hstore.a from latest(t)")
    assert (newest, keyed.source.warnings) == (2 * [("long", ["a", "b"], "b")], [])


def test_bytes_and_maps_that_debezium_leaves_out_of_avro_are_kept(keyed):
    fields = {"data": "bytes", "tags": {"type": "map", "values": "string"}}
    for value in ({"data": "abc", "tags": {"a": "b"}}, {"data": PLACEHOLDER, "tags": {PLACEHOLDER: PLACEHOLDER}}):
        put(keyed, "a", keyed.avro(fields, value))
        keyed.export()
    assert [(row["_offset"], row["data"], row["tags"]) for row in read_rows(LocalStore(keyed.path))] == [(1, b"abc", [("a", "b")])]


def test_a_left_out_value_that_no_row_has_is_named_by_the_export_and_by_latest(keyed):
    put(keyed, "a", {"op": "c", "after": {"body": "of a deleted row"}})
    keyed.export()
    put(keyed, "a", {"op": "d", "after": None})
    for key in "ab":
        put(keyed, key, {"op": "c", "after": {"body": PLACEHOLDER}})
    keyed.export()
    assert keyed.rows("after") == 2 * [{"body": PLACEHOLDER}]
    assert "left out after.body" in keyed.warnings[0]
    assert f"{PLACEHOLDER}: 2" in keyed.warnings[0]
    keyed.source.rows("select after.body from latest(t)")
    assert "left after.body out" in keyed.source.warnings[0]
    assert f"{PLACEHOLDER}: 2" in keyed.source.warnings[0]


def test_a_kept_value_outlasts_the_rebuild_of_a_row_that_did_not_fit(keyed):
    for value in ({"n": 1, "body": "long"}, {"n": "many", "body": PLACEHOLDER}):
        put(keyed, "a", value)
        keyed.export()
    keyed.rebuild()
    assert keyed.rows("body", "_error") == [("long", None)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(6)))
def test_upserts_agree_with_latest_when_records_are_late_in_any_partition(keyed, seed):
    chance = random.Random(seed)
    keyed.source.create("t", 3)
    key_id = keyed.source.register("t-key", "AVRO", {"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]})
    keys = [keyed.source.codec.encode({"id": number}, key_id) if seed % 2 else str(number).encode() for number in range(12)]
    last = {}
    export = keyed.exporter()
    for step in range(8):
        for _ in range(15):
            key = chance.choice(keys)
            partition = chance.randrange(3)
            time_ms = 100 + 5 * step - chance.choice((0, 0, 1, 7, 30))
            is_live = chance.random() < 0.65
            last[key, partition] = time_ms, partition, keyed.source.partitions["t"][partition].end, is_live
            put(keyed, key, {"n": step} if is_live else None, partition=partition, timestamp=time_ms)
        export = keyed.exporter() if chance.random() < 0.5 else export
        export.catch_up()
        newest = [max(one for (own, _), one in last.items() if own == key) for key in {key for key, _ in last}]
        wanted = sorted((partition, offset) for _, partition, offset, is_live in newest if is_live)
        assert keyed.rows("_partition", "_offset") == wanted
        assert keyed.source.rows("select _partition, _offset from latest(t) order by all") == wanted


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(4)))
def test_upserts_equal_a_table_whose_updates_leave_values_out(keyed, monkeypatch, seed):
    """Halfway, the keys move to another partition."""
    chance = random.Random(seed)
    monkeypatch.setattr(spool, "MEMORY_BYTES", chance.choice((1, 1 << 20)))
    table = {}
    for step in range(120):
        key = str(chance.randrange(8))
        changed = {name: chance.choice((f"{name} {step}", None)) for name in "ab" if key not in table or chance.random() < 0.2}
        table[key] = table.get(key, {}) | changed | {"step": step}
        event = {"op": "u", "after": {"a": PLACEHOLDER, "b": PLACEHOLDER, "step": step} | changed}
        if step and chance.random() < 0.1:
            del table[key]
            event = {"op": "d", "after": None}
        put(keyed, key, event, partition=(int(key) + step // 65) % 2, timestamp=step)
        if step % 20 == 19:
            keyed.export()
            assert plain(dict(keyed.rows("_key", "after"))) == plain(table)
            assert (plain(dict(keyed.source.rows("select _key, after from latest(t) where op <> 'd'"))), keyed.source.warnings) == (plain(table), [])
    assert keyed.warnings == []


def test_a_truncate_of_debezium_is_counted(keyed):
    put(keyed, "a", {"op": "c", "after": {"id": 1}})
    put(keyed, None, {"op": "t", "after": None})
    export = keyed.exporter()
    export.catch_up()
    assert export.tally.truncates == 1


def test_a_field_op_of_other_records_deletes_nothing(keyed):
    put(keyed, "a", {"op": "d"})
    keyed.export()
    assert keyed.rows("op") == ["d"]


def test_records_without_keys_are_refused_at_first_and_counted_later(keyed):
    with pytest.raises(SqlError, match="have no keys"):
        keyed.export({"n": 1})
    put(keyed, "a", {"n": 2})
    keyed.export()
    put(keyed, None, {"n": 3})
    export = keyed.exporter()
    export.catch_up()
    assert (keyed.rows("_key", "n"), export.tally.keyless) == ([("a", 2), (None, 3)], 1)


def test_keys_become_bytes_when_one_is_no_text(keyed):
    put(keyed, "a", {"n": 1})
    keyed.export()
    for key in (b"\xff", b"\xfe", b"a"):
        put(keyed, key, {"n": 2})
    keyed.export()
    assert keyed.rows("_key", "n") == [(b"\xff", 2), (b"\xfe", 2), (b"a", 2)]


def test_a_key_that_cannot_be_read_stops_the_export(keyed):
    key_id = keyed.source.register("t-key", "AVRO", '"long"')
    put(keyed, keyed.source.codec.encode(1, key_id), {"n": 1})
    keyed.export()
    put(keyed, b"plain", None)
    with pytest.raises(SqlError, match="cannot tell which row is meant at partition 0, offset 1"):
        keyed.export()


def test_a_table_keeps_its_kind(scene, tmp_path):
    put(scene, "a", {"n": 1})
    scene.export()
    scene.is_upsert = True
    with pytest.raises(SqlError, match="keeps every record; for --upsert, name a new table"):
        scene.export()
    scene.path = str(tmp_path / "keys")
    scene.export()
    scene.is_upsert = False
    with pytest.raises(SqlError, match="keeps one row for each key; add --upsert"):
        scene.export()


def test_a_topic_that_is_created_again_replaces_only_the_rows_of_its_keys(keyed):
    for key in "abc":
        put(keyed, key, {"n": 1})
    keyed.export()
    keyed.source.create("t", 2)
    for key in "adb":
        put(keyed, key, {"n": 2})
    with pytest.raises(GapError):
        keyed.export()
    keyed.export(skips_gap=True)
    put(keyed, "b", None)
    keyed.export()
    assert sorted(keyed.rows("_key", "n")) == [("a", 2), ("c", 1), ("d", 2)]


def test_a_round_reads_and_writes_only_the_files_that_have_its_keys(keyed):
    for part in range(5):
        keyed.source.append("t", [Record(0, 1000, f"{number}-{part}".encode(), b'{"n": 0}') for number in range(20)])
        keyed.export()
    before = set(live_files(LocalStore(keyed.path)))
    put(keyed, "3-0", {"n": 1})
    put(keyed, "3-4", None)
    keyed.export()
    metrics = next(iter(DeltaTable(keyed.path).history(1)))["operationMetrics"]
    assert (metrics["num_target_files_scanned"], len(before - set(live_files(LocalStore(keyed.path))))) == (2, 2)
    assert len(keyed.rows("n")) == 99


def test_the_log_is_cleaned_up_although_no_files_are_merged(keyed):
    settings = {"delta.checkpointInterval": "3", "delta.logRetentionDuration": "interval 0 seconds"}
    DeltaTable.create(keyed.path, pa.schema({"n": pa.int64()}), configuration=settings)
    for number in range(8):
        put(keyed, "a", {"n": number})
        keyed.export()
    assert not Path(keyed.path, f"_delta_log/{1:020}.json").exists()
    assert (keyed.rows("n"), keyed.lake.position.offsets) == ([7], (8, 0))


@pytest.mark.parametrize("seed", range(20))
def test_ranges_cover_every_offset(seed):
    chance = random.Random(seed)
    offsets = sorted(chance.sample(range(10_000), chance.choice((1, 2, 32, 33, 500))))
    ranges = files.covering_ranges(pa.array(offsets))
    assert len(ranges) <= files.RANGES_MAX
    assert all(any(first <= one <= last for first, last in ranges) for one in offsets)


class Writer:
    """Writes records whose fields change their types, and remembers those that are committed. Keys move between partitions."""

    def __init__(self, source, chance):
        self.records = {}
        self._source = source
        self._chance = chance
        self._now_ms = 0
        self._numbers = ["1", "7"]
        self._lists = ["[]"]

    def step(self):
        chance = self._chance
        self._numbers += chance.choice([[]] * 4 + [["10.5"], ["9007199254740993"], ["0.12345678901234567891"], ['"text"']])
        self._lists += chance.choice([[]] * 4 + [['[{"x": 1}]'], ['[{"x": 2.5, "y": true}]']])
        self._now_ms += chance.choice((1, DAY_MS // 2))
        partition = chance.randrange(2)
        start = self._source.partitions["t"][partition].end
        records = [self._record() for _ in range(chance.choice((1, 5, 600)))]
        is_aborted = chance.random() < 0.15
        self._source.append("t", records, partition, aborted=is_aborted)
        self.records |= {} if is_aborted else {(partition, start + index): one for index, one in enumerate(records)}

    def _record(self):
        chance = self._chance
        value = f'{{"n": {chance.choice(self._numbers)}, "l": {chance.choice(self._lists)}, "f{chance.randrange(4)}": "x"}}'
        return Record(0, self._now_ms, str(chance.randrange(40)).encode(), None if chance.random() < 0.2 else value.encode())

    def newest(self):
        by_key = {one.key: (place, one) for place, one in self.records.items()}
        return {place: one for place, one in by_key.values() if one.value is not None}


def plain(value):
    """Without nulls, and with numbers as decimals."""
    if isinstance(value, dict):
        return {name: plain(item) for name, item in value.items() if item is not None}
    if isinstance(value, list):
        return list(map(plain, value))
    return Decimal(str(value)) if isinstance(value, int | float) and not isinstance(value, bool) else value


def check_table(scene, wanted):
    rows = read_rows(LocalStore(scene.path))
    assert Counter((row["_partition"], row["_offset"]) for row in rows) == Counter(wanted.keys())
    is_json = scene.types().get("n") == "string"
    for row in rows:
        record = wanted[row["_partition"], row["_offset"]]
        assert (row["_key"], row["_tombstone"]) == (record.key.decode(), record.value is None)
        fields = {name: value for name, value in row.items() if name[0] != "_" and value is not None}
        if is_json and "n" in fields and (fields["n"] != "text"):
            fields["n"] = json.loads(fields["n"], parse_float=Decimal)
        written = plain(json.loads(record.value or b"{}", parse_float=Decimal))
        assert plain(fields) == written or (row["_raw"]["value"] == record.value and plain(fields).items() <= written.items()), row
    return rows


@pytest.mark.parametrize("seed", range(examples(8)))
def test_exports_that_widen_partition_upsert_and_die_give_the_rows_of_a_plain_model(scene, monkeypatch, seed):
    chance = random.Random(seed)
    scene.is_upsert = seed % 2 == 0
    by_day = seed % 4 < 2
    monkeypatch.setattr(rounds, "COMMIT_BYTES", chance.choice((1, 1 << 20)))
    monkeypatch.setattr(spool, "MEMORY_BYTES", chance.choice((1, 1 << 20)))
    monkeypatch.setattr(files, "MERGED_FILES_MIN", 2)
    monkeypatch.setattr(rounds, "MERGED_FILES_MIN", 2)
    writer = Writer(scene.source, chance)
    exports = [scene.exporter(by_day), scene.exporter(by_day)]
    flushing = delta._flushing
    is_calm = False

    def disturbed(table):
        """Comes right before each commit."""
        nonlocal is_calm
        event = "none" if is_calm else chance.choice(("none", "none", "none", "die", "overtake"))
        if event == "die":
            raise KilledError
        if event == "overtake":
            is_calm = True
            writer.step()
            exports[1].catch_up()
            is_calm = False
        return flushing(table)

    monkeypatch.setattr(delta, "_flushing", disturbed)
    for _ in range(10):
        for _ in range(chance.choice((1, 3))):
            writer.step()
        chance.shuffle(exports)
        try:
            exports[0].catch_up()
        except KilledError:
            exports[0] = scene.exporter(by_day)
    is_calm = True
    exports[0].catch_up()
    wanted = writer.newest() if scene.is_upsert else writer.records
    rows = check_table(scene, wanted)
    if scene.is_upsert:
        assert sorted((row["_partition"], row["_offset"]) for row in rows) == scene.source.rows(
            "select _partition, _offset from latest(t) order by all"
        )
    if by_day:
        assert {(day - moment.date()).days for day, moment in scene.rows("_day", "_timestamp")} == {0}
    scene.rebuild(by_day=by_day)
    assert [row["_error"] for row in check_table(scene, wanted) if row["_error"]] == []
