"""Builds the programs in `go/`, which must take little of the CPU time that they share with the brokers."""

from __future__ import annotations

import subprocess
from functools import cache
from pathlib import Path

from tools.harness.children import ROOT

SOURCES = Path(__file__).with_name("go")
BUILT = ROOT / ".venv" / "benchmarks" / "go"


@cache
def program(name: str) -> str:
    """Build a program, and return its path."""
    subprocess.run(["go", "build", "-buildvcs=false", "-o", BUILT / name, f"./{name}"], cwd=SOURCES, check=True)
    return str(BUILT / name)
