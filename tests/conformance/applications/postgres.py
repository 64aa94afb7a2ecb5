"""A PostgreSQL server of its own, on loopback, with logical replication."""

import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory


def programs():
    """The folder with the server's programs, or None. Debian does not put them on the PATH."""
    on_path = shutil.which("initdb")
    candidates = [Path(on_path).resolve()] if on_path else sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return candidates[-1].parent if candidates else None


@contextmanager
def server(port):
    """Yields a function that runs SQL."""
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    with TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)

        def run(name, *arguments, text=""):
            subprocess.run([programs() / name, *arguments], input=text, text=True, cwd=folder, user=user, stdout=subprocess.DEVNULL, check=True)

        run("initdb", "--no-sync", "--username=postgres", "--auth-local=trust", "--auth-host=scram-sha-256", "data")
        options = f"-c wal_level=logical -c listen_addresses=127.0.0.1 -c port={port} -c unix_socket_directories={folder}"
        run("pg_ctl", "start", "--pgdata=data", "--log=log", f"--options={options}")
        try:
            yield lambda sql: run("psql", "-X", "--set=ON_ERROR_STOP=1", f"--host={folder}", f"--port={port}", "--username=postgres", text=sql)
        finally:
            run("pg_ctl", "stop", "--pgdata=data", "--mode=immediate")
