"""A stand-in for a container engine: a command runs in network and mount namespaces, with an /etc, /var/lib and /run of its own.

It runs this checkout as root, not the image. Call `namespaces.enter` first; this process is then the host.
"""

import os
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from threading import Thread

import certifi

from tests.chaos import namespaces

MOUNTS = 'for folder in etc var/lib run; do mount --bind "$0/$folder" "/$folder" || exit; done; cd /var/lib/chronik && exec "$@"'
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


class Container:
    def __init__(self, root, member, names, environment=(), address_of=namespaces.address):
        """`names`: the member for each host name. `address_of`: the address that the name of a member gets."""
        self._address_of = address_of
        self.root, self.member, self.address = root, member, namespaces.address(member)
        self.environment = {"PATH": PATH, **dict(environment)}
        self.process = None
        for folder in ("etc", "run", "var/lib/chronik/data"):
            (root / folder).mkdir(parents=True, exist_ok=True)
        for name in ("passwd", "group"):
            shutil.copy(f"/etc/{name}", root / "etc")
        self.write("/etc/ssl/certs/ca-certificates.crt", Path(certifi.where()).read_text())  # obstore needs some, also for HTTP
        self.write("/etc/nsswitch.conf", "hosts: files\n")
        self.set_names(names)

    def set_names(self, names):
        self.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{self._address_of(member)} {name}\n" for name, member in names.items()))

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def _inside(self, command):
        return [*namespaces.prefix(self.member), "sh", "-c", MOUNTS, str(self.root), *command]

    def start(self, command):
        with (self.root / "log").open("a") as log:
            self.process = subprocess.Popen(self._inside(command), env=self.environment, stdout=log, stderr=log)

    def run(self, *command, text=""):
        return run(self._inside(command), text, self.environment)

    def stop(self):
        """Returns the exit code."""
        self.process.terminate()
        try:
            return self.process.wait(60)
        finally:
            self.process.kill()

    def publish(self, host_port, port):
        """Forward a port of the host, for as long as this process runs."""
        listener = socket.create_server(("", host_port))

        def accept():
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


def run(command, text="", environment=None):
    done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout
