"""The one reader of a load's files: several that differ, Parquet's types, the dialects of CSV, and each form in which a query names them."""

import os
import random
import re
import shlex
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from chronik._sql.errors import SqlError
from chronik._sql.loading import csv_rows
from tests.support.examples import examples
from tests.support.random_tables import answer, check_stored, random_table

pytestmark = pytest.mark.medium


def parquet(path, columns, **options):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table(columns), path, **options)


@pytest.mark.slow
def test_random_tables_keep_each_cell_and_few_are_refused(load, tmp_path, monkeypatch):
    seeds = range(1000, 1000 + examples(200))
    refused = 0
    for seed in seeds:
        chance = random.Random(seed)
        monkeypatch.setattr(csv_rows, "BLOCK_CHARS", chance.choice((60, 10_000)))
        (tmp_path / str(seed)).mkdir()
        table = random_table(chance, tmp_path / str(seed))
        try:
            try:
                stored = load(table.paths, **table.needed)
            except SqlError as refusal:
                refused += 1
                options = answer(table, str(refusal))
                if options is None:
                    continue
                stored = load(table.paths, **options)
            check_stored(table, stored, load.said)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert refused <= len(seeds) // 10


# -- the forms of a call ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "query",
    [
        "from 'sales/*.parquet'",
        "from 'sales'",
        "from 'sales/*'",
        "select id, total, coupon from read_parquet(['sales/1.parquet', 'sales/' || '2.parquet']) s order by s.id",
        'from read_parquet("sales/*.parquet")',
        "select parquet_scan.* from parquet_scan('sales/**/*.parquet', union_by_name := true)",
        "set variable files = 'sales/?.parquet'; create view v as from READ_PARQUET(getvariable('files')); from v",
        "copy (from 'sales/*.parquet') to 'all.parquet'; from all.parquet",
    ],
)
def test_parquet_files_that_differ_keep_their_values(load, query):
    parquet("sales/1.parquet", {"id": [1], "total": [10]})
    parquet("sales/2.parquet", {"coupon": ["SPRING"], "id": [2], "total": [10.5]})
    Path("sales/_SUCCESS").touch()
    assert load.query(query) == load("sales") == [{"id": 1, "total": 10, "coupon": None}, {"id": 2, "total": Decimal("10.5"), "coupon": "SPRING"}]
    assert load.said == "column coupon is null in the rows of files that lack it, such as sales/1.parquet"


@pytest.mark.parametrize(
    ("options", "wanted"),
    [
        ("delim = ';', header = true", [{"a": "007", "b": "x"}]),
        ("sep => ';', nullstr = ['x'], filename = true", [{"a": "007", "b": None, "filename": "a.data"}]),
        ("names = ['c', 'd'], header = true, all_varchar = true", [{"c": "007", "d": "x"}]),
        ("names = ['c', 'd'], header = false", [{"c": "a", "d": "b"}, {"c": "007", "d": "x"}]),
    ],
)
def test_the_options_of_read_csv_act(load, options, wanted):
    Path("a.data").write_text("a;b\n007;x\n")
    assert load.query(f"from read_csv('a.data', {options})") == wanted
    assert "DuckDB" not in load.said


@pytest.mark.parametrize(
    "query",
    [
        "from main.read_csv('a.csv')",
        "from read_csv('a.csv', columns = {'a': 'int'}, header = true)",
        "create table t (a int); copy t from 'a.csv'; from t",
        "create macro rows_of(path) as table from read_csv(path); from rows_of('a.csv')",
        "from query_table('a.csv')",
        "from read_csv('a.csv', delim = '||', header = true)",
        "from read_csv('a.csv', all_varchar = 'false')",
    ],
)
def test_a_file_that_only_duckdb_reads_is_named(load, query):
    Path("a.csv").write_text("a\n1\n")
    assert load.query(query) == [{"a": 1}]
    assert load.said.startswith("DuckDB reads ")


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs a named pipe")
def test_a_pipe_is_refused_and_not_waited_for(load):
    os.mkfifo("a.csv")
    with pytest.raises(SqlError, match="is no ordinary file"):
        load("*.csv")


def test_a_relation_of_a_file_is_named(load):
    parquet("a.parquet", {"a": [1]})
    for relation in (duckdb.read_parquet("a.parquet").filter("a > 0"), duckdb.sql("from 'a.parquet'")):
        assert load(relation) == [{"a": 1}]
        assert load.said.startswith("DuckDB reads ")


