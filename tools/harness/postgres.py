"""A PostgreSQL server on loopback with its default settings, for benchmarks and tests. Under root it runs as nobody, because it refuses root."""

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
from typing import Any, Self

import psutil
import psycopg

from tools.harness.ports import free_ports

AS_NOBODY: dict[str, Any] = {"user": 65534, "group": 65534, "extra_groups": []} if os.name == "posix" and os.getuid() == 0 else {}
MISSING = "PostgreSQL is not installed; run: micromamba create -p .venv/postgres -c conda-forge postgresql"


def find_programs() -> Path | None:
    """The folder of `initdb` and `postgres`: in the checkout's environment, on the PATH, or where Debian has it."""
    own = [Path(prefix, "postgres/bin/initdb") for prefix in (sys.prefix, Path(__file__).parents[2] / ".venv")]
    candidates = [*own, Path(shutil.which("initdb") or "/missing"), *Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    return next((one.resolve().parent for one in candidates if one.exists()), None)


class Postgres:
    """A context manager. `settings`: as in `wal_level=logical`. `primary`: the server of which it is a streaming standby."""

    def __init__(self, programs: Path, *settings: str, primary: Postgres | None = None) -> None:
        self._primary = primary
        self.port = free_ports(1)[0]
        self.home = Path(tempfile.mkdtemp(prefix="chronik-postgres-"))
        self._programs = programs
        self._settings = [f"port={self.port}", "listen_addresses=127.0.0.1", "unix_socket_directories=", *settings]
        self._databases = 0

    def __enter__(self) -> Self:
        if AS_NOBODY:
            os.chown(self.home, AS_NOBODY["user"], AS_NOBODY["group"])
            self._maybe_copy_programs()
        if self._primary is None:
            command = ["initdb", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "data"]
        else:
            command = ["pg_basebackup", "--write-recovery-conf", "--checkpoint=fast", f"--dbname={self._primary.url()}", "--pgdata=data"]
        subprocess.run([self.program(command[0]), "--no-sync", *command[1:]], cwd=self.home, stdout=subprocess.DEVNULL, check=True, **AS_NOBODY)
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.home)

    def _maybe_copy_programs(self) -> None:
        """The checkout may be in root's home."""
        if not all(folder.stat().st_mode & 0o001 for folder in self._programs.parents):
            self._programs = shutil.copytree(self._programs.parent, self.home / "programs", symlinks=True) / "bin"

    def program(self, name: str) -> str:
        return str(self._programs / name)

    def url(self, database: str = "postgres", user: str = "postgres") -> str:
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}"

    def create_database(self) -> str:
        """Returns its URL."""
        self._databases += 1
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(f"create database shop{self._databases}")
        return self.url(f"shop{self._databases}")

    def start(self) -> None:
        command = [str(self._programs / "postgres"), "-D", "data", *(f"--{one}" for one in self._settings)]
        with open(self.home / "log", "ab") as log:
            self._process = subprocess.Popen(command, cwd=self.home, stdout=log, stderr=log, **AS_NOBODY)
        while psycopg.pq.PGconn.ping(self.url().encode()) != psycopg.pq.Ping.OK:
            if self._process.poll() is not None:
                raise RuntimeError(f"PostgreSQL has not started: {(self.home / 'log').read_text()}")
            time.sleep(0.05)

    def processes(self) -> list[psutil.Process]:
        main = psutil.Process(self._process.pid)
        return [main, *main.children()]

    def send_signal(self, number: int) -> None:
        """To all its processes. The main one gets it first, so that it starts no further ones."""
        self._process.send_signal(number)
        for process in self.processes():
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    def kill(self) -> None:
        self.send_signal(signal.SIGSTOP)
        processes = self.processes()
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        self._process.wait()
        while any(map(_is_alive, processes)):
            time.sleep(0.01)


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
