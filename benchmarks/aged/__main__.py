"""Compares aged logs with young ones that have the same live data. The exit code is 1 if an aged log costs more than twice as much."""

from __future__ import annotations

import argparse
import importlib
import sys
import tempfile
from pathlib import Path

RATIO_MAX = 2.0


def main() -> int:
    cases = sorted(path.stem.removeprefix("case_") for path in Path(__file__).parent.glob("case_*.py"))
    parser = argparse.ArgumentParser(prog="python -m benchmarks.aged", description=__doc__)
    parser.add_argument("--case", action="append", choices=cases, help="may be repeated; default: all")
    parser.add_argument("--scale", type=float, default=1.0, help="share of the full age, such as 0.1")
    options = parser.parse_args()
    if not options.scale > 0:
        parser.error("--scale must be above 0")
    missed = False
    print(f"{'case':<12}{'operation':<28}{'young':>12}{'aged':>12}  {'unit':<8}{'ratio':>7}")
    for name in options.case or cases:
        with tempfile.TemporaryDirectory(prefix="chronik-aged-") as directory:
            for row in importlib.import_module(f"benchmarks.aged.case_{name}").run(Path(directory), options.scale):
                ratio = row.aged / max(row.young, 1e-9)
                missed |= ratio > RATIO_MAX
                note = f"  above {RATIO_MAX:g}" if ratio > RATIO_MAX else ""
                print(f"{name:<12}{row.operation:<28}{row.young:>12.2f}{row.aged:>12.2f}  {row.unit:<8}{ratio:>7.2f}{note}", flush=True)
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
