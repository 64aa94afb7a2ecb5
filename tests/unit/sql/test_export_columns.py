"""How the columns of an exported table get their types, widen, and are rebuilt."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from deltalake import DeltaTable, Field, Schema
from obstore.store import LocalStore

from chronik._sql.errors import SqlError
from chronik._sql.export import converter, files, rounds
from tests.support.delta_reader import live_files
from tests.unit.sql.scene import Scene

pytestmark = pytest.mark.medium

DAY_MS = 86_400_000
TYPES = [("chronik.types", b"amount=decimal,at=timestamp,day=date,clock=time,id=uuid")]


@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [
        ("10", "10.5", "double"),
        ("9007199254740993", "10.5", "decimal(38,9)"),
        ("10", "18446744073709551617", "decimal(38,0)"),
        ("0.1", "0.1234567890123456789", "decimal(38,19)"),
        ("0.5", "9007199254740993", "decimal(38,9)"),
    ],
)
def test_a_number_widens_its_column_and_the_old_rows_keep_their_values(scene, first, second, kind):
    for number in (first, second, first):
        scene.export(f'{{"n": {number}, "in": [{{"n": {number}}}]}}'.encode())
    assert scene.types()["n"] == kind
    wanted = [Decimal(first), Decimal(second), Decimal(first)]
    assert [(Decimal(str(n)), Decimal(str(inner[0]["n"])), error) for n, inner, error in scene.rows("n", "in", "_error")] == [
        (one, one, None) for one in wanted
    ]
    assert len(scene.warnings) == 1
    assert "n becomes D" in scene.warnings[0]


def test_avro_widens_to_double_and_to_a_larger_scale(scene):
    def price(scale):
        return {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale}

    scene.export(scene.avro({"n": "int", "price": price(2)}, {"n": 1, "price": Decimal("1.25")}))
    scene.export(scene.avro({"n": "double", "price": price(4)}, {"n": 0.5, "price": Decimal("1.2345")}))
    assert scene.rows("n", "price", "_error") == [(1.0, Decimal("1.25"), None), (0.5, Decimal("1.2345"), None)]
    assert scene.types()["price"] == "decimal(38,4)"


def test_a_column_does_not_widen_if_a_stored_value_would_change(scene):
    scene.export({"n": (1 << 53) + 1})
    scene.export({"n": 1e300})
    assert scene.rows("n") == [(1 << 53) + 1, None]
    scene.rebuild()
    assert scene.rows("n", "_error") == [("9007199254740993", None), ("1e+300", None)]


@pytest.mark.parametrize(("silent", "later"), [([], [{"a": 1}]), ([None], [5]), ([[]], [[True]]), ({}, {"a": [1]}), ({"a": []}, {"a": ["x"]})])
def test_a_value_that_says_nothing_fixes_no_type(scene, silent, later):
    scene.export({"v": silent})
    scene.export({"v": silent})
    scene.export({"v": later})
    first = {"a": None} if silent == {} else silent
    assert scene.rows("v", "_error") == [(first, None), (first, None), (later, None)]


def test_first_records_without_fields_fix_no_columns_and_lose_nothing(scene):
    scene.export({}, {"n": None}, {}, b"text")
    scene.export({"n": 1})
    assert scene.rows("n") == [None] * 4 + [1]
    assert scene.rows("_raw")[3]["value"] == b"text"


def test_a_table_that_began_with_text_gets_columns_when_most_records_have_fields(scene):
    scene.source.produce("t", b"hello", key=b"k")
    scene.export()
    export = scene.exporter()
    scene.source.produce("t", {"n": 1}, key=b"l")
    export.catch_up()
    assert (export.tally.unsplit, "_value" in scene.types()) == (1, True)
    scene.export({"m": "x"}, None)
    assert "_value" not in scene.types()
    hello = "k", None, None, {"key": b"k", "value": b"hello"}
    assert scene.rows("_key", "n", "m", "_raw") == [hello, ("l", 1, None, None), (None, None, "x", None), (None, None, None, None)]


def test_a_table_with_much_text_gets_columns_only_by_a_rebuild(scene, monkeypatch):
    monkeypatch.setattr(converter, "TEXTS_MAX", 1)
    scene.export(b"a", b"b")
    scene.export({"n": 1}, {"n": 2}, {"n": 3})
    assert "_value" in scene.types()
    scene.rebuild()
    assert scene.rows("n") == [None, None, 1, 2, 3]


def test_records_without_keys_fix_no_type_for_them(scene):
    scene.export({"n": 1})
    schema_id = scene.source.register("t-key", "AVRO", {"type": "record", "name": "K", "fields": [{"name": "id", "type": "int"}]})
    scene.source.produce("t", {"n": 2}, key=scene.source.codec.encode({"id": 7}, schema_id))
    scene.export()
    assert scene.rows("_key", "_error") == [(None, None), ({"id": 7}, None)]


def test_a_rebuild_keeps_rows_that_the_topic_has_lost_and_fills_those_that_did_not_fit(scene):
    scene.export({"n": 1, "to": {"city": "Ulm"}, "ok": True})
    scene.export({"n": "one", "to": "home", "ok": False})
    scene.source.produce("t", {"n": 2}, key=b"\xff")
    scene.source.produce("t", {"n": 3}, key=b"k")
    scene.export()
    assert scene.rows("n")[:2] == [1, None]
    scene.source.partitions["t"][0].start = 4
    scene.rebuild()
    scene.export({"n": 4.5})
    assert scene.rows("_key", "n", "to", "ok", "_error") == [
        (None, "1", '{"city":"Ulm"}', True, None),
        (None, '"one"', '"home"', False, None),
        (b"\xff", "2", None, None, None),
        (b"k", "3", None, None, None),
        (None, "4.5", None, None, None),
    ]


def test_the_header_of_a_topic_gives_types(scene):
    uuid = "22e64532-39f9-498b-9e29-7dc189d6750d"
    value = {"amount": "2.40", "at": "2026-03-01T10:30:00+01:00", "day": "2026-03-01", "clock": "09:30:00", "id": uuid}
    scene.source.produce("t", value, headers=TYPES)
    scene.export()
    scene.source.produce("t", value | {"amount": str(Decimal(1) / 3)}, headers=TYPES)
    scene.export()
    rest = datetime(2026, 3, 1, 9, 30, tzinfo=UTC), date(2026, 3, 1), "09:30:00.000000", uuid, None
    assert scene.rows("amount", "at", "day", "clock", "id", "_error") == [(Decimal("2.40"), *rest), (Decimal(1) / 3, *rest)]


def test_a_time_that_was_only_null_takes_the_kind_of_its_first_value(scene):
    scene.source.produce("t", {"at": None, "n": 1}, headers=TYPES)
    scene.export()
    scene.source.produce("t", {"at": "2026-03-01T09:30:00"}, headers=TYPES)
    scene.export()
    assert scene.rows("at", "_error") == [(None, None), (datetime(2026, 3, 1, 9, 30), None)]


def test_texts_and_json_keep_their_type_until_a_rebuild(scene):
    """0.5.0 gave a first empty list such a column."""
    tags = pa.field("tags", pa.list_(pa.string()), metadata={"chronik.text": "json"})
    DeltaTable.create(scene.path, pa.schema([pa.field("amount", pa.string()), pa.field("day", pa.string()), tags]))
    scene.export({"amount": "0.1234567890123", "day": "soon", "tags": []})
    scene.source.partitions["t"][0].start = 1
    scene.source.produce("t", {"amount": "2.40", "day": "2026-03-01", "tags": ["a"]}, headers=TYPES)
    scene.export()
    assert scene.rows("amount", "tags")[1] == ("2.40", ['"a"'])
    scene.rebuild()
    assert scene.rows("amount", "day", "tags") == [(Decimal("0.1234567890123"), "soon", []), (Decimal("2.40"), "2026-03-01", ["a"])]


def test_a_hint_types_a_new_column_and_an_old_one_only_by_a_rebuild_that_loses_nothing(scene):
    scene.export({"a": "2.40", "b": "2.40", "c": "n/a", "in": [{"day": "2026-03-01"}]}, types={"a": "decimal(9, 2)", "in.day": "date"})
    scene.export({"a": "2.405", "late": "2026-03-01"}, types={"a": "decimal(9, 2)", "late": "date"})
    assert scene.rows("a", "in", "late") == [(Decimal("2.40"), [{"day": date(2026, 3, 1)}], None), (None, None, date(2026, 3, 1))]
    with pytest.raises(SqlError, match=r"b becomes DECIMAL\(9,2\).*--rebuild"):
        scene.export(types={"b": "decimal(9,2)"})
    version = scene.lake.version
    with pytest.raises(SqlError, match='unchanged, because it would lose a value of c: "n/a"'):
        scene.rebuild(types={"c": "decimal"})
    assert DeltaTable(scene.path).version() == version
    scene.rebuild(types={"a": "decimal(9,3)", "b": "decimal(9,2)"})
    assert scene.rows("a", "b", "_error") == [(Decimal("2.4"), Decimal("2.4"), None), (Decimal("2.405"), None, None)]


def test_columns_that_a_user_has_created_are_filled_whatever_their_case_and_never_widen(scene):
    columns = {"ID": pa.int64(), "unit_price": pa.decimal128(9, 2), "To": pa.struct({"CITY": pa.string()})}
    DeltaTable.create(scene.path, pa.schema(columns))
    scene.export({"id": 1, "unit price": "2.40", "to": {"city": "Ulm"}})
    scene.export({"id": 1.5})
    assert scene.rows("ID", "unit_price", "To") == [(1, Decimal("2.40"), {"CITY": "Ulm"}), (None, None, None)]
    assert "id_1" not in scene.types()


def test_a_table_that_only_takes_appends_is_not_written_again(scene):
    scene.export({"n": 1})
    DeltaTable(scene.path).alter.set_table_properties({"delta.appendOnly": "true"})
    scene.export({"n": 1.5})
    assert scene.rows("n") == [1, None]
    with pytest.raises(SqlError, match="appendOnly"):
        scene.rebuild()


def test_a_rebuild_that_is_overtaken_changes_nothing(scene, monkeypatch):
    scene.export({"n": 1})
    scene.export({"n": "x"})
    other = scene.exporter()
    rebuilding = scene.exporter()
    rewrite = scene.lake.rewrite

    def late(*arguments):
        scene.source.produce("t", {"n": 2})
        other.catch_up()
        rewrite(*arguments)

    monkeypatch.setattr(scene.lake, "rewrite", late)
    with pytest.raises(SqlError, match="Stop its other exports"):
        rebuilding.rebuild()
    assert scene.rows("n") == [1, None, 2]


def test_partitions_by_day_outlast_the_flag_and_a_widening(scene):
    scene.source.produce("t", {"n": 1, "_day": "x"}, timestamp=DAY_MS - 1)
    scene.export(by_day=True)
    scene.source.produce("t", {"n": 1.5}, timestamp=DAY_MS)
    scene.source.produce("t", {"n": 2}, timestamp=-1)
    scene.export()
    assert scene.rows("_day", "n", "_day_1") == [(date(1970, 1, 1), 1, "x"), (date(1970, 1, 2), 1.5, None), (None, 2, None)]
    assert DeltaTable(scene.path).metadata().partition_columns == ["_day"]


def test_a_table_gets_partitions_only_by_a_rebuild(scene):
    scene.export({"n": 1})
    with pytest.raises(SqlError, match=r"not partitioned by day.*--rebuild"):
        scene.export({"n": 2}, by_day=True)
    scene.rebuild(by_day=True)
    scene.export(by_day=True)
    assert (scene.rows("n"), DeltaTable(scene.path).partitions()) == ([1, 2], [{"_day": "1970-01-01"}])


def test_the_small_files_of_each_day_are_merged(scene, monkeypatch):
    monkeypatch.setattr(files, "MERGED_FILES_MIN", 2)
    monkeypatch.setattr(rounds, "MERGED_FILES_MIN", 1)
    for number in range(8):
        for timestamp in (-1, 0, DAY_MS):
            scene.source.produce("t", {"n": number}, timestamp=timestamp)
        scene.export(by_day=True)
    assert len(live_files(LocalStore(scene.path))) <= 9
    assert scene.rows("n") == sorted([*range(8)] * 3)


def test_a_generated_column_is_filled_by_delta(scene):
    day = Field("day", "date", metadata={"delta.generationExpression": "CAST(_timestamp AS DATE)"})
    DeltaTable.create(scene.path, Schema([Field("_timestamp", "timestamp"), day]), partition_by=["day"])
    scene.export({"n": 1, "day": "Monday"})
    scene.export({"n": 1.5})
    scene.export({"n": 2})
    assert scene.rows("day", "n", "day_1") == [(date(1970, 1, 1), 1, "Monday"), (date(1970, 1, 1), 1.5, None), (date(1970, 1, 1), 2, None)]


@pytest.mark.parametrize("name", ["a b#ü?", "100%"])
def test_a_directory_may_have_an_odd_name(tmp_path, name):
    scene = Scene(tmp_path / name)
    scene.export({"n": 1})
    scene.export({"n": 1.5})
    assert [path.name for path in tmp_path.iterdir()] == [name]
    assert (tmp_path / name / "table" / "_delta_log").is_dir()
    assert sorted(n for batch in scene.lake.scan(["n"]) for n in batch["n"].to_pylist()) == [1, 1.5]


def test_a_directory_that_deltalake_cannot_read_is_refused_before_it_is_made(tmp_path):
    with pytest.raises(SqlError, match="because that path has %20"):
        Scene(tmp_path / "a%20b").export({"n": 1})
    assert list(tmp_path.iterdir()) == []
