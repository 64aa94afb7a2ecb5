"""`debug wal-*`: output and exit codes, with a fake `wal.tools.inspect`."""

import json
import sys
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import pytest
from crc32c import crc32c

import wal.tools
from broker.metadata.records import ClusterCreated, encode_records
from broker.partition.state import LogStart, encode_command
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from cli.debug import DumpOptions, dump, plain, stats, verify
from cli.exits import Exit, StartError
from raft.core.membership import encode, simple
from tests.unit.wal.helpers import SMALL, settle
from wal.entry import META_TOPIC_ID, Entry, EntryKind, group_id
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore
from wal.tools.contents import Span
from wal.tools.inspect import FrameInfo, Problem, VerifyReport

GOOD = FrameInfo("wal_0_00000001.log", 4096, 3, 17, "data", 100, 5, 1024, "ok", "07", 0, 0, 17)


@pytest.fixture
def inspect(monkeypatch):
    module = ModuleType("wal.tools.inspect")
    module.report = VerifyReport(2, 10, 4096)
    module.frames = [GOOD]
    module.dump = lambda path, fs, span, shown: iter(module.frames)
    module.Span = Span
    module.stats = lambda path: {"segments": 1, "log_bytes": 2048, "sizes": {"<1KiB": 3}, "terms": [1, 3]}
    module.verify = lambda path, progress: progress(1, 2) or module.report
    monkeypatch.setitem(sys.modules, "wal.tools.inspect", module)
    monkeypatch.setattr(wal.tools, "inspect", module, raising=False)
    return module


def test_dump_prints_a_line_per_frame(inspect, tmp_path, capsys):
    assert dump(tmp_path, "text") == Exit.OK
    line = capsys.readouterr().out
    assert line == (
        "segment=wal_0_00000001.log  position=4096  term=3  index=17  type=data  base_offset=100  record_count=5  size=1024  checksum=ok"
        "  topic_id=07  partition=0  flush=0\n"
    )
    dump(tmp_path, "json")
    assert json.loads(capsys.readouterr().out)["type"] == "data"
    inspect.frames = [GOOD, replace(GOOD, checksum="wrong")]
    assert dump(tmp_path, "text") == Exit.DAMAGE


def test_dump_of_a_new_node_shows_and_follows_what_is_in_the_journal(tmp_path, capsys):
    store = WalStore.open(RealFileSystem(), str(tmp_path), SMALL, lambda chunks: -1)
    meta = store.create_group(group_id(META_TOPIC_ID, 0), "__meta", b"")
    log = store.create_group(group_id(b"t" * 16, 0), "orders", b"")
    created = encode_records([ClusterCreated("abc")])
    for group, kind, payload in (
        (meta, EntryKind.CONFIGURATION, encode(simple([1, 2], [3]))),
        (meta, EntryKind.DATA, created),
        (log, EntryKind.DATA, build_batch([Record(0, 5, b"k", b"v"), Record(1, 6, None, b"\xff")])),
        (log, EntryKind.COMMAND, encode_command(LogStart(1))),
        (log, EntryKind.DATA, bytes(80)),
    ):
        add_entry(group, kind, payload)
    settle(store)
    path = tmp_path / "wal" / "__meta" / "wal_0_00000001.log"
    assert not path.exists()
    assert dump(path, "text", DumpOptions(records=True)) == Exit.OK
    lines = capsys.readouterr().out.splitlines()
    assert [line.split("  type=")[1].split()[0] for line in lines[::2]] == ["configuration", "data"]
    assert lines[1::2] == ["    voters=[1, 2]  learners=[3]", "    type=ClusterCreated  cluster_id=abc"]

    def records():
        return [record for line in capsys.readouterr().out.splitlines() for record in json.loads(line)["records"]]

    topic = tmp_path / "wal" / "orders"
    dump(topic, "json", DumpOptions(records=True))
    first, second, command, bad = records()
    assert (first["offset"], first["key"], first["value"], second["key"], second["value"]) == (0, "k", "v", None, "0xff")
    assert command == {"log_start_offset": 1} and "error" in bad

    def pause():
        if log.last_index > 3:
            raise KeyboardInterrupt
        add_entry(log, EntryKind.DATA, build_batch([Record(0, 5, b"new", b"v")]))
        settle(store)

    assert dump(topic, "json", DumpOptions("offset:1", follow=True, records=True), pause) == Exit.OK
    assert [record.get("key") for record in records()][-1] == "new"
    assert stats(tmp_path, "json") == Exit.OK
    assert [one["entries"] for one in json.loads(capsys.readouterr().out)["partitions"]] == [2, 4]
    store.close()


def test_wrong_limits_are_refused(tmp_path):
    for options in (DumpOptions("x"), DumpOptions("1", "offset:5")):
        with pytest.raises(StartError, match="--from 100 --to 200"):
            dump(tmp_path, "text", options)


def add_entry(log, kind, payload):
    count = 2 if kind == EntryKind.DATA else 0
    log.append([Entry(1, log.last_index + 1, kind, [payload], len(payload), crc32c(payload), log.next_offset, count)])


def test_verify_fails_only_for_damage(inspect, tmp_path, capsys):
    assert verify(tmp_path, "text") == Exit.OK
    assert capsys.readouterr().out == "2 files, 10 frames, 4.0 KiB: no damage\n"
    inspect.report = VerifyReport(2, 10, 4096, [Problem("journal_1", 8192, "half a flush", True)])
    assert verify(tmp_path, "text") == Exit.OK
    assert capsys.readouterr().out.startswith("journal_1, position 8192: torn tail, not acknowledged: half a flush\n")
    inspect.report = VerifyReport(2, 10, 4096, [Problem("wal_0_00000001.log", 12288, "checksum is wrong", False)])
    assert verify(tmp_path, "text") == Exit.DAMAGE
    assert capsys.readouterr().out.startswith("wal_0_00000001.log, position 12288: DAMAGE: checksum is wrong\n")
    assert verify(tmp_path, "json") == Exit.DAMAGE
    assert json.loads(capsys.readouterr().out)["ok"] is False


def test_stats_print_a_tree_or_json(inspect, tmp_path, capsys):
    assert stats(tmp_path, "text") == Exit.OK
    assert capsys.readouterr().out.splitlines() == ["segments: 1", "log_bytes: 2048 (2.0 KiB)", "sizes:", "  <1KiB: 3", "terms:", "  0: 1", "  1: 3"]
    stats(tmp_path, "json")
    assert json.loads(capsys.readouterr().out)["terms"] == [1, 3]


def test_a_missing_path_is_refused():
    with pytest.raises(StartError, match="does not exist"):
        dump(Path("/does/not/exist"), "text")


def test_results_are_converted_to_json_types():
    assert plain({"a": (b"\x01", Path("/x"), Problem("f", 1, "r", True))}) == {
        "a": ["01", "/x", {"file": "f", "position": 1, "reason": "r", "torn_tail": True}]
    }
