"""The one installation that all tests of the wheel share."""

import fcntl
import os
import subprocess
import sys

import pytest

from tests.packaging.build import PINNED, clean_environment


@pytest.fixture(scope="session")
def installed(wheel, tmp_path_factory):
    """The `bin` directory of a new virtual environment, outside the checkout, with the wheel and its dependencies. pytest's workers share it."""
    folder = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        folder = folder.parent
    home = folder / "environment"
    with open(folder / "environment.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (home / "complete").exists():
            install(wheel, home)
            (home / "complete").touch()
    return home / "bin"


def install(wheel, home):
    subprocess.run([sys.executable, "-m", "venv", "--clear", "--without-pip", home], check=True)
    pip = [sys.executable, "-m", "pip", "--python", home / "bin" / "python"]
    subprocess.run([*pip, "install", "--quiet", "--no-compile", f"{wheel}[profile]"], cwd=home, env=clean_environment(**PINNED), check=True)
