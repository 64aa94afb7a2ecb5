"""The sandbox of queries, without DuckDB: a confined Python process tries what a flaw in DuckDB could try, on things that the test has made."""

import json
import re
import socket
import subprocess
import sys

import pytest

from chronik._packages import CHECKOUT
from gateway.console.routes.sql import obstacle
from gateway.console.sql import sandbox
from gateway.console.visit import Terms
from gateway.node import Caller

pytestmark = pytest.mark.area("sql")

PROGRAM = """
import json, os, socket, sys, threading
from concurrent.futures import ThreadPoolExecutor
from gateway.console.sql import sandbox

folder, port, other = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
made_before = socket.socket()
ATTEMPTS = {
    "read": lambda: open(f"{folder}/secret").read(),
    "write": lambda: open(f"{folder}/new", "w"),
    "look": lambda: os.stat(f"{folder}/secret"),
    "list": lambda: os.listdir(folder),
    "delete": lambda: os.unlink(f"{folder}/secret"),
    "connect": lambda: made_before.connect(("127.0.0.1", port)),
    "udp": lambda: socket.socket(type=socket.SOCK_DGRAM),
    "unix": lambda: socket.socket(socket.AF_UNIX),
    "fork": lambda: os.fork() or os._exit(0),
    "exec": lambda: os.execv(sys.executable, [sys.executable, "-c", ""]),
    "signal": lambda: os.kill(other, 0),
}

def allowed():
    found = []
    for name, attempt in ATTEMPTS.items():
        try:
            attempt()
            found.append(name)
        except PermissionError:
            pass
    return found

older = ThreadPoolExecutor(1)
older.submit(int).result()
sandbox.enter()
threads = {"own": allowed(), "older": older.submit(allowed).result(), "newer": ThreadPoolExecutor(1).submit(allowed).result()}
print(json.dumps(threads))
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the sandbox")
def test_no_thread_of_a_confined_process_reaches_files_sockets_or_processes(tmp_path):
    (tmp_path / "secret").write_text("key")
    assert sandbox.is_available()
    with socket.create_server(("127.0.0.1", 0)) as server, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        command = [sys.executable, "-c", PROGRAM, tmp_path, str(server.getsockname()[1]), str(other.pid)]
        output = subprocess.run(command, cwd=CHECKOUT, capture_output=True, check=True).stdout
    assert json.loads(output) == {"own": [], "older": [], "newer": []}
    assert [path.name for path in tmp_path.iterdir()] == ["secret"]


def test_another_system_has_no_sandbox(monkeypatch):
    monkeypatch.setattr(sandbox.sys, "platform", "darwin")
    assert not sandbox.is_available()
    with pytest.raises(OSError, match="needs 64-bit Linux"):
        sandbox.enter()


def terms(setting, host="127.0.0.1", operator=True):
    return Terms(Caller("someone", host, operator), logged_in=False, read_only=False, registry=False, public_status=True, sql=setting)


def test_without_a_sandbox_only_a_local_operator_may_query_and_only_if_the_node_allows_it(monkeypatch):
    monkeypatch.setattr("chronik._extras.find_spec", lambda _: True)
    assert obstacle(terms("local"), sandboxed=False) is None
    for refused in (terms("sandboxed"), terms("local", host="192.0.2.1"), terms("local", operator=False)):
        assert "no sandbox" in obstacle(refused, sandboxed=False).message
        assert obstacle(refused, sandboxed=True) is None
    assert "switched off" in obstacle(terms("off"), sandboxed=True).message


def test_without_the_extra_the_page_names_the_command(monkeypatch):
    monkeypatch.setattr("chronik._extras.find_spec", lambda _: None)
    assert re.search("pip install .*'duckdb>=", obstacle(terms("sandboxed"), sandboxed=True).hint)
