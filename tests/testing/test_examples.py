"""Runs the examples of docs/guides/testing.md and its reference in a foreign project with its own `cli` and `broker` packages and no conftest.py.

The project sees Chronik as installed: the package `chronik`, with the broker's packages below it, and the entry point of the pytest plugin.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from benchmarks.ports import free_base

ROOT = Path(__file__).parents[2]
PAGE = "".join((ROOT / "docs" / folder / "testing.md").read_text() for folder in ("guides", "reference"))
EXAMPLES = dict(re.findall(r"```python\n# (test_\w+\.py)\n(.*?)```", PAGE, re.DOTALL))
PACKAGES = ("admin_api", "broker", "cli", "gateway", "raft", "supervisor", "wal")


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory like site-packages with Chronik installed, for PYTHONPATH."""
    site = tmp_path_factory.mktemp("site")
    shutil.copytree(ROOT / "chronik", site / "chronik")
    shutil.copytree(ROOT / "_chronik_kombu", site / "_chronik_kombu")
    (site / "chronik" / "_program").mkdir()
    for package in PACKAGES:
        (site / "chronik" / "_program" / package).symlink_to(ROOT / package)
    distribution = site / "chronik-0.dist-info"
    distribution.mkdir()
    (distribution / "METADATA").write_text("Metadata-Version: 2.1\nName: chronik\nVersion: 0\n")
    groups = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]
    sections = [f"[{group}]\n{name} = {target}\n" for group, points in groups.items() for name, target in points.items()]
    (distribution / "entry_points.txt").write_text("".join(sections))
    return site


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with packages of the same names as the broker's."""
    for package in ("cli", "broker"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text("mine = True\n")
    (tmp_path / "test_names.py").write_text("import broker, cli\n\n\ndef test_names(kafka):\n    assert broker.mine and cli.mine\n")
    return tmp_path


def run_pytest(project: Path, installed: Path, *arguments: str, status: int = 0) -> str:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, (str(installed), os.environ.get("PYTHONPATH"))))}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def test_the_documented_examples_run(project: Path, installed: Path) -> None:
    assert len(EXAMPLES) == PAGE.count("```python") > 10
    for name, text in EXAMPLES.items():
        (project / name).write_text(text.replace("29092", str(free_base([0]))))
    tests = sum(len(re.findall(r"^(?:async )?def test_", text, re.MULTILINE)) for text in EXAMPLES.values())
    assert f"{tests + 1} passed" in run_pytest(project, installed)


def test_a_failure_shows_the_log_and_a_users_fixture_takes_precedence(project: Path, installed: Path) -> None:
    (project / "conftest.py").write_text("import pytest\n\n\n@pytest.fixture\ndef shared_kafka():\n    return 'mine'\n")
    (project / "test_failure.py").write_text("def test_failure(kafka, shared_kafka):\n    assert shared_kafka != 'mine'\n")
    shown = run_pytest(project, installed, "test_failure.py", status=1)
    assert "kafka: end of the log of broker 1" in shown and "This node was started by chronik.testing" in shown
    assert "AssertionError: assert 'mine' != 'mine'" in shown


def test_the_traceback_of_an_error_ends_at_the_line_of_the_test(project: Path, installed: Path) -> None:
    (project / "test_missing.py").write_text("def test_missing(kafka):\n    kafka.records('missing')\n")
    shown = run_pytest(project, installed, "test_missing.py", status=1)
    assert "test_missing.py:2: UnknownTopicError" in shown and "there is no topic 'missing'" in shown
    assert "testing/cluster.py" not in shown and "testing/helper.py" not in shown


def test_a_project_without_brokers_does_not_start_the_helper(project: Path, installed: Path) -> None:
    (project / "conftest.py").write_text("import pytest\n\n\n@pytest.fixture\ndef kafka():\n    return 'mine'\n")
    (project / "test_own.py").write_text(
        "import sys\n\n\ndef test_own(kafka):\n    assert kafka == 'mine' and 'chronik.testing' not in sys.modules\n"
    )
    run_pytest(project, installed, "test_own.py")


def test_marks_add_up_and_are_refused_for_a_shared_broker(project: Path, installed: Path) -> None:
    test = """
import pytest

pytestmark = pytest.mark.chronik(users={"module": "secret"}, tls=True)


@pytest.mark.chronik(users={"test": "secret"})
def test_own(kafka):
    assert kafka.confluent_config()["sasl.username"] == "test" and kafka.ca_file


def test_shared(shared_kafka):
    pass
"""
    (project / "test_marks.py").write_text(test)
    shown = run_pytest(project, installed, "--strict-markers", "test_marks.py", status=1)
    assert "1 passed, 1 error" in shown and "the mark chronik cannot change shared_kafka" in shown


def test_shared_brokers_keep_their_records_from_one_file_to_the_next(project: Path, installed: Path) -> None:
    test = """
def test_shared(shared_kafka, shared_kafka_cluster):
    assert (shared_kafka.nodes, shared_kafka_cluster.nodes) == (1, 3)
    assert shared_kafka.produce("orders", "tea") == {offset}
    assert shared_kafka_cluster.produce("orders", "tea") == {offset}
"""
    (project / "test_first.py").write_text(test.format(offset=0))
    (project / "test_second.py").write_text(test.format(offset=1))
    assert "2 passed" in run_pytest(project, installed, "test_first.py", "test_second.py")


def test_xdist_workers_have_separate_brokers(project: Path, installed: Path) -> None:
    pytest.importorskip("xdist")
    test = """
import pytest


@pytest.mark.parametrize("number", range(20))
def test_orders(number, kafka, shared_kafka):
    for one in (kafka, shared_kafka):
        one.create_topic(f"orders-{number}")
        one.produce(f"orders-{number}", str(number))
        assert [record.value for record in one.records(f"orders-{number}")] == [str(number).encode()]
"""
    (project / "test_many.py").write_text(test)
    assert "20 passed" in run_pytest(project, installed, "-n", "4", "test_many.py")
