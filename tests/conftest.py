"""Seeds the random tests, builds the wheel, and skips tests that need the sources of modules that run compiled."""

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
from chronik.testing import Cluster
from tests.support.conditions import WAIT_S
from tests.support.examples import examples

pytest_plugins = [
    "chronik.pytest_plugin",
    "tests.plugins.overhead",
    "tests.plugins.tiers",
    "tests.plugins.areas",
    "tests.plugins.durations",
    "tests.plugins.leftovers",
]
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # in the background of a shell; tests send Ctrl-C to their programs
    signal.signal(signal.SIGINT, signal.default_int_handler)
GIB = 1 << 30
NEARLY_FULL_BYTES = 6 * GIB
"""A little above what a node keeps free on a large disk."""
WAITING_METHODS = (
    Cluster.records,
    Cluster.wait_for,
    Cluster.async_wait_for,
    Cluster.wait_for_assignment,
    Cluster.run,
    Cluster.async_run,
    Cluster.relay,
)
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


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if running() == "interpreted":
        return
    for item in items:
        mark = item.get_closest_marker("interpreted")
        if mark is not None:
            item.add_marker(pytest.mark.skip(reason=f"only of sources: {mark.args[0]}"))


@pytest.fixture(autouse=True)
def _long_waits_of_test_clusters(request):
    """Their default timeouts suit a user's quiet machine, not one that runs several clusters."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("cluster"):
            for method in WAITING_METHODS:
                if method.__kwdefaults__:
                    patch.setitem(method.__kwdefaults__, "timeout", WAIT_S)
                else:
                    patch.setattr(method, "__defaults__", (*method.__defaults__[:-1], WAIT_S))
        yield


@pytest.fixture(scope="module")
def shared_kafka():
    """The plugin's fixture, but for one file. While a test cluster runs, topics use it instead of the nodes that a later file starts."""
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_kafka_cluster():
    """Like `shared_kafka`, with three nodes."""
    with Cluster(3) as cluster:
        yield cluster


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
