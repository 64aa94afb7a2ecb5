"""The servers that the applications need beside their broker: a sink for mails, and Redis for caches and results."""

import shutil
import socket
import subprocess
import threading
from contextlib import contextmanager, suppress
from email import message_from_bytes, policy
from socketserver import StreamRequestHandler, ThreadingTCPServer

from tests.conformance.applications.programs import CACHE
from tests.packaging import conda
from tests.support.processes import wait_until
from tools.harness.ports import free_ports


class _Session(StreamRequestHandler):
    """It speaks as much SMTP as Django needs."""

    def handle(self):
        with suppress(ConnectionError):  # a worker was killed
            self._converse()

    def _converse(self):
        self.wfile.write(b"220 sink\r\n")
        for line in self.rfile:
            command = line.strip().upper()
            if command == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                self._receive()
            self.wfile.write(b"221 bye\r\n" if command == b"QUIT" else b"250 ok\r\n")

    def _receive(self):
        lines = []
        for line in self.rfile:
            if line == b".\r\n":
                if not self.server.is_open.is_set():
                    self.server.held.append(self)
                    self.server.is_open.wait()
                    return
                mail = message_from_bytes(b"".join(lines), policy=policy.default)
                self.server.mails.append((mail["To"], mail.get_body(["plain"]).get_content()))
                return
            lines.append(line.removeprefix(b"."))


@contextmanager
def mail_sink():
    """Its attribute `mails` has the recipient and text of each. While `is_open` is cleared, each sender hangs in `held`, and its mail is dropped."""
    with ThreadingTCPServer(("127.0.0.1", 0), _Session) as server:
        server.daemon_threads = True
        server.mails = []
        server.held = []
        server.is_open = threading.Event()
        server.is_open.set()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextmanager
def redis_url(folder):
    program = shutil.which("redis-server") or conda.program("redis-server", "redis-server", CACHE / "redis")
    (port,) = free_ports(1)

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""], cwd=folder, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until("Redis", is_listening)
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()
