"""Commands find the admin port and the schema registry through the brokers, and never take those of another cluster."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from typer.testing import CliRunner

from cli.certificates import folder
from cli.ctl.admin import Admin
from cli.ctl.app import app
from cli.ctl.command import LOCAL_ADMIN, LOCAL_CLUSTER, Session
from cli.ctl.exits import CommandError, Exit
from cli.ctl.identity import Place
from raft.core.cluster_id import fingerprint
from tests.integration.support.commands import addresses, kraft_ctl
from tests.integration.support.older import RELEASE_0_7, older_version
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_base, free_ports

PASSWORD = "a long password"
BESIDE = "127.0.0.2"
"""Another address of this machine. Like a mapping of ports, it gives one port number to two programs."""


def run(line, code=0, text=PASSWORD, **variables):
    done = kraft_ctl(None, *line.split(), "--timeout", "60", text=text, **variables)
    assert done.returncode == code, done.stderr
    return done.stderr + done.stdout


def with_registry(directory, nodes=1, **variables):
    cluster = ProcessCluster(directory, nodes, {"CHRONIK_ADMIN_HOST": "127.0.0.1", **variables})
    for node, port in zip(cluster.nodes.values(), free_ports(nodes), strict=True):
        node.environment["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(port)
    return cluster


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    with with_registry(tmp_path_factory.mktemp("first"), 2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def second(tmp_path_factory):
    with with_registry(tmp_path_factory.mktemp("second")) as cluster:
        yield cluster


@pytest.fixture
def stranger():
    """Starts a port that shows another cluster. Returns the paths and credentials that it gets."""
    requests, servers = [], []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            requests.append((self.path, self.headers.get("Authorization")))
            self.send_response(200)
            self.send_header("Chronik-Cluster", "another")
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_POST = do_GET

        def log_message(self, *_): ...

    def start(port):
        servers.append(ThreadingHTTPServer((BESIDE, port), Handler))
        threading.Thread(target=servers[-1].serve_forever, kwargs={"poll_interval": 0.01}).start()
        return requests

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def test_a_change_reaches_only_the_cluster_in_the_variable(first, second):
    assert run("user create ann", CHRONIK_URL=f"chronik://{second.bootstrap}") == "created user ann\n"
    assert "ann" in second.nodes[1].get("/admin/users")[1]
    assert "ann" not in run(f"user list -b {first.bootstrap}", CHRONIK_URL=second.bootstrap, CHRONIKCTL_ADMIN=f"127.0.0.1:{second.nodes[1].admin}")


def test_a_reset_and_the_status_of_its_group_follow_the_variable(first, second):
    run("topic create clicks", CHRONIK_URL=second.bootstrap)
    assert "warning" not in run("group reset readers --topic clicks --to-earliest --yes", CHRONIK_URL=second.bootstrap)
    wait_until("the columns of the admin API", lambda: "BEHIND" in run("group describe readers", CHRONIK_URL=second.bootstrap))
    assert "readers" not in run(f"group list -b {first.bootstrap}")


def test_a_context_with_only_brokers_leads_to_its_registry(first, second, tmp_path):
    contexts = {"CHRONIKCTL_CONFIG": str(tmp_path / "contexts")}
    assert kraft_ctl(None, "context", "set", "two", "-b", second.bootstrap, **contexts).returncode == 0
    (tmp_path / "order.avsc").write_text(json.dumps({"type": "record", "name": "Order", "fields": [{"name": "total", "type": "int"}]}))
    run(f"schema register orders-value {tmp_path / 'order.avsc'} --context two", **contexts)
    run(f"topic create orders -b {second.bootstrap}")
    run(f"produce orders --value-schema latest -b {second.bootstrap}", text='{"total": 4711}\n')
    assert "4711" in run(f"sql -b {second.bootstrap}", text="select total from orders")
    assert "orders-value" not in run(f"schema list -b {first.bootstrap}")


def test_the_named_broker_chooses_the_node_and_a_dead_one_is_passed(first):
    (closed,) = free_ports(1)
    for node in first.nodes.values():
        assert f"http://127.0.0.1:{node.admin}/" in run(f"console -b 127.0.0.1:{closed},127.0.0.1:{node.kafka}")


def test_the_admin_port_names_its_registry(second):
    node = second.nodes[1]
    place = Admin(f"127.0.0.1:{node.admin}", 60).registry()
    assert place.addresses == f"http://127.0.0.1:{node.environment['CHRONIK_SCHEMA_REGISTRY_PORT']}"


def test_a_real_port_of_another_cluster_gets_no_change(first, second):
    of_first = fingerprint(json.loads(first.nodes[1].get("/admin/node/info")[1])["cluster_id"])
    admin = Admin(lambda _: Place(f"127.0.0.1:{second.nodes[1].admin}", of_first), 60)
    with pytest.raises(CommandError, match=r"belongs to another cluster.* with --admin"):
        admin.post("/admin/log-level", {"levels": "info"})


def test_a_port_of_another_cluster_gets_no_credential_and_the_one_on_loopback_is_found(second, stranger):
    node = second.nodes[1]
    requests = stranger(node.admin)
    stranger(int(node.environment["CHRONIK_SCHEMA_REGISTRY_PORT"]))
    assert run(f"user create bob -b {BESIDE}:{node.kafka} --token secret") == "created user bob\n"
    run(f"schema list -b {BESIDE}:{node.kafka}")
    assert set(requests) == {("/health/live", None)}


@pytest.mark.parametrize("command", ["topic list", "lag"])
def test_another_port_in_place_of_a_broker_is_named(first, command):
    node = first.nodes[1]
    causes = {node.raft: "the Raft port", node.admin: "the admin port", node.environment["CHRONIK_SCHEMA_REGISTRY_PORT"]: "a schema registry"}
    for port, cause in causes.items():
        assert cause in run(f"{command} -b 127.0.0.1:{port}", Exit.UNREACHABLE)


@pytest.mark.slow
def test_a_secured_node_with_workers_needs_no_right_to_be_found(tmp_path):
    folder.create(tmp_path / "tls", ["node1"], 1)
    certificate = str(tmp_path / "tls/nodes/node1/node.pem")
    first_port = free_base(range(7))
    keys = {
        "KAFKA_TLS_CERT_FILE": certificate,
        "ADMIN_TLS_CERT_FILE": certificate,
        "ADMIN_TLS_CA_FILE": tmp_path / "tls/ca.pem",
        "KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512",
        "WORKERS_COUNT": 2,
        "WORKERS_API_PORT": first_port + 6,
        "WORKERS_FIRST_PORT": first_port,
    }
    with with_registry(tmp_path, **{f"CHRONIK_{name}": str(value) for name, value in keys.items()}) as cluster:
        node = cluster.nodes[1]
        try:
            trust = f"ssl_ca_certs={tmp_path / 'tls/ca.pem'}"
            second_worker = f"chroniks://127.0.0.1:{first_port + 3}?{trust}"
            wait_until("the second worker", lambda: run(f"user list -b {second_worker}"))
            run(f"user create admin -b {second_worker}")
            run(f"user create shop -b {second_worker}")
            assert f"https://127.0.0.1:{node.admin}/" in run(f"console -b {second_worker}")
            url = f"chroniks://shop:{PASSWORD.replace(' ', '%20')}@{cluster.bootstrap}?{trust}"
            acls = "config set broker all super.users=User:admin authorizer.class.name=StandardAuthorizer"
            run(f"{acls} --user admin", CHRONIK_URL=url, CHRONIKCTL_PASSWORD=PASSWORD)
            wait_until("the ACLs", lambda: "User:shop" in run("user create eve", Exit.DENIED, CHRONIK_URL=url))
            run("lag", CHRONIK_URL=url)
            assert "no schemas" in run("schema list", CHRONIK_URL=url)
            assert run("user create eve --user admin", CHRONIK_URL=url, CHRONIKCTL_PASSWORD=PASSWORD) == "created user eve\n"
        finally:
            node.terminate()  # workers outlive a supervisor that is killed


@pytest.mark.slow
@pytest.mark.area("upgrades")
def test_release_0_7_needs_the_flag_and_can_show_its_cluster(tmp_path):
    cluster = ProcessCluster(tmp_path, 1)
    node = cluster.nodes[1]
    node.program = older_version(tmp_path / "older", RELEASE_0_7)
    with cluster:
        assert "add --admin HOST:PORT" in run("user create ann", Exit.USAGE, CHRONIK_URL=cluster.bootstrap)
        run(f"user create ann --admin 127.0.0.1:{node.admin}", CHRONIK_URL=cluster.bootstrap)
        own = fingerprint(json.loads(node.get("/admin/node/info")[1])["cluster_id"])
        assert Admin(lambda _: Place(f"127.0.0.1:{node.admin}", own), 60).get("/admin/users")[0]["name"] == "ann"


@pytest.fixture
def by_default(first, monkeypatch):
    """Makes `first` the default cluster. Returns a function that runs a command in this process."""
    node = first.nodes[1]
    admin = f"127.0.0.1:{node.admin}"
    registry = f"127.0.0.1:{node.environment['CHRONIK_SCHEMA_REGISTRY_PORT']}"
    replaced = {LOCAL_CLUSTER: first.bootstrap, LOCAL_ADMIN: admin}
    monkeypatch.setattr(Session.__init__, "__defaults__", tuple(replaced.get(str(one), one) for one in Session.__init__.__defaults__))
    monkeypatch.setattr("cli.ctl.command.LOCAL_ADMIN", admin)
    monkeypatch.setattr("cli.ctl.defaults.LOCAL_ADMIN", admin)
    monkeypatch.setattr("chronik._cluster.handle.LOCAL_CLUSTER", first.bootstrap)
    monkeypatch.setattr("chronik._cluster.handle.LOCAL_REGISTRY", registry)

    def invoke(line, code=0, **variables):
        done = CliRunner().invoke(app, f"{line} --timeout 60", input=PASSWORD, env=addresses(None) | variables, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done.output

    return invoke


def test_an_admin_address_alone_changes_no_other_cluster(first, second, by_default, tmp_path):
    (closed,) = free_ports(1)
    other = f"127.0.0.1:{second.nodes[1].admin}"
    by_default("topic create kept")
    assert "belongs to another cluster" in by_default("topic delete kept --yes", Exit.USAGE, CHRONIKCTL_ADMIN=other)
    assert "does not show" in by_default("topic delete kept --yes", Exit.USAGE, CHRONIKCTL_ADMIN=f"127.0.0.1:{closed}")
    assert "deleted" in by_default("topic delete kept --yes", CHRONIKCTL_ADMIN=f"127.0.0.1:{closed},127.0.0.1:{first.nodes[2].admin}")
    (tmp_path / "count.avsc").write_text('"int"')
    by_default(f"schema register counts-value {tmp_path / 'count.avsc'}", CHRONIKCTL_ADMIN=other)
    assert "counts-value" in run(f"schema list -b {second.bootstrap}")
    assert "counts-value" not in by_default("schema list")


@pytest.mark.parametrize("has_variable", [False, True])
def test_a_container_is_not_changed_while_the_url_names_another_cluster(first, second, by_default, monkeypatch, has_variable):
    monkeypatch.setattr("cli.local_node.read_note", lambda: {"own_host": "node1"})
    if has_variable:
        monkeypatch.setenv("CHRONIKCTL_BOOTSTRAP_SERVERS", first.bootstrap)
    name = f"inside-{has_variable}"
    changes = (f"topic create {name}", f"user create {name}")
    for line in (*changes, "schema delete unknown --yes"):
        assert "names another cluster" in by_default(line, Exit.USAGE, CHRONIK_URL=second.bootstrap)
    assert name not in by_default("user list", CHRONIK_URL=second.bootstrap)
    for line in changes:
        assert "created" in by_default(line, CHRONIK_URL=f"chronik://shop:secret@127.0.0.1:{first.nodes[2].kafka}")
        assert "created" in by_default(f"{line} -b {second.bootstrap}", CHRONIK_URL=second.bootstrap)


def test_a_container_is_not_changed_while_another_machine_in_the_url_is_down(by_default, monkeypatch):
    (closed,) = free_ports(1)
    monkeypatch.setattr("cli.local_node.read_note", lambda: {"own_host": "node1"})
    monkeypatch.setattr("cli.ctl.defaults.is_this_machine", lambda _: False)
    assert "does not show" in by_default("user create carl", Exit.USAGE, CHRONIK_URL=f"127.0.0.1:{closed}")
