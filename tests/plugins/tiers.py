"""A pytest plugin that derives the tier of each test from its marks (docs/adr/0100), and adds the marks `quick` and `gate` for `-m`.

An unmarked test is quick, unless it has real nodes. The gate has all tests that are not slow or long. Of the slow ones, it has the simulator,
the properties, the releases, and every test that docs/reference/contract.md cites.
"""

import functools
import os
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
CONTRACT = TESTS.parent / "docs/reference/contract.md"
FOLDERS_WITH_NODES = ("integration/", "packaging/", "releases/", "containers/")
FOLDERS_OF_THE_GATE = ("simulation/", "property/", "releases/")


@functools.cache
def cited():
    """For each file that the guarantees cite, the parts of its tests' names. An empty one stands for all."""
    found = {}
    for module, words in re.findall(r"`([\w/]+)::(\w*)`", CONTRACT.read_text(encoding="utf-8")):
        folder, _, name = module.rpartition("/")
        found.setdefault(f"{folder}/test_{name}.py", set()).add(words)
    return found


def file_of(nodeid):
    """The path of a test's file, below `tests/`."""
    return nodeid.partition("::")[0].removeprefix("tests/")


def has_nodes(file):
    return file.startswith(FOLDERS_WITH_NODES)


def is_cited(item):
    return any(words in item.originalname for words in cited().get(file_of(item.nodeid), ()))


def tier_of(item):
    """`quick`, `medium` and `gate` are the tiers of the gate, and only the last of them is slow. The others are `slow` and `long`."""
    file = file_of(item.nodeid)
    if item.get_closest_marker("long"):
        return "long"
    needs_wheel = "wheel" in item.fixturenames
    if needs_wheel or item.get_closest_marker("slow"):
        guards_data = is_cited(item) or (file.startswith(FOLDERS_OF_THE_GATE) and not needs_wheel)
        return "gate" if guards_data else "slow"
    if item.get_closest_marker("medium"):
        return "medium"
    if has_nodes(file) and not item.get_closest_marker("smoke"):
        return "medium"
    return "quick"


def pytest_ignore_collect(collection_path, config):
    """Few files with nodes have quick tests. To import the others only to deselect their tests would cost time in each process."""
    if config.getoption("markexpr") != "quick" or not collection_path.match("test_*.py"):
        return None
    file = file_of(collection_path.relative_to(TESTS.parent).as_posix())
    is_left_out = has_nodes(file) and "mark.smoke" not in collection_path.read_text(encoding="utf-8")
    return is_left_out or None  # False would overrule --ignore


def pytest_itemcollected(item):
    tier = tier_of(item)
    if tier == "quick":
        item.add_marker(pytest.mark.quick)
    if tier in ("gate", "slow"):
        item.add_marker(pytest.mark.slow)
    if tier in ("quick", "medium", "gate"):
        item.add_marker(pytest.mark.gate)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """The gate must not pass without a test that a guarantee cites."""
    report = yield
    if report.skipped and os.environ.get("TEST_REQUIRE_CITED") and is_cited(item):
        report.outcome = "failed"
        report.longrepr = f"a guarantee cites this test, so the gate does not skip it: {report.longrepr}"
    return report