def test_a_folder_has_no_file_that_is_passed_over_in_silence(load):
    parquet("lake/year=2026/part-0", {"n": [1]})
    parquet("lake/_temporary/part-1.parquet", {"n": [2]})
    assert load("lake") == [{"n": 1, "year": "2026"}]
    assert load.said == "lake/_temporary is left out, because its name begins with _"
    assert load.query("from 'lake' where year > 2025") == [{"n": 1, "year": 2026}]
    for name, text in (("a.csv", "have different formats"), ("README.md", "README.md must end in")):
        Path("lake", name).write_text("n\n3\n")
        with pytest.raises(SqlError, match=text):
            load("lake")
    parquet("table/a.parquet", {"n": [1]})
    Path("table/_delta_log").mkdir()
    with pytest.raises(SqlError, match="is a Delta table"):
        load("table")
    with pytest.raises(SqlError, match=r"there is no file b\.parquet"):
        load(["table/a.parquet", "b.parquet"])


def test_names_that_sql_changes_stay_or_are_named(load):
    parquet("a.parquet", {"id": [1], "ID": [2], "": [3], "_offset": [4]})
    assert load.query("from 'a.parquet' where id = 1") == [{"id": 1, "ID": 2, "": 3}]
    assert "_offset is left out" in load.said
    assert load.query("select * exclude (_offset), 5 as more from 'a.parquet'") == [{"id": 1, "ID_1": 2, "_1": 3, "more": 5}]
    assert re.findall("the field '(.*)' is stored as", load.said) == ["ID", ""]


def test_a_null_in_a_json_file_is_no_tombstone(load):
    Path("a.jsonl").write_text('{"a": 1}\nnull\n')
    assert load("a.jsonl") == load.query("from a.jsonl") == [{"a": 1}, None]


# -- Parquet ------------------------------------------------------------------------------------------------------


def test_int96_keeps_far_years_and_nanoseconds(load):
    far = pa.array([datetime(9999, 12, 31)], pa.timestamp("us"))
    fine = pa.array([1], pa.timestamp("ns"))
    parquet("a.parquet", {"far": far, "in": pa.StructArray.from_arrays([fine], ["fine"])}, use_deprecated_int96_timestamps=True, store_schema=False)
    wanted = [{"far": "9999-12-31T00:00:00.000000", "in": {"fine": "1970-01-01T00:00:00.000000001"}}]
    assert load("a.parquet") == load.query("from a.parquet") == wanted
    parquet("b.parquet", {"both": pa.StructArray.from_arrays([far, fine], ["far", "fine"])}, use_deprecated_int96_timestamps=True)
    with pytest.raises(SqlError, match=r"column both of b\.parquet has both nanoseconds and years"):
        load("b.parquet")


def test_types_that_duckdb_or_arrow_would_change(load):
    huge = Decimal("1" * 50 + ".25")
    durations = pa.array([1], pa.duration("ns"))
    parquet("a.parquet", {"huge": pa.array([huge], pa.decimal256(60, 2)), "took": durations, "all": pa.ListArray.from_arrays([0, 1], durations)})
    assert (
        load("a.parquet")
        == load.query("select huge, took, a.all from a.parquet")
        == [{"huge": huge, "took": "PT0.000000001S", "all": ["PT0.000000001S"]}]
    )
    duckdb.sql("copy (select interval '1 month 2 days 3 seconds' as i, uuid '00000000-0000-0000-0000-000000000001' as u) to 'b.parquet'")
    assert load("b.parquet") == load.query("from b.parquet") == [{"i": "P1M2DT3.000000000S", "u": "00000000-0000-0000-0000-000000000001"}]
    for value, text in (("1::variant", "VARIANT"), ("[interval 1 day]", "intervals inside")):
        duckdb.sql(f"copy (select {value} as v) to 'c.parquet'")
        with pytest.raises(SqlError, match=text):
            load("c.parquet")


def test_types_that_have_no_common_one_stay_or_are_refused(load):
    parquet("a/1.parquet", {"x": pa.array([0.1], pa.float32()), "y": [date(2026, 3, 1)]})
    parquet("a/2.parquet", {"x": [0.2], "y": [{"z": 1}]})
    assert load("a") == [{"x": Decimal("0.1"), "y": "2026-03-01"}, {"x": Decimal("0.2"), "y": {"z": 1}}]
    for first, second, text in (([2**53 + 1], [0.5], "column x of b/1.parquet does not fit"), (["a"], [b"a"], "column x has the types")):
        parquet("b/1.parquet", {"x": first})
        parquet("b/2.parquet", {"x": second})
        with pytest.raises(SqlError, match=text):
            load("b")


# -- CSV ----------------------------------------------------------------------------------------------------------


