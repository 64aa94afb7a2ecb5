"""What `chronik sql` prints."""

import csv
import io
import json
from decimal import Decimal

import pytest

from cli.ctl.exits import Exit
from cli.ctl.sql_running import run_statements

pytestmark = pytest.mark.area("commands")


@pytest.fixture
def run(source, capsys):
    def run(query, output_format="text"):
        code = run_statements(source.engine(), query, output_format)
        return code, *capsys.readouterr()

    return run


def test_a_table_aligns_numbers_and_escapes_control_characters(source, run):
    source.produce("t", {"s": "日本", "n": 5, "last": "\x1b[2J\n"}, {"n": 1234, "last": ""})
    assert run("select s, n, last from t") == (Exit.OK, "s        n  last\n日本     5  \\x1b[2J\\n\nNULL  1234  \n", "")


def test_csv_tells_null_from_the_empty_text(source, run):
    texts = ["a,b", 'say "hi"', "two\r\nlines", "007"]
    source.produce("t", *({"a,": one} for one in [*texts, "", None]))
    _, output, _ = run('select "a,", 1 b from t', "csv")
    assert list(csv.reader(io.StringIO(output, newline="")))[:5] == [["a,", "b"], *([one, "1"] for one in texts)]
    assert output.endswith('\n"",1\n,1\n')


def test_json_has_all_digits_and_is_valid(source, run):
    source.produce("t", b'{"o": {"any": 1.000000000000000000001, "it\'s": [0.12345678901234567890, null]}}', b'{"o": {"any": "x"}}', b"{}")
    _, output, _ = run("select o, 'nan'::double a, 0.1::float a, '\\xFF'::blob b, map {1: [true]} m, _timestamp t, []::int[] e from t", "json")
    first, second, third = (json.loads(line, parse_float=Decimal, parse_constant=pytest.fail) for line in output.splitlines())
    assert first.pop("o") == {"any": Decimal("1.000000000000000000001"), "it's": [Decimal("0.1234567890123456789"), None]}
    assert first == {"a": "NaN", "a_1": Decimal("0.1"), "b": "/w==", "m": {"1": [True]}, "t": "1970-01-01 00:00:01+00", "e": []}
    assert (second["o"], third["o"]) == ({"any": "x", "it's": None}, None)


def test_only_queries_print_a_heading_without_rows(source, run):
    source.produce("t", {"n": 1})
    assert run("create table u as from t limit 0; drop table u; set threads = 1; select n from t where n = 2", "csv")[1].splitlines()[-1] == "n"
    assert run("set threads = 1")[1] == ""
    assert "\\n" not in run("explain from t")[1]


def test_the_exit_code_is_withheld_if_misfits_are_not_in_sight(source, run):
    source.produce("t", {"n": 1}, {"n": 2}, b"x", b"y")
    code, output, errors = run("select sum(n) s from t", "csv")
    assert (code, output) == (Exit.FAILED, "s\n3\n")
    assert errors.startswith("warning: 2 records of t do not fit its columns. The first is at partition 0, offset 2")
    assert run("select sum(n) from t where _error is null")[0] == run("select count(*) from t")[0] == Exit.OK


def test_an_error_after_some_rows_is_reported(source, run):
    source.produce("t", *({"s": str(number)} for number in range(3000)), {"s": "x"})
    with pytest.raises(Exception, match="Could not convert string 'x'") as caught:
        run("select s::int from t")
    assert caught.value.code in (Exit.USAGE, Exit.FAILED)
