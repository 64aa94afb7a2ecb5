"""In the container of a secured node, kraft-ctl needs only a login. The certificate has one name, and an authority of its own."""

import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from cli.certificates import authority
from cli.config import load, node_config
from cli.ctl.admin import Admin
from cli.ctl.command import session_of
from cli.local_node import completed, read_note, write_note
from tests.support.processes import ROOT, ProcessCluster, wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("ca_key", "mechanism"),
    [("KAFKA_TLS_LIVE_CA_FILE", "SCRAM-SHA-512"), pytest.param("CLUSTER_NETWORK_TLS_CA_FILE", "SCRAM-SHA-256", marks=pytest.mark.long)],
)
def test_a_login_is_enough(ca_key, mechanism, tmp_path):
    own = authority.new_authority("own")
    pair = authority.for_node(own, ["localhost"], 1)
    (tmp_path / "ca.crt").write_bytes(own.certificate_pem)
    (tmp_path / "tls.pem").write_bytes(pair.key_pem + pair.certificate_pem)
    container = {"CHRONIK_IN_IMAGE": "1", "KUBERNETES_SERVICE_HOST": "127.0.0.1", "TMPDIR": str(tmp_path)}
    cluster = ProcessCluster(tmp_path, 1, forked=False)
    node = cluster.nodes[1]
    node.environment |= {
        **container,
        **{f"CHRONIK_{port}_CERT_FILE": str(tmp_path / "tls.pem") for port in ("KAFKA_TLS", "ADMIN_TLS", "CLUSTER_NETWORK_TLS")},
        "CHRONIK_CLUSTER_NETWORK_TLS_KEY_FILE": str(tmp_path / "tls.pem"),
        "CHRONIK_CLUSTER_NETWORK_TLS_CA_FILE": str(tmp_path / "ca.crt"),
        f"CHRONIK_{ca_key}": str(tmp_path / "ca.crt"),
        "CHRONIK_ADVERTISED_HOST": "localhost",
        "CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": mechanism,
    }

    def ctl(*arguments):
        variables = {**os.environ, **container, "CHRONIKCTL_PASSWORD": "secret", "CHRONIKCTL_CONFIG": os.devnull}
        command = [sys.executable, "-P", ROOT / "chronik/ctl.py", *arguments]
        return subprocess.run(command, env=variables, input="secret\n", capture_output=True, text=True, check=False)

    with cluster:
        created = ctl("user", "create", "ann", "--admin", f"127.0.0.1:{node.admin}")
        assert created.returncode == 0, created.stderr
        made = ctl("topic", "create", "orders", "--user", "ann")
        assert made.returncode == 0, made.stderr
        wait_until("the topic", lambda: "orders" in ctl("topic", "list", "--user", "ann").stdout)
    assert not [file for file in tmp_path.glob("chronik-node*") if b"PRIVATE" in file.read_bytes()]


@pytest.mark.parametrize("name", ["servers", "registry", "admin", "tls_ca", "client_file"])
def test_a_command_for_another_cluster_takes_nothing_from_the_node(name):
    assert completed({name: "other"}, {"servers": "own:9092", "tls_ca": "own.pem"}) == {name: "other"}


def test_other_nodes_are_asked_with_tls_and_the_own_one_with_the_local_token():
    admin = Admin("127.0.0.1:8080", 1, note={"own_host": "127.0.0.1", "nodes_ca": ""})
    urls = [admin.for_node({"addr": f"127.0.0.{node}:9093", "admin_port": 8080, "node_id": node}).url for node in (1, 2)]
    assert urls == ["http://127.0.0.1:8080", "https://127.0.0.2:8080"]


@pytest.fixture
def start_node(tmp_path, monkeypatch):
    """Leaves the note of a node that has TLS only for Kafka clients."""
    pair = authority.for_node(authority.new_authority("own"), ["localhost"], 1)
    (tmp_path / "tls.pem").write_bytes(pair.key_pem + pair.certificate_pem)
    monkeypatch.setenv("CHRONIK_IN_IMAGE", "1")
    monkeypatch.setenv("CHRONIKCTL_CONFIG", os.devnull)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return lambda **variables: write_note(node_config(load({}, {"CHRONIK_KAFKA_TLS_CERT_FILE": str(tmp_path / "tls.pem"), **variables}, None)))


def test_a_registry_without_tls_is_asked_without_it(start_node):
    class Subjects(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(b'HTTP/1.0 200 OK\r\n\r\n["orders"]')

    with HTTPServer(("127.0.0.1", 0), Subjects) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        start_node(CHRONIK_SCHEMA_REGISTRY_PORT=str(server.server_port))
        assert session_of({"context": None, "registry": None}).registry().ask("GET", "subjects") == ["orders"]


def test_containers_that_share_the_directory_find_their_own_nodes(start_node, monkeypatch):
    for name in ("one", "two"):
        monkeypatch.setattr("socket.gethostname", lambda name=name: name)
        assert read_note() == {}
        start_node(CHRONIK_ADVERTISED_HOST=name)
    monkeypatch.setattr("socket.gethostname", lambda: "one")
    assert read_note()["servers"] == "one:9092"


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root, to give a file to another user")
def test_the_note_of_another_user_is_ignored(start_node, tmp_path):
    """It could send the password anywhere."""
    start_node()
    assert read_note()
    (note,) = tmp_path.glob("chronik-node*.json")
    os.chown(note, 54321, -1)
    assert read_note() == {}
