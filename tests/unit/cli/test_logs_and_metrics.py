"""Format and levels of log lines, histograms, and allocator settings."""

import asyncio
import io
import json
import logging
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.io import allocator
from broker.io.tasks import Tasks
from chronik._base.correlation import correlated
from cli import logs
from cli.config import load
from wal.metrics import Histogram

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def configured():
    root = logging.getLogger()
    before = root.handlers[:], root.level

    def make(levels="info", style="text", timestamps=False, env=None):
        stream = io.StringIO()
        logs.configure(levels, style, timestamps, stream, env or {})
        return stream

    yield make
    root.handlers[:], level = before
    root.setLevel(level)
    for target in logs.TARGETS:
        logging.getLogger(target).setLevel(logging.NOTSET)


def test_text_lines_begin_with_the_time_by_default(configured):
    configured()  # restores the loggers
    stream = io.StringIO()
    logs.configure("info", stream=stream, env={})
    logs.logger(logs.SERVER).info("text")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z \[INFO\] text\n", stream.getvalue())
    assert load({}, {}, None).values["log_timestamps"] is True


def test_lines_begin_with_the_level(configured):
    stream = configured()
    raft = logs.logger(logs.RAFT)
    raft.info("Became leader for term %d", 5)
    raft.debug("Heartbeat sent to follower 2")
    raft.warning("AppendEntries failed")
    raft.error("Seed node 1@node1:9093 unreachable")
    assert stream.getvalue() == "[INFO] Became leader for term 5\n[WARN] AppendEntries failed\n[ERROR] Seed node 1@node1:9093 unreachable\n"


def test_levels_can_be_set_by_target(configured):
    stream = configured("warn,chronik_raft=trace")
    logs.logger(logs.RAFT).log(logs.TRACE, "a")
    logs.logger(logs.CLUSTER).info("b")
    logging.getLogger("asyncio").info("c")
    assert stream.getvalue() == "[TRACE] a\n"


def test_a_message_can_not_forge_a_line(configured):
    stream = configured()
    logs.logger(logs.SERVER).info("client id %s", "x\n[ERROR] fake")
    assert stream.getvalue() == "[INFO] client id x\\n[ERROR] fake\n"


def test_a_message_can_neither_command_a_terminal_nor_fill_the_disk(configured):
    stream = configured()
    logs.logger(logs.SERVER).info("%s", "\0\x1b[2J\x9b" + "x" * 32_767)
    assert stream.getvalue().startswith("[INFO] \\x00\\x1b[2J\\x9bxxx")
    assert stream.getvalue().endswith("x… (32773 characters)\n") and len(stream.getvalue()) < 5_000


def test_json_lines_and_text_lines_with_timestamps(configured):
    stream = configured(style="json")
    try:
        raise ValueError("x")
    except ValueError:
        logs.logger(logs.SERVER).exception("failed")
    content = json.loads(stream.getvalue())
    assert (content["level"], content["target"], content["message"]) == ("ERROR", "chronik_server", "failed")
    assert content["exception"].endswith("ValueError: x")
    stream = configured(timestamps=True)
    logs.logger(logs.SERVER).info("text")
    assert stream.getvalue().endswith("Z [INFO] text\n")


def test_priorities_only_when_the_stream_is_the_journal(tmp_path):
    with (tmp_path / "log").open("w") as stream:
        found = os.fstat(stream.fileno())
        assert logs.writes_to_journal(stream, {"JOURNAL_STREAM": f"{found.st_dev}:{found.st_ino}"})
        assert not logs.writes_to_journal(stream, {"JOURNAL_STREAM": "1:2"})
        assert not logs.writes_to_journal(stream, {})
    assert not logs.writes_to_journal(io.StringIO(), {"JOURNAL_STREAM": "1:2"})
    record = logging.LogRecord("x", logging.ERROR, "", 0, "text", (), None)
    assert logs._Formatter(True, True).format(record) == "<3>[ERROR] text"


def test_level_lists_are_parsed():
    assert logs.parse_levels("chronik_raft=trace, chronik_server=DEBUG,warn") == {"chronik_raft": 5, "chronik_server": 10, "": 30}
    assert logs.parse_levels("chronik_raft") == {"chronik_raft": 5}
    for wrong in ("loud", "=debug", "chronik_raft=loud"):
        with pytest.raises(ValueError, match="log"):
            logs.parse_levels(wrong)


@given(st.lists(st.floats(0, 1e6), max_size=50))
def test_histograms_agree_with_a_simple_count(values):
    histogram = Histogram((1, 10, 100))
    for value in values:
        histogram.observe(value)
    assert histogram.counts == [
        sum(value <= 1 for value in values),
        sum(1 < value <= 10 for value in values),
        sum(10 < value <= 100 for value in values),
        sum(value > 100 for value in values),
    ]
    assert histogram.count == len(values)
    assert histogram.total == pytest.approx(sum(values))


