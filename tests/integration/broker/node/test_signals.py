"""The table of signals in docs/reference/chronik.md, on real processes."""

import fcntl
import os
import pty
import signal
import socket
import subprocess
import termios
from contextlib import contextmanager

import psutil
import pytest

import chronik
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeRequest
from tests.integration.support.dev import Dev
from tests.integration.support.machine import PORTS
from tests.support.certificates import make_authority, make_certificate
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until
from tools.harness.ports import free_base
from wal.system import tls_context

pytestmark = pytest.mark.slow

PROPERTIES = """
node.id=1
log.dirs={folder}/data
listeners=SASL_SSL://127.0.0.1:{port}
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_ssl.plain.sasl.jaas.config={entry}
ssl.keystore.type=PEM
ssl.keystore.location={folder}/store.pem
"""
ENTRY = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="{}";'


class Server:
    def __init__(self, folder):
        self.folder, self.log, self.port = folder, folder / "log", free_base(PORTS)
        self.authority = make_authority(folder)
        self.renew("first")
        self.configure(ENTRY.format("old"))

    def renew(self, name):
        certificate, key = make_certificate(self.authority, name)
        (self.folder / "store.pem").write_text(key.read_text() + certificate.read_text())

    def configure(self, entry):
        (self.folder / "server.properties").write_text(PROPERTIES.format(folder=self.folder, port=self.port, entry=entry))

    @contextmanager
    def running(self, *flags, stdin=subprocess.DEVNULL, is_up=None, **options):
        own = {"CHRONIK_ADMIN_PORT": str(self.port + 2), "CHRONIK_CLUSTER_NODE_ADDR": f"127.0.0.1:{self.port + 1}", "CLUSTER_API_PORT": "0"}
        command = [*chronik.program(), "start", "--config", self.folder / "server.properties", *flags]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log, env=os.environ | own, **options)
        try:
            wait_until("the first login", is_up or (lambda: self.log_in("old")))
            yield
        finally:
            if self.process.poll() is None:
                for one in [*psutil.Process(self.process.pid).children(), self.process]:
                    one.kill()
            self.process.wait()

    def send(self, number, logged):
        before = self.log.read_text().count(logged)
        self.process.send_signal(number)
        wait_until(logged, lambda: self.log.read_text().count(logged) > before)

    def log_in(self, password):
        """The name in the node's certificate, or None if it refuses the password."""
        plain = socket.create_connection(("127.0.0.1", self.port), WAIT_S)
        with tls_context(ca_file=str(self.authority)).wrap_socket(plain, server_hostname="localhost") as client, client.makefile("rb") as answers:
            name = client.getpeercert()["subject"][0][0][1]
            for key, request in (
                (17, SaslHandshakeRequest(mechanism="PLAIN")),
                (36, SaslAuthenticateRequest(auth_bytes=f"\0ann\0{password}".encode())),
            ):
                frame = bytes([0, key, 0, 1, 0, 0, 0, 0, 0, 0]) + request.encode(1)
                client.sendall(len(frame).to_bytes(4, "big") + frame)
                answer = answers.read(int.from_bytes(answers.read(4), "big"))
        return None if SaslAuthenticateResponse.decode(answer, 4, 1)[0].error_code else name


def test_a_node_reads_its_certificate_and_passwords_again(tmp_path):
    server = Server(tmp_path)
    with server.running():
        server.renew("second")
        server.configure(ENTRY.format("new"))
        server.send(signal.SIGHUP, "the passwords of listener SASL_SSL have changed")
        assert (server.log_in("old"), server.log_in("new")) == (None, "second")

        (tmp_path / "store.pem").write_text("half a file")
        server.configure("half an entry")
        server.send(signal.SIGHUP, "SIGHUP received")
        wait_until("the warning", lambda: any(text in server.log.read_text() for text in ("keeps its passwords", "the passwords stay")))
        assert "still get the old certificate" in server.log.read_text()
        for number in (signal.SIGUSR1, signal.SIGUSR2):
            server.send(number, f"{number.name} ignored")
        assert server.log_in("new") == "second"


def test_a_node_says_that_the_first_users_of_a_listener_need_a_restart(tmp_path):
    server = Server(tmp_path)
    server.configure("")
    with server.running(is_up=lambda: server.log_in("old") is None):
        server.configure(ENTRY.format("new"))
        server.send(signal.SIGHUP, "listener SASL_SSL has started without a valid JAAS entry, so its new one needs a restart")
        assert server.log_in("new") is None


def test_a_supervisor_restarts_its_workers_only_for_new_passwords(tmp_path):
    server = Server(tmp_path)
    with server.running("--workers", "2"):
        server.send(signal.SIGUSR1, "SIGUSR1 ignored")
        server.send(signal.SIGHUP, "are the same as before")
        assert "restarting" not in server.log.read_text()
        server.configure(ENTRY.format("new"))
        server.send(signal.SIGHUP, "all 2 workers are restarted")
        assert [(server.log_in("old"), server.log_in("new")) for _ in range(2)] == [(None, "first")] * 2


def test_a_node_stops_when_its_terminal_is_closed(tmp_path):
    server = Server(tmp_path)
    window, terminal = pty.openpty()
    with server.running(stdin=terminal, start_new_session=True, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0)):
        os.close(terminal)
        server.send(signal.SIGHUP, "SIGHUP received")
        os.close(window)
        assert server.process.wait(WAIT_S) == 0
        assert "closed terminal" in server.log.read_text()


def test_a_node_in_the_background_reloads_after_its_terminal_was_closed(tmp_path):
    server = Server(tmp_path)
    window, terminal = pty.openpty()
    with server.running(stdin=terminal):
        os.close(terminal)
        os.close(window)
        server.send(signal.SIGHUP, "are the same as before")
        assert server.log_in("old") == "first"


def test_dev_passes_sighup_to_its_nodes(tmp_path):
    dev = Dev(tmp_path, nodes=1)
    try:
        dev.ready()
        dev.process.send_signal(signal.SIGUSR1)
        dev.said("SIGUSR1 ignored")
        dev.process.send_signal(signal.SIGHUP)
        wait_until("the node's log", lambda: "SIGHUP received" in (tmp_path / "node-1/node.log").read_text())
    finally:
        code = dev.stop()
    assert code == 0
