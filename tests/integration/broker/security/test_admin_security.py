"""TLS, users and the audit log on the HTTP ports of real nodes."""

import asyncio
import io
import json
import tarfile
from contextlib import ExitStack

import httpx
import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import InvalidStatus

from cli.certificates import folder
from tests.integration.support.commands import kraft_ctl
from tests.support.issuer import LocalIssuer
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_base
from wal.system import tls_context

pytestmark = pytest.mark.slow
TOKEN = {"Authorization": "Bearer secret-token"}
LEVELS = {"levels": "info"}


class Secured:
    """A node with two workers, so that there is a supervisor. `ann` may describe the cluster, `bob` nothing."""

    def __init__(self, directory, issuer):
        self.directory, self.issuer, self.files = directory, issuer, directory / "certificates"
        folder.create(self.files, ["node1"], 1)
        folder.add_client(self.files, "admin", 1, renew=False)
        first_port = free_base(range(7))
        self.supervisor = first_port + 6
        keys = {
            "ADMIN_TLS_CERT_FILE": self.files / "nodes/node1/node.pem",
            "ADMIN_TLS_CLIENT_CA_FILE": self.files / "nodes/node1/clients-ca.pem",
            "ADMIN_TLS_CA_FILE": self.files / "ca.pem",
            "ADMIN_PRINCIPAL_RULES": "RULE:CN=([^,]+)/$1/",
            "ADMIN_PROTECT_READING": "true",
            "ADMIN_TOKEN": "secret-token",
            "AUDIT_FILE": directory / "audit.log",
            "OAUTH_JWKS_URL": issuer.settings["sasl.oauthbearer.jwks.endpoint.url"],
            "OAUTH_ISSUER": issuer.settings["sasl.oauthbearer.expected.issuer"],
            "OAUTH_AUDIENCE": issuer.settings["sasl.oauthbearer.expected.audience"],
            "KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512,OAUTHBEARER",
            "WORKERS_COUNT": 2,
            "WORKERS_API_PORT": self.supervisor,
            "WORKERS_FIRST_PORT": first_port,
        }
        self.cluster = ProcessCluster(directory, 1, {f"CHRONIK_{name}": str(value) for name, value in keys.items()})
        self.node = self.cluster.nodes[1]

    def ctl(self, line, user="", text=""):
        done = kraft_ctl(self.cluster, *line.split(), text=text, CHRONIKCTL_USER=user, CHRONIKCTL_PASSWORD=f"secret:{user}")
        return done.stderr if done.returncode else "ok"

    def context(self, certificate=None):
        context = tls_context(ca_file=self.files / "ca.pem")
        if certificate:
            context.load_cert_chain(certificate)
        return context

    def ask(self, path, body=None, user="", port=0, certificate=None, **options):
        options |= {"auth": (user, f"secret:{user}")} if user else {}
        url = f"https://127.0.0.1:{port or self.node.admin}{path}"
        return httpx.request(
            "GET" if body is None else "POST", url, json=body, verify=self.context(certificate), timeout=60, trust_env=False, **options
        )

    def audit(self):
        return "".join(path.read_text() for path in self.directory.glob("audit*.log"))

    def wait_audited(self, **fields):
        wait_until(str(fields), lambda: any(fields.items() <= json.loads(line).items() for line in self.audit().splitlines()))


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with LocalIssuer() as issuer:
        made = Secured(tmp_path_factory.mktemp("secured"), issuer)
        with made.cluster, ExitStack() as stack:
            stack.callback(made.node.terminate, 60)  # workers outlive a supervisor that is killed
            wait_until("both workers", lambda: made.ask("/health", port=made.supervisor).status_code == 200)
            for user in ("admin", "ann", "bob"):
                assert made.ctl(f"user create {user}", text=f"secret:{user}") == "ok"
            assert made.ask("/metrics", user="admin").status_code == 200
            assert "only if ACLs are enforced" in made.ask("/admin/log-level", LEVELS, "admin").text
            assert made.ctl("config set broker all super.users=User:admin authorizer.class.name=StandardAuthorizer", "admin") == "ok"
            assert made.ctl("acl add ann --operation describe --cluster", "admin") == "ok"
            wait_until("the ACLs", lambda: [made.ask("/health", user=one).status_code for one in ("ann", "bob")] == [200, 403])
            yield made
        assert made.cluster.surprises() == []
        assert "secret" not in made.audit()


