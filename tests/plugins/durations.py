"""A pytest plugin that records the time of each test, and starts the files that take longest first.

Each run appends its tests to build/durations/tests.tsv. `make durations` sums them up by file in tests/durations.tsv, which decides the order.
"""

import csv
import os
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.plugins.tiers import TESTS, file_of, has_nodes, tier_of

RECORDS = TESTS.parent / "build/durations/tests.tsv"
"""Columns: test, tier, result, wall seconds, CPU seconds."""
TABLE = TESTS / "durations.tsv"
"""Columns: file, tier, wall seconds."""
UNKNOWN_S = 60
"""Files that were never measured start early, if they are slow or have nodes."""
ORDINARY = ("quick", "medium")
RESULT = pytest.StashKey[str]()


def read_rows(path):
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.reader(file, delimiter="\t"))


def write_rows(path, rows, mode):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open(mode, encoding="utf-8", newline="") as file:
        csv.writer(file, delimiter="\t", lineterminator="\n").writerows(rows)


def read_table(path):
    return {(file, tier): int(seconds) for file, tier, seconds in read_rows(path)}


def cpu_seconds(with_nodes):
    """Of this process and its children that have ended. Finding those that still run takes longer than most unit tests."""
    times = [os.times()]
    if with_nodes:
        for child in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):  # it has just ended
                times.append(child.cpu_times())
    return sum(one.user + one.system + one.children_user + one.children_system for one in times)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """It comes last, so that only the selected tests count. Those of a file keep their order."""
    table = read_table(TABLE)
    expected_s = Counter()
    for file, tier in {(file_of(item.nodeid), tier_of(item)) for item in items}:
        is_probably_short = tier in ORDINARY and not has_nodes(file)
        expected_s[file] += table.get((file, tier), 0 if is_probably_short else UNKNOWN_S)
    items.sort(key=lambda item: -expected_s[file_of(item.nodeid)])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if not report.passed:
        item.stash[RESULT] = report.outcome
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    with_nodes = has_nodes(file_of(item.nodeid))
    began_s = time.monotonic()
    cpu_before_s = cpu_seconds(with_nodes)
    outcome = yield
    wall_s = time.monotonic() - began_s
    cpu_s = max(0, cpu_seconds(with_nodes) - cpu_before_s)  # the time of a killed node's children is lost
    row = (item.nodeid, tier_of(item), item.stash.get(RESULT, "passed"), f"{wall_s:.3f}", f"{cpu_s:.2f}")
    write_rows(RECORDS, [row], "a")
    return outcome


def update(table, records):
    """The last time in which a test has passed counts, in the tier of that run. Files that have not run keep their times."""
    passed = [(test, tier, float(wall_s)) for test, tier, result, wall_s, _ in read_rows(records) if result == "passed"]
    latest = {test: (tier, wall_s) for test, tier, wall_s in passed}
    measured = Counter()
    for test, (tier, wall_s) in latest.items():
        measured[file_of(test), tier] += wall_s
    recorded = {(file_of(test), tier) for test, tier, _ in passed}
    kept = {key: seconds for key, seconds in read_table(table).items() if key not in recorded}
    merged = kept | dict(measured)
    rows = [(file, tier, round(seconds)) for (file, tier), seconds in merged.items() if is_worth_a_row(table.parent, file, seconds)]
    write_rows(table, sorted(rows), "w")


def is_worth_a_row(folder, file, seconds):
    return (seconds >= 1 or has_nodes(file)) and (folder / file).exists()


def print_sums(table):
    sums = Counter()
    for (file, tier), seconds in read_table(table).items():
        sums[tier, "with nodes" if has_nodes(file) else "without nodes"] += seconds
    for (tier, kind), seconds in sorted(sums.items()):
        print(f"{tier}, {kind}: {seconds} s")


if __name__ == "__main__":
    recorded = Path(sys.argv[1], RECORDS.name) if sys.argv[1:] else RECORDS
    if not recorded.exists():
        raise SystemExit(f"{recorded} does not exist; run `.ci/run` first, or name the folder of another run with FROM")
    update(TABLE, recorded)
    print_sums(TABLE)
