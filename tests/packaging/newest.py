"""`make test-newest`: runs `tests.run` with these arguments on the newest Python that pyproject.toml names.

That Python comes from conda-forge, and stays in `.venv` with its environment. Nothing is compiled for it: a package has the version of
constraints.txt if that has a wheel, and otherwise the newest that has one.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from chronik._packages import CHECKOUT
from tests.packaging import conda

PROJECT = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
PYTHONS = [name.rpartition(" ")[2] for name in PROJECT["classifiers"] if name.startswith("Programming Language :: Python :: 3.")]
CONSTRAINTS = CHECKOUT / "constraints.txt"


def uv(*arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "uv", "--quiet", *arguments], cwd=CHECKOUT, stdout=subprocess.DEVNULL, check=True)


def prepare(python: Path, environment: Path) -> None:
    """Install this checkout and the tools of its tests. Prints the versions that are not those of constraints.txt."""
    uv("venv", "--allow-existing", "--python", python, environment)
    chosen = environment / "requirements.txt"
    shutil.copy(CONSTRAINTS, chosen)  # uv prefers the versions that it finds in its output file
    options = ["--python", str(environment), "--only-binary", ":all:"]
    uv("pip", "compile", *options, "--no-header", "--no-annotate", "--extra", "dev", "--output-file", chosen, "pyproject.toml")
    uv("pip", "sync", *options, chosen)
    uv("pip", "install", "--python", environment, "--no-deps", "--no-build-isolation", "--editable", ".")
    pinned = [line.partition(";")[0] for line in CONSTRAINTS.read_text().lower().replace("_", "-").split()]
    print("Not as in constraints.txt:", *(one for one in chosen.read_text().split() if one not in pinned), flush=True)


def main(arguments: list[str]) -> int:
    version = PYTHONS[-1]
    try:
        python = conda.python(version, Path(sys.prefix))
    except conda.UnavailableError as error:
        is_required = bool(os.environ.get("TEST_REQUIRE_TOOLS"))
        print(f"{'FAILED' if is_required else 'SKIPPED'}: the tests on Python {version}: {error}")
        return int(is_required)
    environment = Path(sys.prefix, f"environment-{version}")
    prepare(python, environment)
    minio = Path(sys.prefix, "minio", "bin")  # where .ci/run puts it; the tests look only in their own environment
    variables = os.environ | {"PATH": f"{os.environ['PATH']}{os.pathsep}{minio}"}
    return subprocess.run([environment / "bin/python", "-m", "tests.run", *arguments], cwd=CHECKOUT, env=variables, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