def test_a_comma_in_a_name_is_no_delimiter(load):
    assert load.csv("city, state\tshops\nAustin, TX\t5\n", "a.tsv") == [{"city, state": "Austin, TX", "shops": 5}]
    assert load.csv('a,"b;c"\n1,"x;y"\n') == [{"a": 1, "b;c": "x;y"}]
    prices = "Artikel;Preis, netto\r\nSchraube;1,50\r\nMutter;2,75\r\n"
    with pytest.raises(SqlError, match="delimiter=, or delimiter=;"):
        load.csv(prices)
    assert (
        load.csv(prices + "Nagel;3\r\nDübel;4\r\n")[0]
        == load.csv(prices, delimiter=";")[0]
        == {"Artikel": "Schraube", "Preis, netto": Decimal("1.5")}
    )
    with pytest.raises(SqlError, match="delimiter=tab or delimiter=,"):
        load.csv("city, state\nAustin, TX\n", "a.tsv")


def test_a_tsv_file_without_tabs_is_split_with_a_warning(load):
    assert load.csv("id,name\n1,Ada\n", "a.tsv") == [{"id": 1, "name": "Ada"}]
    assert load.said.startswith("a.tsv has no tabs, so it is split at ','")


@pytest.mark.parametrize(
    ("text", "kind", "stored"),
    [
        ("9999-12-31", "DATE", "9999-12-31"),
        ("2026-01-02 10:00", "TIMESTAMP", "2026-01-02T10:00:00.000000"),
        ("0001-01-02T10:00:00.5", "TIMESTAMP", "0001-01-02T10:00:00.500000"),
        ("2026-01-02T10:00:00+02:00", "TIMESTAMP WITH TIME ZONE", "2026-01-02T08:00:00.000000Z"),
        ("2026-01-02 10:00:00-0230", "TIMESTAMP WITH TIME ZONE", "2026-01-02T12:30:00.000000Z"),
        ("10:00:01", "TIME", "10:00:01.000000"),
        *((text, "VARCHAR", text) for text in ("01/02/2026", "0000-00-00", "2026-02-30", "25:00", "2026-01-02T10:00:00.123456789")),
    ],
)
def test_read_csv_and_read_json_give_iso_times_their_types(load, text, kind, stored):
    Path("a.csv").write_text(f"id,t\n1,{text}\n2,\n")
    Path("a.jsonl").write_text(f'{{"a b": [{{"t": "{text}", "any": null}}]}}\n{{}}\n')
    for table in ("read_csv('a.csv')", """(select "a b"[1].t as t from read_json('a.jsonl'))"""):
        assert load.query(f"select t, typeof(t) as kind from {table}") == [{"t": stored, "kind": kind}, {"t": None, "kind": kind}]
        assert ("has times" in load.said) == (stored != text)
    for query, options in (("'a.csv'", {}), ("read_csv('a.csv', all_varchar = true)", {}), ("read_csv('a.csv')", {"text": "t"})):
        assert load.query(f"from {query}", **options)[0]["t"] == text


def test_one_other_text_keeps_a_column_of_dates_as_it_is(load):
    Path("a.csv").write_text("id,day\n" + "1,2026-01-02\n" * 30_000 + "2,soon\n")
    assert load.query("select max(day) as day from read_csv('a.csv')") == [{"day": "soon"}]


def test_a_folder_with_a_date_is_a_date_in_a_query(load):
    parquet("sales/day=2026-01-02/1.parquet", {"id": [1]})
    assert load.query("select day, year(day) as year from 'sales/*/*.parquet'") == [{"day": "2026-01-02", "year": 2026}]


@pytest.mark.parametrize(
    ("content", "options", "wanted"),
    [
        ('a,b\n"say \\"x\\"","C:\\new\\\\"\n', {"escape": "\\"}, ['say "x"', "C:\\new\\"]),
        ("'a','b'\n'x,''y''',\"\n", {"quote": "'"}, ["x,'y'", '"']),
        ('a\tb\n"x" y\t"z"\n', {"quote": "none"}, ['"x" y', '"z"']),
        ("a\tb\nx\\ty\\nz\t\\N\n", {"quote": "none", "escape": "\\", "null": "\\N"}, ["x\ty\nz", None]),
        ("a,b\nx\n", {"short_rows": "null"}, ["x", None]),
        ('a,b\n"",\n', {}, ["", None]),
        ('a,b\n"x\n"",""\n",\n', {}, ['x\n","\n', None]),
        ('a,b\n"",\n\n', {}, ["", None]),
        ('a,b\nx,""\n', {"null": ""}, ["x", None]),
    ],
)
def test_quotes_escapes_and_short_rows(load, content, options, wanted):
    assert load.csv(content, **options) == [dict(zip("ab", wanted, strict=True))]
    assert load.said == ""


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ('a,b\n"say \\"x\\"",y\n', "escape=\\"),
        ("'a','b'\n'x','y'\n", "quote=\\'"),
        ('a\tb\n"x" y\tz\n', "quote=none"),
        ("a,b\nx\n", "short_rows=null"),
    ],
)
def test_a_refusal_names_the_option(load, content, text):
    with pytest.raises(SqlError, match=re.escape(text)):
        load.csv(content)


