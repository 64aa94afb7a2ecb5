"""`make test-newcomer`: an ordinary user follows the tutorial outside the checkout, with the newest dependencies and each supported Python.

The git URL has the last commit of this checkout. Only the ports differ from the page, because the usual ones may be taken.
"""

import json
import os
import pwd
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from chronik._packages import CHECKOUT
from tests.packaging import conda
from tests.packaging.build import turn_to_build
from tests.support.examples import some
from tests.support.needs import lacking
from tests.systems import tutorial
from tools import wheels
from tools.harness.newcomer import GIT, newcomer
from tools.harness.ports import free_base

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(1800)]
PYTHONS = re.findall(r"Programming Language :: Python :: (3\.\d+)", (CHECKOUT / "pyproject.toml").read_text())
INSTALLATIONS = [*((python, "wheel", "uv") for python in PYTHONS), *((python, "git", "pip") for python in some(PYTHONS[::-1]))]
PAGE = tutorial.PAGE
(LATER_LIBRARIES,) = re.findall(r"^pip install (duckdb.*)$", PAGE, re.MULTILINE)


@pytest.fixture(scope="module", params=PYTHONS)
def python(request):
    """In a folder that every user may read."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        try:
            yield str(conda.python(request.param, Path(folder)))
        except conda.UnavailableError as error:
            lacking(str(error))


@pytest.fixture(scope="module")
def pure_wheel(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    with turn_to_build():
        source = wheels.build(CHECKOUT, "sdist", sys.executable, folder)
    return str(wheels.build(source, "wheel", sys.executable, folder))


def follow_the_tutorial(user):
    base = free_base([10 * node + offset for node in range(3) for offset in (0, 1, 5, 6, 7)])
    tutorial.save_files(user.project)
    with user.start("chronik", "dev", "--format", "json", "--kafka-port", str(base), "--admin-port", str(base + 5)) as cluster:
        try:
            user.variables["CHRONIKCTL_BOOTSTRAP_SERVERS"] = json.loads(cluster.stdout.readline())["bootstrap_servers"]
            user.variables["CHRONIKCTL_ADMIN"] = f"127.0.0.1:{base + 5}"
            user.variables["CHRONIK_URL"] = f"chronik://127.0.0.1:{base}"
            tutorial.follow(user.start, lambda command: user.run("sh", "-c", command))
        finally:
            cluster.send_signal(signal.SIGINT)
    logs = [file.read_text() for file in user.project.glob("chronik-dev/node-*/node.log")]
    assert len(logs) == 3
    for log in logs:
        assert "Traceback" not in log and "DeprecationWarning" not in log, log
        assert "To compile them" not in log


@pytest.mark.parametrize(("python", "source", "installer"), INSTALLATIONS, indirect=["python"])
def test_the_tutorial_works(python, source, installer, request, capsys):
    account = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
    with newcomer(account) as user:
        assert user.run("id", "-u").strip() != "0"
        requirement = user.receive(GIT if source == "git" else request.getfixturevalue("pure_wheel"))
        cost = user.install(python, installer, requirement, *tutorial.LIBRARIES.split())
        with capsys.disabled():
            print(f"\n{user.run('python', '--version').strip()}, {installer}, {source}: {cost}, {user.size()}")
        user.run(*(("uv", "pip") if installer == "uv" else ("pip",)), "install", *LATER_LIBRARIES.split())
        follow_the_tutorial(user)


def test_the_benchmark_of_the_installation_runs():
    command = [sys.executable, "-m", "benchmarks.install", "--installers", "uv"]
    assert "tests passed after" in subprocess.check_output(command, cwd=CHECKOUT, text=True)
