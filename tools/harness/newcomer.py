"""A user with an empty home who installs Chronik, and the cost of that installation."""

from __future__ import annotations

import os
import pwd
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from uv import find_uv_bin

from chronik._packages import CHECKOUT

GIT = "git"
_NOT_INHERITED = ("PYTHON", "PYTEST", "CHRONIK", "VIRTUAL_ENV", "XDG_", "UV_CACHE_DIR", "PIP_CACHE_DIR", "PIP_CONSTRAINT")


class Cost(NamedTuple):
    cpu_s: float
    elapsed_s: float

    def since(self, earlier: Cost) -> Cost:
        return Cost(self.cpu_s - earlier.cpu_s, self.elapsed_s - earlier.elapsed_s)

    def __str__(self) -> str:
        return f"{self.cpu_s:.1f} s of CPU in {self.elapsed_s:.1f} s"


def spent() -> Cost:
    """Return the CPU time of the children that have ended, and a clock's time."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Cost(usage.ru_utime + usage.ru_stime, time.monotonic())


class Newcomer:
    """A user with an empty home, who installs Chronik into `.venv` of a project. Commands run as `account`, or else as the user of this process."""

    def __init__(self, home: Path, account: pwd.struct_passwd | None) -> None:
        self.home = home
        self.project = home / "project"
        self.project.mkdir()
        self._account = account
        shutil.copy(find_uv_bin(), home / "uv")
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_INHERITED)}
        self.variables["HOME"] = str(home)
        self.variables["PATH"] = os.pathsep.join([str(self.project / ".venv/bin"), str(home), os.defpath])

    def receive(self, source: str) -> str:
        """Copy `source`, GIT or the path of a wheel, into the home. Returns the installer's argument for it."""
        if source == GIT:
            # Packed, as on a server. From loose objects, git would compress the whole history for the installer.
            subprocess.run(["git", "clone", "--quiet", "--bare", "--no-local", CHECKOUT, self.home / "chronik"], check=True)
            argument = f"git+{(self.home / 'chronik').as_uri()}"
        else:
            argument = str(shutil.copy(source, self.home))
        if self._account is not None:
            for path in (self.home, *self.home.rglob("*")):
                os.chown(path, self._account.pw_uid, self._account.pw_gid)
        return argument

    def start(self, *command: str, **options: Any) -> subprocess.Popen[str]:
        if self._account is not None:
            options |= {"user": self._account.pw_uid, "group": self._account.pw_gid, "extra_groups": []}
        return subprocess.Popen(command, cwd=self.project, env=self.variables, text=True, stdout=subprocess.PIPE, **options)

    def run(self, *command: str) -> str:
        """Return the standard output. Raises RuntimeError with all output if the command fails."""
        process = self.start(*command, stderr=subprocess.PIPE)
        output, errors = process.communicate()
        if process.returncode:
            raise RuntimeError(f"{' '.join(command)} has exit code {process.returncode}:\n{output}{errors}")
        return output

    def install(self, python: str, installer: str, *requirements: str) -> Cost:
        before = spent()
        if installer == "uv":
            self.run("uv", "venv", "--python", python)
            self.run("uv", "pip", "install", *requirements)
        else:
            self.run(python, "-m", "venv", ".venv")
            self.run("pip", "install", *requirements)
        return spent().since(before)

    def size(self) -> str:
        environment = self.project / ".venv"
        size_bytes = sum(path.lstat().st_size for path in environment.rglob("*") if not path.is_dir())
        packages = list(environment.glob("lib/*/site-packages/*.dist-info"))
        return f"{size_bytes / 1e6:.0f} MB in {len(packages)} packages"


@contextmanager
def newcomer(account: pwd.struct_passwd | None = None) -> Iterator[Newcomer]:
    with tempfile.TemporaryDirectory(prefix="chronik-newcomer-") as home:
        yield Newcomer(Path(home), account)