@pytest.mark.parametrize(
    ("cells", "wanted"),
    [
        (["1,234,567", "1,234", "5"], [1234567, 1234, 5]),
        (["1.234.567", "1.234"], [1234567, 1234]),
        (["1.25E7", "1.0E-5", "3.5"], [Decimal("12500000.0"), Decimal("0.00001"), Decimal("3.5")]),
        (["1,25E+07", "0,5"], [Decimal("12500000.0"), Decimal("0.5")]),
        (["99999", "1e+05", "123456789012345678", ""], [99999, 100000, 123456789012345678, None]),
        (["-6.39651E-05", "9.531978640547919"], [Decimal("-0.0000639651"), Decimal("9.531978640547919")]),
        (["12E3", "7E10"], ["12E3", "7E10"]),
        (["1", "Once upon \na time", "7"], ["1", "Once upon \na time", "7"]),
    ],
)
def test_numbers_as_programs_write_them(load, cells, wanted):
    found = [row["a"] for row in load.csv("k,a\n" + "".join(f'x,"{cell}"\n' for cell in cells))]
    assert (found, list(map(type, found))) == (wanted, list(map(type, wanted)))


def test_one_refusal_names_all_doubts_and_its_options_settle_them(load):
    content = 'country,size,"price, net",count,share\nNA,NA,$5,"1,234",-\nDE,2,6,n/a,0.5\nTotal,2,11,"1,234",0.5\n'
    with pytest.raises(SqlError) as caught:
        load.csv(content)
    *doubts, advice = str(caught.value).splitlines()
    assert [re.search("column (.*): '|totals", one)[1] for one in doubts] == ["size", "price, net", "count", "count", "share", None]
    options = dict(word.split("=") for word in reversed(shlex.split(advice)) if "=" in word)
    assert load.csv(content, **options) == [
        {"country": "NA", "size": None, "price, net": "$5", "count": 1234, "share": None},
        {"country": "DE", "size": 2, "price, net": "6", "count": None, "share": Decimal("0.5")},
    ]


@pytest.mark.parametrize(
    ("content", "options", "text"),
    [
        ("country,n\nNA,NA\nDE,1\n", {"null": "NA"}, "column country has texts, of which NA is stored as null (a.csv, line 2)"),
        ("a\nx\n\ny\n", {}, "rows without any value are left out: 1, the first in line 3"),
        ("a,b\nx,y\n\n,\n,\n", {}, "rows without any value are left out: 2, the first in line 4"),
        ('a\tb\n"x"\ty\n', {}, "the quotes around cells are removed"),
        ('"a","b"\n"x",""\n', {}, '"" is stored as an empty text in b'),
        ("a,b\nx,1\ny,2\nz,16a\n", {}, "column b stays text, because '16a' is no number (a.csv, line 4)"),
        ("a,,c\nx,y,z\n", {"skip": 0}, "columns without a name are called column2"),
    ],
)
def test_what_is_assumed_is_said(load, content, options, text):
    load.csv(content, **options)
    assert len(load.said.splitlines()) == 1
    assert text in load.said


def test_files_of_different_countries_do_not_decide_for_each_other(load):
    Path("b.csv").write_text("k,n\nx,1.5\n")
    Path("c.csv").write_text("n;k\n1.234;y\n")
    with pytest.raises(SqlError, match=r"c\.csv, line 2, column n"):
        load("*.csv")


@pytest.mark.parametrize("texts", [["250.0", "1.25", "7"], ["1e+05", "3"], ["TRUE", "false"], ["007", "7"]])
def test_a_key_is_the_text_of_the_file(load, texts):
    wanted = [text.encode() for text in texts]
    load.csv("id,n\n" + "".join(f"{text},1\n" for text in texts), key=["id"])
    assert load.keys == wanted
    load.query("from a.csv", ["id"])
    assert load.keys == wanted


def test_a_key_is_the_number_of_a_json_file_as_it_is_written(load):
    Path("a.jsonl").write_text('{"id": 250.0}\n{"id": 1.25}\n{"id": 7}\n')
    assert load("a.jsonl", ["id"]) == [{"id": 250}, {"id": Decimal("1.25")}, {"id": 7}]
    assert load.keys == [b"250.0", b"1.25", b"7"]
