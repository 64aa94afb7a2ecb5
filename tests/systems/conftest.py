"""Tests for every system: `python -m pytest tests/systems`. They need Chronik, pytest-timeout, confluent-kafka, kafka-python and httpx."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest

import chronik
from chronik import _packages, _processes

_packages.activate(os.environ.get(_packages.VARIABLE) or "auto")

from cli.exits import StartError, check_port  # noqa: E402 - importable only now
from cli.testing.ports import Reservation  # noqa: E402

WAIT_S = 120


class User:
    """Runs Chronik's commands in a folder, as in a terminal."""

    def __init__(self, folder):
        self.folder = folder
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIKCTL_")}
        self.environment["CHRONIKCTL_CONFIG"] = str(folder / "contexts.json")
        self.log = folder / "server.log"
        self.servers = []
        self.port = self._free_ports()
        self.bootstrap = f"127.0.0.1:{self.port}"
        self.admin = f"http://127.0.0.1:{self.port + 5}"
        self.environment |= {"CHRONIKCTL_BOOTSTRAP_SERVERS": self.bootstrap, "CHRONIKCTL_ADMIN": self.admin}

    def _free_ports(self):
        """The first of 30 ports."""
        while True:
            with closing(Reservation(1)) as reserved:
                first = reserved.ports[0]
            with suppress(StartError):
                for port in range(first, first + 30):
                    check_port("127.0.0.1", port, "--kafka-port")
                return first

    def command(self, name):
        """The installed script, if there is one."""
        script = Path(sys.executable).with_name(f"{name}.exe")
        *python, server = chronik.program()
        return [str(script)] if script.exists() else [*python, str(Path(server).with_name("ctl.py")) if name == "kraft-ctl" else server]

    def run(self, *command, text="", code=0):
        """Returns the standard output, or the errors of a command that is expected to fail."""
        done = subprocess.run(command, cwd=self.folder, env=self.environment, input=text.encode(), capture_output=True, check=False)
        assert done.returncode == code, (done.stdout + done.stderr).decode(errors="replace")
        return (done.stderr if code else done.stdout).decode()

    def ctl(self, *arguments, **options):
        return self.run(*self.command("kraft-ctl"), *arguments, **options)

    def serve(self, *arguments):
        """Start `chronik start` or `dev`. Its `terminate` is Ctrl-C."""
        ports = ["--kafka-port", str(self.port), "--admin-port", str(self.port + 5)]
        with self.log.open("ab") as log:
            server, ready = _processes.start_server([*chronik.program(), *arguments, *ports], log, self.environment)
        self.servers.append(server)
        with ready:
            ready.settimeout(WAIT_S)
            assert arguments[0] == "dev" or ready.recv(64), self.log.read_text("utf-8")
        return server

    def http(self, url, body=None, content_type="application/json"):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(url if "://" in url else self.admin + url, data, {"Content-Type": content_type})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as response:
            content = response.read()
            return json.loads(content) if "json" in response.headers.get("Content-Type", "") else content

    def wait(self, what, condition):
        end = time.monotonic() + WAIT_S
        while not (found := condition()):
            assert time.monotonic() < end, f"waited in vain for {what}\n{self.log.read_text('utf-8')[-3000:]}"
            time.sleep(0.2)
        return found

    def wait_ended(self, processes):
        def is_running(process):
            with suppress(psutil.NoSuchProcess):
                return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
            return False

        try:
            self.wait("the end of all processes", lambda: not any(map(is_running, processes)))
        except AssertionError as error:
            error.add_note(f"Still running: {[one.as_dict(['pid', 'name', 'cmdline']) for one in processes if is_running(one)]}")
            raise


@pytest.fixture
def user(tmp_path):
    folder = tmp_path / "Zoë 数据"
    folder.mkdir()
    found = User(folder)
    yield found
    for server in found.servers:
        server.kill()
        server.wait()
