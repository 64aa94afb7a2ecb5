"""`make compiled`: builds source distribution and wheel as `pip install` does, and unpacks the wheel to `.compiled`.

Nodes and tests of this checkout use that copy until a source changes (chronik/_packages.py). Unchanged sources are not built again.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import rmtree

from chronik._packages import BUILT, CHECKOUT, LIBRARY, VARIABLE

HOME = CHECKOUT / ".compiled"
PINNED = {name: str(CHECKOUT / "constraints.txt") for name in ("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT")}
"""Environment in which pip uses the versions of constraints.txt, also to build a wheel."""

_SOURCE = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"


def clean_environment(**more: str) -> dict[str, str]:
    """The environment variables without those through which the installed program could find this checkout."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "CHRONIK_", "VIRTUAL_ENV"))} | more


@contextmanager
def turn_to_build() -> Iterator[None]:
    """For a source distribution: setuptools assembles each in the same directory of the checkout, and then deletes that."""
    with open(CHECKOUT / "setup.py", "rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def build_sources(folder: Path) -> Path:
    """Build the source distribution in the empty `folder`, and return its path."""
    with turn_to_build():
        subprocess.run([sys.executable, "-c", _SOURCE, folder], cwd=CHECKOUT, env=clean_environment(), stdout=subprocess.DEVNULL, check=True)
    return next(folder.glob("*.tar.gz"))


def build() -> Path:
    """Build a wheel of the current sources with compiled modules, and return its path. Prints the output and raises CalledProcessError on failure.

    Another process that builds it is waited for.
    """
    with open(CHECKOUT / ".compiled.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return _build()


def _build() -> Path:
    with tempfile.TemporaryDirectory(prefix=".compiled-", dir=CHECKOUT) as directory:
        new = Path(directory)
        source = build_sources(new)
        former = HOME / source.name
        if (BUILT / LIBRARY).is_file() and former.is_file() and _files(former) == _files(source):
            return next(HOME.glob("*.whl"))
        environment = {**os.environ, **PINNED, VARIABLE: "1"}
        subprocess.run([sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", directory, source], env=environment, check=True)
        wheel = next(new.glob("*.whl"))
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(new)
        rmtree(HOME, ignore_errors=True)
        new.rename(HOME)
    return HOME / wheel.name


def _files(archive: Path) -> dict[str, bytes]:
    """File contents by name, without setuptools' file lists, which depend on earlier builds."""
    with tarfile.open(archive) as opened:
        files = (member for member in opened if member.isfile() and ".egg-info/" not in member.name)
        return {member.name: found.read() for member in files if (found := opened.extractfile(member)) is not None}


if __name__ == "__main__":
    print(f"compiled: {build().relative_to(CHECKOUT)}")
