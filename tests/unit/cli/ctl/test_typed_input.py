"""Input of `kraft-ctl` as people type and save it, and its output on a terminal."""

import io
import json
import random
import sys
import time
from datetime import datetime

import pytest

from chronik._kafka.client.settings.addresses import addresses_of
from chronik._kafka.client.settings.contexts import Contexts
from chronik._kafka.records.reader import Record
from chronik._values import lines
from cli.ctl.access import new_password
from cli.ctl.command import Answer, Session, execute
from cli.ctl.data import _print
from cli.ctl.exits import CommandError
from cli.ctl.output import table
from cli.ctl.records import LineParser, partition_for
from cli.ctl.times import local_now, parse_time, show_time
from tests.unit.cli.ctl.support import run

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-32")
HOSTILE = "a\x1b[2J\x9b\r\u202eü"


def parse(row, warn=print):
    return LineParser(5, None, [], None, True, warn).parse(json.dumps(row).encode())


def lines_of(data, raw=False):
    return [line for some in lines.read_lines(io.BytesIO(data), raw) for line in some]


def test_lines_do_not_depend_on_encoding_line_ends_or_chunks(monkeypatch):
    rng = random.Random(1)
    for _ in range(500):
        monkeypatch.setattr(lines, "CHUNK_BYTES", rng.randint(1, 9))
        texts = ["".join(rng.choices(["a", " ", "\rb", "ü", "\u0a0d", "😀"], k=rng.randrange(4))) for _ in range(rng.randrange(5))]
        data = "".join(text + rng.choice(["\n", "\r\n"]) for text in texts).encode(rng.choice(ENCODINGS))
        assert lines_of(data) == [text.encode() for text in texts]
        assert b"\n".join(lines_of(data + b"\n", raw=True)) == data


@pytest.fixture
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def test_a_local_time_has_the_offset_of_its_date(central_europe):
    assert parse_time("2025-01-15T12:00", local_now()) == 1736938800000
    for text in ("2025-07-15T12:00", "2025-07-15 10:00 UTC\r", "2025-07-15 12:00:00 +0200", "1752573600"):
        assert parse_time(text, local_now()) == 1752573600000
    assert parse_time("1d ago", datetime(2025, 3, 30, 12)) == parse_time("2025-03-29T11:00", local_now())
    for text in ("2025-03-30T02:30", "2025-10-26T02:30"):
        with pytest.raises(CommandError, match="clocks change"):
            parse_time(text, local_now())


def test_a_shown_time_is_read_back_and_a_mistyped_one_never_crashes(central_europe):
    rng = random.Random(2)
    for _ in range(1000):
        time_ms = rng.randrange(4 * 10**12)
        text = show_time(time_ms)
        assert parse_time(text, local_now()) == time_ms
        try:
            assert parse_time(text.replace(rng.choice(text), rng.choice("09d-² "))[: rng.randrange(40)], local_now()) >= 0
        except CommandError as error:
            assert error.code == 2
    assert show_time(1 << 62) == str(1 << 62)


@pytest.mark.parametrize("row", [{}, {"key": "k"}, {"id": 1}, {"key": "k", "Value": "v"}, {"schema": {}, "payload": 1}])
def test_foreign_json_is_no_tombstone(row):
    with pytest.raises(CommandError, match='has no "value"'):
        parse(row)


def test_a_dump_of_kcat_is_read_and_other_fields_are_named():
    warnings = []
    row = {"topic": "t", "partition": 2, "offset": 9, "tstype": "create", "ts": 7, "broker": 1, "headers": ["h", None], "key": "k", "payload": "v"}
    assert parse(row, warnings.append) == (Record(0, 7, b"k", b"v", (("h", None),)), 2, None)
    parse({"Key": "k", "value": "v"}, warnings.append)
    assert ["'Key'" in text for text in warnings] == [True]


@pytest.mark.parametrize(
    ("source", "target", "expected", "warned"), [(6, 6, 5, 0), (None, 6, 5, 0), (6, 8, None, 1), (None, 3, 2, 1), (6, 1, None, 0)]
)
def test_partition_of_a_copy(source, target, expected, warned):
    warnings = []
    assert partition_for(parse({"value": "", "partition": 5, "partition_count": source}), target, warnings.append) == expected
    assert len(warnings) == warned


def test_exports_of_other_programs():
    warnings = []
    assert parse({"value": "", "partition": 1.0, "timestamp": 1700000000}, warnings.append).partition == 1
    assert "looks like seconds" in warnings[0]
    assert LineParser(5, None, [], ":", False, print).parse(b" ") is None


def test_addresses():
    found = addresses_of("PLAINTEXT://a:1, b ::1:9092,[::1]:2\r", "servers")
    assert [str(one) for one in found] == ["a:1", "b:9092", "[::1]:9092", "[::1]:2"]
    with pytest.raises(CommandError, match="asks for TLS"):
        Session(servers="SSL://localhost:1").kafka()
    with pytest.raises(CommandError, match="speaks HTTP"):
        Session(admin="ssl://localhost:1").admin()


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_as_windows_saves_them(encoding, node, tmp_path, contexts_file, monkeypatch):
    move, plan = {"topic": "orders", "partition": 0, "replicas": [1]}, tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [move | {"log_dirs": ["any"]}]}), encoding)
    node.responses["/admin/cluster/rebalance"] = [(200, {"id": "1", "what": "moves"})]
    assert run(node, "rebalance", "--execute", str(plan), "--no-wait", "--token", "secret\r", "--throttle", "1MB", "--timeout", "1m")[0] == 0
    assert node.requests[-1][1:] == ("Bearer secret", {"at_a_time": 10, "bytes_per_second": 1 << 20, "moves": [move]})
    contexts_file.parent.mkdir()
    contexts_file.write_text('{"contexts": {"a": {"user": "jörg", "token": null}}}\r\n', encoding)
    assert Contexts(print).named == {"a": {"user": "jörg"}}
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(" pä \r\n".encode(encoding))))
    assert new_password("ann") == " pä "


def test_a_wrong_token_is_not_printed(node):
    code, text = run(node, "user", "list", "--token", "secret\rsecret")
    assert code == 2
    assert "secret" not in text


def test_the_mistake_of_a_certificate_is_named(tmp_path):
    (tmp_path / "ca.pem").write_text("-----BEGIN CERTIFICATE-----", "utf-16")
    with pytest.raises(CommandError, match="UTF-16"):
        Session(access={"tls_ca": str(tmp_path / "ca.pem")}).access()


@pytest.mark.parametrize("terminal", [True, False])
def test_only_terminals_get_escapes(terminal, capsysbinary, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    records = [[(0, Record(0, 0, None, HOSTILE.encode(), ()))]]
    _print(records, "text", [], None, 1)
    execute(lambda: Answer(None, [HOSTILE, *table([{"a": HOSTILE}], {"a": "A"})]), "text")
    assert capsysbinary.readouterr().out.decode().count(r"a\x1b[2J\x9b\r\u202eü" if terminal else HOSTILE) == 3
    _print(records, "json", [], None, 1)
    text = capsysbinary.readouterr().out.decode()
    assert json.loads(text)["value"] == HOSTILE
    assert text.strip().isprintable() == terminal
