"""Versions of other packages: `upgrade` renews constraints.txt; `oldest` and `newest` run tests with the extremes that pyproject.toml allows."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from pathlib import Path

from packaging.requirements import Requirement

from chronik._packages import CHECKOUT

CONSTRAINTS = CHECKOUT / "constraints.txt"
PROJECT = [f"--editable={CHECKOUT}[dev]"]
MARKERS = {"cryptography": ";sys_platform!='darwin'"}
"""Limits of some pins: elsewhere, the version that Linux gets has no wheel."""
TESTS = ["tests/unit", "tests/integration/broker/clients/test_clients.py", "tests/integration/broker/clients/test_admin.py"]


def lower_bounds(requirements: Iterable[str]) -> list[str]:
    """The oldest version that each requirement allows, as constraints."""
    bounds = ((found.name, bound) for found in map(Requirement, requirements) for bound in found.specifier if bound.operator == ">=")
    return [f"{name}=={bound.version}" for name, bound in bounds]


def resolve() -> list[str]:
    """The newest versions that pip would install for development now, as constraints."""
    with tempfile.NamedTemporaryFile() as report:
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--dry-run", "--ignore-installed", f"--report={report.name}", *PROJECT]
        subprocess.run(command, check=True)
        found = [entry["metadata"] for entry in json.load(report)["install"]]
    return sorted((_constraint(entry["name"], entry["version"]) for entry in found if entry["name"] != "chronik"), key=_name)


def _constraint(name: str, version: str) -> str:
    return f"{name}=={version}{MARKERS.get(name, '')}"


def _name(constraint: str) -> str:
    return constraint.partition("==")[0].lower()


def upgrade() -> None:
    """Rewrite constraints.txt and print the differences."""
    former, current = CONSTRAINTS.read_text().split(), resolve()
    CONSTRAINTS.write_text("\n".join(current) + "\n")
    for line in sorted({*former} ^ {*current}, key=_name):
        print("+" if line in current else "-", line)


def run_tests(pins: list[str]) -> int:
    """Run tests, nodes included, in a new environment; returns the exit code of pytest.

    `pins` are installed last, because some development tools ask for newer versions than a user needs.
    """
    with tempfile.TemporaryDirectory() as directory:
        python = Path(directory, "bin", "python")
        install = [python, "-m", "pip", "install", "--quiet"]
        subprocess.run([sys.executable, "-m", "venv", directory], check=True)
        subprocess.run([*install, *PROJECT], check=True)
        if pins:
            subprocess.run([*install, "--no-warn-conflicts", f"--editable={CHECKOUT}", *pins], check=True)
        subprocess.run([python, "-m", "pip", "list", "--format=freeze"], check=True)
        return subprocess.run([python, "-m", "pytest", *TESTS], cwd=CHECKOUT, check=False).returncode


def main(wanted: Iterable[str]) -> int:
    """Run the selected actions in order, until one fails."""
    requirements = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["dependencies"]
    for name in wanted:
        if name == "upgrade":
            upgrade()
        elif code := run_tests(lower_bounds(requirements) if name == "oldest" else []):
            print(f"the tests fail with the {name} versions that pyproject.toml allows: mend the code or the bounds", file=sys.stderr)
            return code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
