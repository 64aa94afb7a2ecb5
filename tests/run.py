"""`python -m tests.run PYTEST_ARGUMENT…`: runs the tests on all cores, so that none starves another.

The tests with real nodes run first, one on each core, and then the unit tests. They share no process, because Kafka clients leave threads behind.
The simulator and the properties read no real clock, so they run beside both, on what is left of the cores.
Select tests with `-k`, `-m` or `--area`; for a path, run pytest itself.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

import psutil
from pytest import ExitCode

from chronik._packages import VARIABLE
from tests.plugins.tiers import FOLDERS_WITH_NODES

WITH_NODES = tuple(f"tests/{folder}" for folder in FOLDERS_WITH_NODES)
WITHOUT_CLOCK = ("tests/simulation", "tests/property")
CORES = min(len(psutil.Process().cpu_affinity()), 8)
NICENESS = 19
STARVED_TIMEOUT_S = 1800
"""Time limit of a test that gets almost nothing while the others are busy."""
FOLLOW_S = 0.5
PLUGINS = ("anyio.pytest_plugin", "pytest_asyncio.plugin", "hypothesispytest", "timeout", "xdist")
"""If pytest finds the plugins itself, it rewrites the assertions of their whole packages. For Chronik's, that compiles all sources once more."""


def follow(process: subprocess.Popen[bytes], output: IO[bytes]) -> None:
    """Print what a process has written and writes, until it ends."""
    while True:
        ended = process.poll() is not None
        shutil.copyfileobj(output, sys.stdout.buffer)
        sys.stdout.flush()
        if ended:
            return
        time.sleep(FOLLOW_S)


def start_in_background(command: list[str], output: IO[bytes], environment: dict[str, str]) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(["nice", "-n", str(NICENESS), *command], stdout=output, stderr=output, env=environment, start_new_session=True)
    lower_session(process.pid, NICENESS)
    return process


def lower_session(pid: int, niceness: int) -> None:
    """Linux may share the cores equally between sessions, and nodes have their own. So `nice` alone does not put them first."""
    with suppress(OSError):  # this kernel does not
        Path(f"/proc/{pid}/autogroup").write_text(str(niceness))


def main(arguments: list[str]) -> int:
    if any(argument.startswith("tests/") for argument in arguments):
        sys.exit("tests.run takes no paths; select tests with -k, -m or --area, or run pytest itself")
    plugins = ["--disable-plugin-autoload", *(f"-p{name}" for name in PLUGINS)]
    pytest = [sys.executable, "-m", "pytest", *plugins, f"--numprocesses={CORES}", *arguments]
    with_nodes = [*pytest, "--dist=loadfile", "--no-loadscope-reorder", *WITH_NODES]
    units = [*pytest, "--dist=worksteal", *(f"--ignore={folder}" for folder in (*WITH_NODES, *WITHOUT_CLOCK))]
    without_clock = [*pytest, "--dist=worksteal", f"--timeout={STARVED_TIMEOUT_S}", *WITHOUT_CLOCK]
    interpreted = os.environ | {VARIABLE: "0"}  # mutants and stand-ins cannot replace parts of compiled modules
    statuses = set()
    with (
        tempfile.NamedTemporaryFile() as written,
        open(written.name, "rb") as output,
        start_in_background(without_clock, written, interpreted) as background,
    ):

        def interrupt(*_: object) -> None:
            """The other pytest gets Ctrl-C from the terminal. Both then report their failures."""
            statuses.add(ExitCode.INTERRUPTED)
            with suppress(ProcessLookupError):
                os.killpg(background.pid, signal.SIGINT)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, interrupt)
        for title, command, environment in (("Tests with real nodes:", with_nodes, None), ("Unit tests:", units, interpreted)):
            if ExitCode.INTERRUPTED not in statuses:
                print(title, flush=True)
                statuses.add(subprocess.run(command, env=environment, check=False).returncode)
        print("The simulator and the properties:", flush=True)
        follow(background, output)
    statuses.add(background.returncode)
    return 0 if statuses - {ExitCode.NO_TESTS_COLLECTED} == {ExitCode.OK} else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
