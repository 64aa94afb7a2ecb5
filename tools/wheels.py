"""`make wheels`: builds the source distribution, the pure wheel and compiled wheels into dist/, and checks their metadata.

The wheels are built from the source distribution, which shows that it is complete. uv fetches auditwheel and twine into its own cache.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from chronik._packages import CHECKOUT, VARIABLE

UV = (sys.executable, "-m", "uv")
TOOL = (*UV, "tool", "run", "--quiet", "--python", sys.executable)


def build(source: Path, kind: str, python: str, folder: Path, compiled: bool = False) -> Path:
    """Build one file of `kind`, "sdist" or "wheel", in `folder`, and return its path. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory() as directory:
        options = [f"--{kind}", "--python", python, "--build-constraints", str(CHECKOUT / "constraints.txt"), "--out-dir", directory]
        environment = os.environ | {VARIABLE: "1" if compiled else "0"}
        subprocess.run([*UV, "build", "--no-build-logs", *options, source], env=environment, check=True)
        (built,) = Path(directory).glob("chronik-*")
        return Path(shutil.move(built, folder / built.name))


def make_portable(wheel: Path) -> None:
    """Replace a wheel for this machine with one that names the oldest C library that it works with. An index accepts only such wheels."""
    repair = [*TOOL, "--with", "patchelf", "auditwheel", "repair", "--wheel-dir", str(wheel.parent), str(wheel)]
    subprocess.run(repair, check=True)
    wheel.unlink()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pythons", nargs="*", default=[sys.executable], help="interpreters, each of which gets a compiled wheel; default: this one")
    parser.add_argument("--pure", action="store_true", help="build no compiled wheel")
    parser.add_argument("--output", type=Path, default=CHECKOUT / "dist", help="folder; its earlier builds of Chronik are removed")
    arguments = parser.parse_args()
    folder: Path = arguments.output
    folder.mkdir(parents=True, exist_ok=True)
    for earlier in (*folder.glob("chronik-*.whl"), *folder.glob("chronik-*.tar.gz")):
        earlier.unlink()
    source = build(CHECKOUT, "sdist", sys.executable, folder)
    build(source, "wheel", sys.executable, folder)
    for python in [] if arguments.pure else arguments.pythons:
        wheel = build(source, "wheel", python, folder, compiled=True)
        if "-linux_" in wheel.name:
            make_portable(wheel)
    subprocess.run([*TOOL, "twine", "check", "--strict", source, *sorted(folder.glob("chronik-*.whl"))], check=True)


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)  # the tool has printed the reason
