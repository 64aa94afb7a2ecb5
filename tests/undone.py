"""`python -m tests.undone`: undo one fix at a time in a copy of the code; its tests must pass before and fail afterwards.

The fixes are in `tests/undone.toml`: restarts, disks, replication, hostile clients, cut networks, many partitions, and responses that differed
from Kafka's. The simulator's own mutants are in `tests.simulation.mutants`.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
FIXES: dict[str, dict[str, str]] = tomllib.loads((ROOT / "tests/undone.toml").read_text())


def run_tests(copy: Path, tests: list[str]) -> tuple[int, str]:
    """Returns pytest's exit code and the first test that has failed."""
    done = subprocess.run([sys.executable, "-B", "-m", "pytest", "-x", "-rf", *tests], cwd=copy, capture_output=True, text=True, check=False)
    return done.returncode, next((line.split()[1] for line in done.stdout.splitlines() if line.startswith("FAILED")), "")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("only", nargs="*", default=[""], help="parts of names")
    only = parser.parse_args().only
    fixes = {name: fix for name, fix in FIXES.items() if any(part in name for part in only)}
    killed = 0
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(ROOT, Path(directory) / "code", ignore=shutil.ignore_patterns(".*", "build", "data", "*.so"))
        code, failed = run_tests(copy, sorted({fix["tests"] for fix in fixes.values()}))
        if code:
            sys.exit(f"the tests fail without a mutant (exit code {code}); mend them first: {failed}")
        for name, fix in fixes.items():
            path = copy / fix["file"]
            text = path.read_text()
            path.write_text(text.replace(fix["fixed"], fix["broken"]))
            code, failed = run_tests(copy, [fix["tests"]])
            path.write_text(text)
            killed += code == pytest.ExitCode.TESTS_FAILED
            print(f"{name:62} {failed or 'survived'}", flush=True)
    print(f"{killed} of {len(fixes)} mutants killed")
    return int(killed < len(fixes))


if __name__ == "__main__":
    sys.exit(main())