def test_bounds_of_a_histogram_must_ascend():
    with pytest.raises(ValueError, match="ascend"):
        Histogram((2, 1))


def test_allocator_tuning_can_be_switched_off():
    assert allocator.tune({"CHRONIK_ALLOCATOR": "default"}, 1 << 30) is False


@pytest.mark.skipif(sys.platform != "linux", reason="glibc only")
def test_the_allocator_is_tuned_with_glibc():
    assert allocator.tune({}, 1 << 30) is ("CS_GNU_LIBC_VERSION" in os.confstr_names)


UNUSED = """
import re
from pathlib import Path
from broker.io import allocator

def resident_mib():
    return int(re.search(r"VmRSS:\\s+(\\d+)", Path("/proc/self/status").read_text())[1]) // 1024

assert allocator.tune({}, 128 << 20)
before = resident_mib()
blocks = [b"x" * (5 << 20) for _ in range(20)]
full = resident_mib()
del blocks
print(full - before, resident_mib() - before)
"""


@pytest.mark.skipif("CS_GNU_LIBC_VERSION" not in os.confstr_names, reason="glibc only")
def test_a_node_with_a_small_budget_keeps_little_unused_memory():
    done = subprocess.run([sys.executable, "-c", UNUSED], cwd=ROOT, capture_output=True, text=True, check=True)
    full, unused = map(int, done.stdout.split())
    assert unused <= 32 < 90 <= full


PEAKS = """
import os, re
from pathlib import Path
from broker.io import allocator

def resident_mib():
    return int(re.search(r"VmRSS:\\s+(\\d+)", Path("/proc/self/status").read_text())[1]) // 1024

assert allocator.tune({}, 4 << 30)
surplus = allocator.surplus({})
before = resident_mib()
blocks = [b"x" * (200 << 10) for _ in range(1000)]
kept = blocks[::20]
del blocks
after_peak = resident_mib()
for _ in range(allocator.CHECKS):
    surplus.check()
print(after_peak - before, resident_mib() - before)
"""


@pytest.mark.slow
@pytest.mark.skipif("CS_GNU_LIBC_VERSION" not in os.confstr_names, reason="glibc only")
def test_free_memory_between_used_blocks_is_returned():
    done = subprocess.run([sys.executable, "-c", PEAKS], cwd=ROOT, capture_output=True, text=True, check=True)
    after_peak, kept = map(int, done.stdout.split())
    assert kept <= 32 < 180 <= after_peak


def test_memory_is_returned_only_when_it_stays_unused():
    many, few, returned = allocator.SURPLUS_BYTES + 1, allocator.SURPLUS_BYTES, []
    free = iter([many] * (allocator.CHECKS - 1) + [few] + [many] * 2 * allocator.CHECKS)
    surplus = allocator.Surplus(lambda: next(free), lambda: returned.append(1))
    for _ in range(2 * allocator.CHECKS - 1):
        surplus.check()
    assert not returned, "it was used in between"
    surplus.check()
    assert len(returned) == 1
    for _ in range(allocator.CHECKS):
        surplus.check()
    assert len(returned) == 2


def test_a_node_checks_for_surplus_memory_again_and_again():
    calls = []
    allocator.return_surplus({}, lambda seconds, call: calls.append((seconds, call)))
    for _ in range(3):
        calls[-1][1]()
    assert [seconds for seconds, _ in calls] == [allocator.CHECK_INTERVAL_S] * 4
    allocator.return_surplus({"CHRONIK_ALLOCATOR": "default"}, lambda *_: calls.append(()))
    assert len(calls) == 4


def test_a_line_ends_with_its_correlation_id(configured):
    stream = configured()
    with correlated("task-7"):
        logs.logger(logs.SERVER).info("inside")
    logs.logger(logs.SERVER).info("outside")
    assert stream.getvalue().splitlines() == ["[INFO] inside [correlation_id=task-7]", "[INFO] outside"]


async def test_a_correlation_id_does_not_leak_into_other_work(configured):
    stream = configured(style="json")
    log, later = logs.logger(logs.SERVER), asyncio.Event()

    async def say(text, after=None):
        if after is not None:
            await after.wait()
        log.info(text)

    with correlated("mine"):
        asyncio.get_running_loop().call_soon(log.info, "a timer that it has started")
        Tasks(pytest.fail).spawn(say("background work"))
        outliving = asyncio.create_task(say("a task that outlives it", later))
        await asyncio.gather(say("a part of it"))
        await say("itself")
    later.set()
    await outliving
    assert {line["message"]: line.get("correlation_id") for line in map(json.loads, stream.getvalue().splitlines())} == {
        "itself": "mine",
        "a part of it": "mine",
        "a timer that it has started": None,
        "background work": None,
        "a task that outlives it": None,
    }
