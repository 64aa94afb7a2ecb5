"""`python -m tests.conformance.admin_api [--nodes 1|3] [schemathesis arguments]`: schemathesis makes requests from /openapi.json for every route.

None may end with a server error. schemathesis is installed into an environment of its own, `.venv/conformance/schemathesis`, because it needs other
versions of some libraries. Two routes are left out, because they wait for something that does not happen here.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

from admin_api.server import HEAD_BYTES_MAX
from tests.conformance.kafka_python import CACHE
from tests.integration.support.clients import make_topic
from tests.support.processes import ProcessCluster

VERSION = "4.32.5"
WAITING = ("/admin/trace", "/admin/cluster/add-learner")
CONNECTING = ("/admin/mirrors",)
"""The node would connect to random addresses."""
REQUEST_TIMEOUT_S = 60
HOOKS = {"SCHEMATHESIS_HOOKS": str(Path(__file__).with_name("admin_api_hooks.py")), "QUERY_BYTES_MAX": str(HEAD_BYTES_MAX)}


def install() -> Path:
    """Install schemathesis unless it is there. Returns its program."""
    folder = CACHE / f"schemathesis-{VERSION}"
    program = folder / "bin" / "schemathesis"
    if not program.exists():
        venv.create(folder, with_pip=True)
        subprocess.run([folder / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", f"schemathesis=={VERSION}"], check=True)
    return program


def main() -> int:
    """Run schemathesis and return its exit code, 1 if a node has logged something that must never occur."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--nodes", type=int, default=1)
    options, more = parser.parse_known_args()
    program = install()
    with tempfile.TemporaryDirectory() as directory, ProcessCluster(Path(directory), options.nodes) as cluster:
        make_topic(cluster, "orders", 3, min(3, options.nodes))
        command: list[str | Path] = [program, "run", f"http://127.0.0.1:{cluster.nodes[1].admin}/openapi.json", "--checks", "not_a_server_error"]
        for path in (*WAITING, *CONNECTING):
            command += ["--exclude-path", path]
        code = subprocess.run([*command, "--request-timeout", str(REQUEST_TIMEOUT_S), *more], env=os.environ | HOOKS, check=False).returncode
        print(*cluster.surprises(), sep="\n")
        return code or int(bool(cluster.surprises()))


if __name__ == "__main__":
    sys.exit(main())
