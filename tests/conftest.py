"""Marks slow tests, orders the files, builds the wheel, and skips tests that need the sources of modules that run compiled."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from broker.version import running
from tests.examples import examples

pytest_plugins = ["chronik.pytest_plugin", "tests.overhead"]
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # in the background of a shell; tests send Ctrl-C to their programs
    signal.signal(signal.SIGINT, signal.default_int_handler)
GIB = 1 << 30
NEARLY_FULL_BYTES = 6 * GIB
"""A little above what a node keeps free on a large disk."""
SLOW = (
    "integration/test_two_versions.py",
    "integration/test_console.py",
    "integration/test_programs.py",
    "integration/test_server_properties.py",
    "integration/test_scaling.py",
    "releases/test_releases.py",
    "integration/test_backup_model.py",
    "packaging/test_install.py",
    "integration/test_transactions.py",
    "integration/test_hostile_requests.py",
    "integration/test_lifecycle.py",
    "integration/test_large_batches.py",
    "integration/test_chaos.py",
    "integration/test_compaction.py",
    "integration/test_membership.py",
    "integration/test_joining.py",
    "integration/test_metadata_snapshots.py",
    "integration/test_workers.py",
    "integration/test_kraft_ctl.py",
    "integration/test_command_lines.py",
    "integration/test_live.py",
    "integration/test_forced_recovery.py",
    "packaging/test_from_sources.py",
    "packaging/test_distribution.py",
    "packaging/test_three_machines.py",
    "testing/test_examples.py",
    "integration/test_first_moments.py",
    "integration/test_operations.py",
    "integration/test_catching_up.py",
    "integration/test_hostile_clients.py",
    "integration/test_throttling.py",
    "integration/test_growing.py",
    "integration/test_other_systems.py",
    "integration/test_backup.py",
    "integration/test_benchmarks.py",
    "integration/test_fetch_without_room.py",
    "integration/test_health.py",
    "testing/test_cleanup.py",
    "testing/test_sql.py",
    "simulation/test_replacing.py",
    "simulation/test_tasks.py",
    "simulation/test_undelete.py",
    "integration/test_restore.py",
    "integration/test_restore_shares.py",
    "integration/test_backup_commands.py",
    "integration/test_diagnostics.py",
    "integration/test_live_page.py",
    "integration/test_rest_steps.py",
    "integration/test_tutorial.py",
)
"""Files of `make test-slow`, besides the tests that are marked `slow` or need the wheel. The longest run first, to keep all cores busy."""
# No test may fail because the machine is slow, or by chance. `make release-check` asks for new examples.
settings.register_profile("seeded", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=examples(100), derandomize=True)
settings.register_profile("random", settings.get_profile("seeded"), derandomize=False, print_blob=True)
settings.load_profile("random" if os.environ.get("TEST_EXAMPLES") == "random" else "seeded")


def pytest_report_header() -> str:
    return f"hot modules: {running()}"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    """Name a cause that the failed tests show only as timeouts."""
    place = tempfile.gettempdir()
    free_bytes = shutil.disk_usage(place).free
    if exitstatus == pytest.ExitCode.TESTS_FAILED and free_bytes < NEARLY_FULL_BYTES:
        terminalreporter.line(f"Only {free_bytes / GIB:.1f} GiB are free in {place}. On a nearly full disk, nodes are degraded and restores wait.")
        terminalreporter.line("Free some space, or set TMPDIR to a directory on another disk.")


def pytest_itemcollected(item: pytest.Item) -> None:
    if _file(item) in SLOW or _needs_wheel(item):
        item.add_marker(pytest.mark.slow)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=_turn)
    if running() == "interpreted":
        return
    for item in items:
        mark = item.get_closest_marker("interpreted")
        if mark is not None:
            item.add_marker(pytest.mark.skip(reason=f"only of sources: {mark.args[0]}"))


def _turn(item: pytest.Item) -> int:
    name = _file(item)
    return SLOW.index(name) if name in SLOW else len(SLOW)


def _file(item: pytest.Item) -> str:
    return "/".join(item.path.parts[-2:])


def _needs_wheel(item: pytest.Item) -> bool:
    return "wheel" in getattr(item, "fixturenames", ())


@pytest.fixture(scope="session")
def wheel() -> Path:
    """The wheel of these sources with compiled modules. Nodes and tests of this checkout can then use them (CHRONIK_COMPILED=1)."""
    from setup import missing  # imports setuptools, which few tests need
    from tests.packaging.build import build

    lacking = missing()
    if lacking:
        pytest.skip(f"the hot modules cannot be compiled: {lacking}")
    return build()


@pytest.fixture
def second_disk(tmp_path: Path) -> Iterator[Path]:
    """A directory on another real file system than `tmp_path`."""
    others = (place for place in (Path("/dev/shm"), Path("/var/tmp")) if place.is_dir() and place.stat().st_dev != tmp_path.stat().st_dev)
    place = next(others, None)
    if place is None:
        pytest.skip("this machine has no second file system")
    with tempfile.TemporaryDirectory(prefix="chronik-", dir=place) as directory:
        yield Path(directory)
