"""`make test-windows`: runs tests/systems with a Python for Windows under Wine, from a pure wheel in a virtual environment outside the checkout.

Needs Wine, micromamba and `ld`. Python comes from conda-forge and the libraries from PyPI; they stay in FOLDER for the next run. Arguments go to
pytest. Wine is not Windows: docs/reference/tested.md says what this does not show.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import threading
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

from chronik._packages import CHECKOUT, VARIABLE
from tests.packaging.build import clean_environment

PYTHON = "3.14"
FOLDER = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "chronik-windows")
BASE = FOLDER / "python"
VENV = FOLDER / "venv"
PREFIX = FOLDER / "wine"
TEST_TOOLS = ("pytest", "pytest-timeout", "confluent-kafka", "kafka-python", "httpx")
ONLY_ON_WINDOWS = ("colorama",)
"""pip evaluates the markers of dependencies for the system on which it runs."""
SWITCHED_OFF = "winedbg.exe,wbemprox=d"
"""The debugger would wait after a crash. Wine 8 crashes in the queries of `platform`, which can do without them."""
NEEDED = {"wine": "apt install --no-install-recommends wine wine64", "micromamba": "see mamba.readthedocs.io", "ld": "apt install binutils"}


def wine(*command: str | Path, cwd: Path = FOLDER) -> int:
    """Run a program for Windows. Its output goes through a pipe, because Python cannot use all kinds of files that Wine inherits."""
    libraries = "Z:" + str(BASE / "Library" / "bin").replace("/", "\\")
    environment = clean_environment(WINEPREFIX=str(PREFIX), WINEDEBUG="-all", WINEDLLOVERRIDES=SWITCHED_OFF, WINEPATH=libraries)
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    process = subprocess.Popen(["wine", *command], cwd=cwd, env=environment, **options)

    def copy() -> None:
        while data := os.read(process.stdout.fileno(), 65_536):
            os.write(sys.stdout.fileno(), data)

    copying = threading.Thread(target=copy, daemon=True)
    copying.start()
    process.wait()
    copying.join(1)  # Wine's services inherit the pipe, and may stay for other programs
    return process.returncode


def check_wine(*command: str | Path) -> None:
    if wine(*command):
        sys.exit(f"failed under Wine: {' '.join(map(str, command))}")


def prepare_wine() -> None:
    """Programs in Rust take random numbers from a library that Wine has only since 8.5. One that forwards the call replaces it."""
    library = PREFIX / "drive_c/windows/system32/bcryptprimitives.dll"
    if library.exists():
        return
    check_wine("winecfg", "-v", "win10")
    if not library.exists():
        exports = FOLDER / "bcryptprimitives.def"
        exports.write_text("LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
        subprocess.run(["ld", "-m", "i386pep", "--shared", "-e", "0", "-o", library, exports], check=True)


def prepare_python() -> None:
    if not (BASE / "python.exe").exists():
        command = ["micromamba", "create", "--yes", "--quiet", "-p", BASE, "--platform", "win-64", "-c", "conda-forge", f"python={PYTHON}"]
        subprocess.run(command, env={**os.environ, "CONDA_OVERRIDE_WIN": "10"}, check=True)
    wanted = "\n".join(requirements())
    installed = VENV / "requirements.txt"
    if installed.exists() and installed.read_text() == wanted:
        return
    shutil.rmtree(VENV, ignore_errors=True)
    without_copy2 = "import shutil, sys, venv; shutil.copy2 = shutil.copy; venv.create(sys.argv[1])"  # Wine 8 lacks CopyFile2
    check_wine(BASE / "python.exe", "-c", without_copy2, VENV.name)
    for_windows = ["--platform", "win_amd64", "--python-version", PYTHON, "--only-binary", ":all:", "--no-compile"]
    pip("install", *for_windows, "--target", VENV / "Lib/site-packages", "pip", *wanted.split("\n"))
    installed.write_text(wanted)


def requirements() -> list[str]:
    project = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
    declared = map(Requirement, project["dependencies"] + project["optional-dependencies"]["sql"])  # the tutorial has a query
    windows = {"sys_platform": "win32", "platform_system": "Windows", "platform_machine": "AMD64", "python_version": PYTHON}
    needed = [one for one in declared if one.marker is None or one.marker.evaluate(windows)]
    return [*(f"{one.name}{one.specifier}" for one in needed), *TEST_TOOLS, *ONLY_ON_WINDOWS]


def pip(*arguments: str | Path) -> None:
    environment = {**os.environ, VARIABLE: "0"}
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *arguments], env=environment, check=True)


def main() -> int:
    for program, advice in NEEDED.items():
        if shutil.which(program) is None:
            print(f"SKIPPED: the tests for Windows need {program} ({advice})")
            return 0
    FOLDER.mkdir(parents=True, exist_ok=True)
    prepare_wine()
    prepare_python()
    python = VENV / "Scripts/python.exe"
    with tempfile.TemporaryDirectory(dir=FOLDER) as directory:
        work = Path(directory)
        pip("wheel", "--no-deps", "--wheel-dir", work, CHECKOUT)
        (wheel,) = work.glob("*-none-any.whl")
        check_wine(python, "-m", "pip", "--quiet", "install", "--no-index", "--no-deps", "--no-compile", "--force-reinstall", wheel)
        for part in ("tests/systems", "docs/getting-started"):
            shutil.copytree(CHECKOUT / part, work / part)
        return wine(python, "-m", "pytest", *sys.argv[1:], cwd=work / "tests/systems")


if __name__ == "__main__":
    sys.exit(main())
