"""A stand-in for a machine on which docs/operations/install.md is followed: a directory for its `/`, and a loopback address.

It needs no root and changes nothing outside that directory. `useradd` and `systemctl` only record their arguments; `start` does the work of
systemd, without the unit's sandbox.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import uuid
from contextlib import suppress
from pathlib import Path

from chronik._packages import CHECKOUT
from tests.packaging.build import clean_environment

INSTALL, START = (block.splitlines() for block in re.findall(r"```bash\n(.*?)```", (CHECKOUT / "docs/operations/install.md").read_text(), re.DOTALL))
_ABSOLUTE_PATH = re.compile(r'(?:^|(?<=[\s="]))/(?=\w)')


class Machine:
    def __init__(self, root: Path, host: str, admin_port: int) -> None:
        self.root, self.host = root, host
        self.config, self.log = root / "etc/chronik/chronik.toml", root / "journal"
        self.recorded: list[list[str]] = []
        self.process: subprocess.Popen[bytes] | None = None
        for directory in ("etc/systemd/system", "opt", "usr/local/bin", "var/lib"):
            (root / directory).mkdir(parents=True)
        self._variables = {
            "PATH": f"{root}/usr/local/bin:{os.defpath}",
            "CHRONIK_CONFIG": str(self.config),
            "CHRONIKCTL_ADMIN": f"{host}:{admin_port}",
        }
        self._notify_name = f"chronik-{uuid.uuid4()}"
        self._notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notify.bind("\0" + self._notify_name)
        self._notify.settimeout(0.1)

    def _moved(self, text: str) -> str:
        return _ABSOLUTE_PATH.sub(lambda _: f"{self.root}/", text)

    def _words(self, line: str) -> list[str]:
        return [self._moved(word) for word in shlex.split(line)]

    def _execute(self, *words: str | Path, codes: tuple[int, ...] = (0,)) -> str:
        done = subprocess.run(words, cwd=CHECKOUT, env=clean_environment(**self._variables), capture_output=True, text=True, check=False)
        assert done.returncode in codes, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def run(self, line: str, codes: tuple[int, ...] = (0,)) -> str:
        """Run a command of the page. An unknown one fails the test, because it might change the real machine."""
        words = self._words(line.replace("-g chronik", f"-g {os.getgid()}"))
        if words[0] in ("useradd", "systemctl"):
            self.recorded.append(words)
            return ""
        assert words[0] in ("install", "ln", "chronik"), f"no stand-in for: {line}"
        return self._execute(*words, codes=codes)

    def install(self, environment: Path) -> None:
        """`environment` is the virtual environment that the page's lines with venv and pip would make. All machines share it."""
        for line in INSTALL:
            match self._words(line):
                case ["python3", "-m", "venv", home]:
                    Path(home).symlink_to(environment)
                case ["CHRONIK_COMPILED=1", pip, "install", "-c", "constraints.txt", ".[profile]"]:
                    assert Path(pip).resolve().parent == environment / "bin"
                case _:
                    self.run(line)

    def edit(self, *replacements: tuple[str, str]) -> None:
        """Change the installed configuration, and bind the address of this machine instead of all."""
        text = self.config.read_text()
        for old, new in (*replacements, ("0.0.0.0", self.host)):
            assert old in text, f"deploy/chronik.toml has no {old}"
            text = text.replace(old, new)
        self.config.write_text(f'kafka_host = "{self.host}"\nadmin_host = "{self.host}"\n{self._moved(text)}')

    def start(self) -> None:
        """Start the installed unit that `systemctl start` has named."""
        (name,) = (words[-1] for words in self.recorded if words[:2] == ["systemctl", "start"])
        unit = dict(re.findall(r"^(\w+)=(.*)$", (self.root / f"etc/systemd/system/{name}.service").read_text(), re.MULTILINE))
        assert [words[-1] for words in self.recorded if words[0] == "useradd"] == [unit["User"]]
        (self.root / "var/lib" / unit["StateDirectory"]).mkdir(exist_ok=True)
        variables = {"PATH": os.defpath, "CHRONIK_CONFIG": str(self.config), "NOTIFY_SOCKET": "@" + self._notify_name}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self._words(unit["ExecStart"]), cwd=self.root, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def wait_ready(self) -> None:
        """As systemd does for Type=notify."""
        while self.process is not None and self.process.poll() is None:
            with suppress(TimeoutError):
                if self._notify.recv(100) == b"READY=1":
                    return
        raise AssertionError(f"the node at {self.host} has ended:\n{self.log.read_text()}")

    def kill(self) -> None:
        if self.process is not None and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def close(self) -> None:
        self.kill()
        self._notify.close()