@pytest.mark.parametrize(("user", "read", "change"), [("", 401, 401), ("eve", 401, 401), ("bob", 403, 403), ("ann", 200, 403), ("admin", 200, 422)])
def test_acls_decide_on_the_ports_of_node_and_supervisor(secured, user, read, change):
    for port, path in ((secured.node.admin, "/admin/log-level"), (secured.supervisor, "/scale")):
        assert secured.ask("/metrics", None, user, port).status_code == read
        assert secured.ask(path, {}, user, port).status_code == change
        secured.wait_audited(action=f"POST {path}", user=user if read != 401 else "", result="failed" if user == "admin" else "refused")


def test_tokens_and_certificates_log_in(secured):
    def status(authorization="", origin="", **options):
        headers = {name: value for name, value in (("Authorization", authorization), ("Origin", origin)) if value}
        return secured.ask("/admin/log-level", LEVELS, headers=headers, **options).status_code

    issue, certificate = secured.issuer.token, secured.files / "clients/admin.pem"
    tokens = ("secret-token", issue("admin"), issue("ann"), issue("admin", exp=1), "secret.wrong.token")
    assert [status(f"Bearer {token}") for token in tokens] == [200, 200, 403, 401, 401]
    assert status("Basic !") == status(auth=("admin", "secret")) == 401
    assert status(certificate=certificate) == 200
    assert status(certificate=certificate, origin="https://example.com") == 401
    assert status(certificate=secured.files / "nodes/node1/node.pem") == 401, "no rule matches"
    secured.wait_audited(user="admin", login="certificate", result="ok", request=LEVELS)
    folder.create(other := secured.directory / "other", ["node1"], 1)
    folder.add_client(other, "admin", 1, renew=False)
    with pytest.raises(httpx.TransportError):
        status(certificate=other / "clients/admin.pem")


def test_plain_http_serves_only_probes(secured):
    address = f"127.0.0.1:{secured.node.admin}"
    assert [secured.node.get(f"/health/{probe}")[0] for probe in ("live", "ready", "startup")] == [200] * 3
    for path in ("/metrics", "/live", "/admin/users"):
        assert httpx.get(f"http://{address}{path}", headers=TOKEN, trust_env=False).json()["message"] == "this port needs TLS"
    assert "check --tls-ca" in secured.ctl(f"nodes --admin https://{address}")
    assert secured.ask("/admin/cluster/reassign", ["x" * (2 << 20)], headers=TOKEN).status_code == 413


async def test_the_live_feed_needs_tls(secured):
    """The blocking client of websockets uses its TLS socket in two threads, and now and then loses the connection."""
    address = f"127.0.0.1:{secured.node.admin}"
    with pytest.raises(InvalidStatus, match="401"):
        await connect(f"ws://{address}/live", additional_headers=TOKEN, open_timeout=60)
    async with connect(f"wss://{address}/live", ssl=secured.context(), additional_headers=TOKEN, open_timeout=60) as live:
        pong = await live.ping()
        await asyncio.wait_for(pong, 60)


def test_a_node_collects_diagnostics_over_tls(secured):
    assert secured.ask("/admin/diagnostics", {}, "admin").status_code == 202
    wait_until("the archive", lambda: secured.ask("/admin/diagnostics", user="admin").status_code == 200)
    with tarfile.open(fileobj=io.BytesIO(secured.ask("/admin/diagnostics", user="admin").content)) as archive:
        metrics = [archive.extractfile(one).read() for one in archive if "metrics" in one.name]
    assert len(metrics) == 2 and all(b"chronik_raft_term" in one for one in metrics)


def test_kafka_requests_are_audited(secured):
    assert "ACLs do not allow" in secured.ctl("topic create orders", "bob")
    assert secured.ctl("topic create orders", "admin") == "ok"
    assert secured.ctl("topic list", "eve") != "ok"
    secured.wait_audited(action="Access", result="refused", user="bob", operation="CREATE", name="orders")
    secured.wait_audited(action="CreateTopics", result="ok", user="admin", host="127.0.0.1")
    secured.wait_audited(action="Login", result="refused")
