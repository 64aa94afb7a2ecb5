"""A pytest plugin that marks the tests which are `quick` or `slow`, and those of the `gate` that every change must pass (docs/adr/0100).

`tests/quick.py` selects the quick tests. The gate has all tests that are not slow or long. Of the slow ones, it has the simulator, the properties,
the releases, and every test that docs/reference/contract.md cites.
"""

import functools
import os
import re
from pathlib import Path

import pytest

from tests import quick

TESTS = Path(__file__).parent
CONTRACT = TESTS.parent / "docs/reference/contract.md"
FOLDERS_WITH_NODES = ("integration/", "packaging/", "releases/", "testing/", "topics/", "containers/")
FOLDERS_OF_THE_GATE = ("simulation/", "property/", "releases/")
SLOW_FILES = {
    "integration/test_backup.py",
    "integration/test_backup_commands.py",
    "integration/test_backup_model.py",
    "integration/test_benchmarks.py",
    "integration/test_catching_up.py",
    "integration/test_chaos.py",
    "integration/test_command_lines.py",
    "integration/test_compaction.py",
    "integration/test_console.py",
    "integration/test_diagnostics.py",
    "integration/test_fetch_without_room.py",
    "integration/test_first_moments.py",
    "integration/test_forced_recovery.py",
    "integration/test_growing.py",
    "integration/test_health.py",
    "integration/test_hostile_clients.py",
    "integration/test_hostile_requests.py",
    "integration/test_joining.py",
    "integration/test_kraft_ctl.py",
    "integration/test_large_batches.py",
    "integration/test_lifecycle.py",
    "integration/test_live.py",
    "integration/test_live_page.py",
    "integration/test_membership.py",
    "integration/test_metadata_snapshots.py",
    "integration/test_operations.py",
    "integration/test_other_systems.py",
    "integration/test_programs.py",
    "integration/test_rest_steps.py",
    "integration/test_restore.py",
    "integration/test_restore_shares.py",
    "integration/test_scaling.py",
    "integration/test_server_properties.py",
    "integration/test_throttling.py",
    "integration/test_transactions.py",
    "integration/test_tutorial.py",
    "integration/test_two_versions.py",
    "integration/test_workers.py",
    "packaging/test_distribution.py",
    "packaging/test_from_sources.py",
    "packaging/test_install.py",
    "packaging/test_three_machines.py",
    "releases/test_releases.py",
    "simulation/test_replacing.py",
    "simulation/test_tasks.py",
    "simulation/test_undelete.py",
    "testing/test_cleanup.py",
    "testing/test_examples.py",
    "testing/test_sql.py",
}


@functools.cache
def cited():
    """For each file that the guarantees cite, the parts of its tests' names. An empty one stands for all."""
    found = {}
    for module, words in re.findall(r"`([\w/]+)::(\w*)`", CONTRACT.read_text(encoding="utf-8")):
        folder, _, name = module.rpartition("/")
        found.setdefault(f"{folder or 'integration'}/test_{name}.py", set()).add(words)
    return found


def file_of(nodeid):
    """The path of a test's file, below `tests/`."""
    return nodeid.partition("::")[0].removeprefix("tests/")


def has_nodes(file):
    return file.startswith(FOLDERS_WITH_NODES)


def is_cited(item):
    return any(words in item.originalname for words in cited().get(file_of(item.nodeid), ()))


def is_listed(nodeid, entries):
    name = nodeid.partition("::")[2].partition("[")[0]
    return any(file == file_of(nodeid) and words in name for file, _, words in (entry.partition("::") for entry in entries))


def ordinary_tier(nodeid):
    """The tier of a test that is neither slow nor long."""
    if has_nodes(file_of(nodeid)):
        return "quick" if is_listed(nodeid, quick.WITH_NODES) else "medium"
    return "medium" if is_listed(nodeid, quick.LEFT_OUT) else "quick"


def may_have_quick_tests(file):
    if has_nodes(file):
        return any(entry.partition("::")[0] == file for entry in quick.WITH_NODES)
    return file not in SLOW_FILES and file not in quick.LEFT_OUT


def tier_of(item):
    """`quick`, `medium` and `gate` are the tiers of the gate, and only the last of them is slow. The others are `slow` and `long`."""
    file = file_of(item.nodeid)
    needs_wheel = "wheel" in item.fixturenames
    is_slow = file in SLOW_FILES or needs_wheel or item.get_closest_marker("slow")
    if item.get_closest_marker("long"):
        return "long"
    if not is_slow:
        return ordinary_tier(item.nodeid)
    if is_cited(item) or (file.startswith(FOLDERS_OF_THE_GATE) and not needs_wheel):
        return "gate"
    return "slow"


def pytest_ignore_collect(collection_path, config):
    """To import a file only to deselect its tests would cost time in each process."""
    if config.getoption("markexpr") != "quick" or not collection_path.match("test_*.py"):
        return None
    is_left_out = not may_have_quick_tests(collection_path.relative_to(TESTS).as_posix())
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
