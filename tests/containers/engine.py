"""A stand-in for a container engine: a command runs in network and mount namespaces, with an /etc, /var/lib and /run of its own.

It runs this checkout as root, not the image. Call `namespaces.enter` first; this process is then the host.
"""

import ctypes
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from threading import Thread

import certifi

from tests.chaos import namespaces

MOUNTS = """
for folder in etc var/lib run sys/fs/cgroup; do mount --bind "$0/$folder" "/$folder" || exit; done
hostname -F /etc/hostname && cd /var/lib/chronik && exec "$@"
"""
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = (ROOT / "deploy/Dockerfile").read_text()
IMAGE_VARIABLES = dict(re.findall(r"(CHRONIK_\w+)=(\S+)", re.search(r"(?m)^ENV .*", DOCKERFILE)[0]))
CLONE_NEWNET = 0x40000000


class Container:
    def __init__(self, root, member, names, environment=(), address_of=namespaces.address, name=""):
        """`names`: the member for each host name. `address_of`: the address that the name of a member gets."""
        self.name = name or secrets.token_hex(6)
        self._address_of = address_of
        self.root, self.member, self.address = root, member, namespaces.address(member)
        self.environment = {"PATH": PATH, "PYTHONPATH": str(ROOT), **IMAGE_VARIABLES, **dict(environment)}
        self.process = None
        for folder in ("etc", "run", "var/lib/chronik/data", "sys/fs/cgroup"):
            (root / folder).mkdir(parents=True, exist_ok=True)
        for file in ("passwd", "group"):
            shutil.copy(f"/etc/{file}", root / "etc")
        self.write("/etc/hostname", self.name)
        self.write("/etc/ssl/certs/ca-certificates.crt", Path(certifi.where()).read_text())  # obstore needs some, also for HTTP
        self.write("/etc/nsswitch.conf", "hosts: files\n")
        self.write("/etc/host.conf", "multi on\n")
        self.set_names(names)

    def set_names(self, names):
        """A name with a list of members resolves to all of them."""
        lines = ["127.0.0.1 localhost", f"{self._address_of(self.member)} {self.name}"]
        for name, members in names.items():
            lines += [f"{self._address_of(member)} {name}" for member in (members if isinstance(members, list) else [members])]
        self.write("/etc/hosts", "\n".join(lines) + "\n")

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def _inside(self, command):
        return [*namespaces.prefix(self.member), "unshare", "--uts", "sh", "-c", MOUNTS, str(self.root), *command]

    def start(self, command):
        with (self.root / "log").open("a") as log:
            self.process = subprocess.Popen(self._inside(command), env=self.environment, stdout=log, stderr=log)

    def spawn(self, command):
        return subprocess.Popen(self._inside(command), env=self.environment, stdout=subprocess.PIPE, text=True)

    def run(self, *command, text="", code=0):
        return run(self._inside(command), text, self.environment, code)

    def log(self):
        return (self.root / "log").read_text()

    def stop(self):
        """Returns the exit code."""
        self.process.terminate()
        try:
            return self.process.wait(60)
        finally:
            self.process.kill()

    def publish(self, host_port, port, host="", network=""):
        """Forward a port of the host, for as long as this process runs. `network`: the namespace from which the container is reached."""
        listener = socket.create_server((host, host_port))

        def accept():
            if network:
                with open(f"/run/netns/{network}") as file:
                    assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0  # only this thread
            while True:
                outside = listener.accept()[0]
                try:
                    inside = socket.create_connection((self.address, port))
                except OSError:
                    outside.close()
                    continue
                for pair in ((outside, inside), (inside, outside)):
                    Thread(target=_copy, args=pair, daemon=True).start()

        Thread(target=accept, daemon=True).start()


def ipv6_address(member):
    return f"fd83:{member + 1}::2"


def add_ipv6(members):
    """Give the host and the members 1 to `members` an IPv6 address, too."""
    run(["ip", "netns", "exec", "router", "sysctl", "-q", "-w", "net.ipv6.conf.all.forwarding=1"])
    for member in range(members + 1):
        ip, gateway = ["ip", "-n", f"member-{member}"] if member else ["ip"], f"fd83:{member + 1}::1"
        run([*ip, "address", "add", f"{ipv6_address(member)}/64", "dev", "eth0", "nodad"])
        run(["ip", "-n", "router", "address", "add", f"{gateway}/64", "dev", f"member-{member}", "nodad"])
        run([*ip, "-6", "route", "add", "default", "via", gateway])


def _copy(source, target):
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def run(command, text="", environment=None, code=0):
    """The output; for a command that must fail, with its errors."""
    done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout + (done.stderr if code else "")
