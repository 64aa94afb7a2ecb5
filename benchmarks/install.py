"""Seconds and megabytes from an empty folder to the first passed tests: `python -m benchmarks.install`.

Each row makes a virtual environment with an empty cache, installs Chronik, pytest and httpx2, and runs the tests of the tutorial. Chronik comes
from a git URL with the last commit of this checkout, or from a wheel. The CPU time is that of all processes; the elapsed time includes the downloads.
The size is that of the environment before the test, in which only pip has written bytecode.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from tests.systems import tutorial
from tools.harness.newcomer import GIT, newcomer, spent

INSTALLERS = ("uv", "pip")


def measure(python: str, installer: str, source: str) -> str:
    """Return one row."""
    with newcomer() as user:
        tutorial.save_files(user.project)
        requirement = user.receive(source)
        start = spent()
        installation = user.install(python, installer, requirement, *tutorial.LIBRARIES.split())
        size = user.size()
        user.run("pytest")
        total = spent().since(start)
        version = user.run("python", "--version").strip()
    return f"{version}, {installer}, {Path(source).name}: installed with {installation}, {size}; tests passed after {total}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pythons", nargs="+", default=[sys.executable], help="paths of interpreters; default: this one")
    parser.add_argument("--installers", nargs="+", choices=INSTALLERS, default=INSTALLERS)
    parser.add_argument("--sources", nargs="+", default=[GIT], help=f"`{GIT}` (default), and wheels of `make wheels`")
    arguments = parser.parse_args()
    for python in arguments.pythons:
        for installer in arguments.installers:
            for source in arguments.sources:
                print(measure(python, installer, source), flush=True)


if __name__ == "__main__":
    main()
