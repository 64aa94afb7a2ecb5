"""Rights to jobs in the command, the admin API and the console. `viewer` may describe everything, and `reader` may also read the topics."""

import json
from urllib.parse import quote

import httpx
import pytest

from chronik._kafka.client.administration import acls, topics, users
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.jobs import ENVIRONMENT, client_of, run, shop
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
PASSWORD = "a long password"
SECURED = {"super.users": "User:admin", "authorizer.class.name": "StandardAuthorizer", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
RIGHTS = {
    "viewer": {Resource.GROUP: [Operation.DESCRIBE], Resource.TOPIC: [Operation.DESCRIBE]},
    "reader": {Resource.GROUP: [Operation.DESCRIBE], Resource.TOPIC: [Operation.READ]},
    "resender": {Resource.GROUP: [Operation.DESCRIBE], Resource.TOPIC: [Operation.READ, Operation.WRITE]},
    "oncall": {Resource.GROUP: [Operation.READ, Operation.ALTER_CONFIGS], Resource.TOPIC: [Operation.READ, Operation.WRITE]},
}
PRIVATE = ('"ada"', '"bob"', "ConnectionError", "gateway refused", "unknown card")


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("rights")


@pytest.fixture(scope="module")
def cluster(folder):
    """Its admin API is open to everybody, which must not open the jobs."""
    keys = {"CHRONIK_AUDIT_FILE": str(folder / "audit.log"), "CHRONIK_ADMIN_AUTHENTICATION": "false"}
    with ProcessCluster(folder / "nodes", 1, ENVIRONMENT | keys) as made:
        with shop(made, folder), client_of(made) as client:
            for user in ("admin", *RIGHTS):
                users.set_password(client, user, PASSWORD)
        with client_of(made, access=Access(Login("admin", PASSWORD))) as client:
            topics.change_settings(client, "broker", "all", SECURED)
            wait_until("the ACLs", lambda: "ACLs are enforced" in made.nodes[1].log.read_text())
            for user, rights in RIGHTS.items():
                for resource, operations in rights.items():
                    acls.add(client, [Acl(resource, "*", Pattern.LITERAL, f"User:{user}", "*", one, Permission.ALLOW) for one in operations])
            acls.add(client, [Acl(Resource.GROUP, "billing.resent", Pattern.LITERAL, "User:resender", "*", Operation.READ, Permission.ALLOW)])
        yield made


def request(cluster, user, path, body=None):
    options = {"auth": user and (user, PASSWORD), "headers": {"Chronik-Console": "1"}, "timeout": WAIT_S, "trust_env": False, "verify": False}
    return httpx.request("POST" if body else "GET", f"http://127.0.0.1:{cluster.nodes[1].admin}{path}", json=body, **options)


def shown_to(cluster, user, code):
    """All that the command, the admin API and the console say."""
    login = {"user": user, "password": PASSWORD, "format": "json"}
    command = [run(cluster, f"jobs billing {rest}", code=code, **login) for rest in ("", "--limit 9", "--dead", "orders:0:0", "orders:0:3")]
    command.append(run(cluster, "group describe billing", **login))
    place = "topic=orders&partition=0&offset=0"
    admin = ["jobs?group=billing", f"jobs?group=billing&{place}", "jobs/summary?group=billing", "groups/billing"]
    console = ["jobs?group=billing", "group?group=billing", "groups", f"groups/of-record?{place}", "record?topic=dlq.billing&partition=0&offset=0"]
    return [
        "".join(command),
        "".join(request(cluster, user, f"/admin/{path}").text for path in admin),
        "".join(request(cluster, user, f"/console/api/{path}").text for path in console),
    ]


def test_keys_and_exceptions_need_the_right_to_read_their_topic(cluster):
    wait_until("the hot key", lambda: '"ada"' in run(cluster, "group describe billing", user="reader", password=PASSWORD))
    for text in shown_to(cluster, "reader", code=0):
        assert [word for word in PRIVATE if word not in text] == []
    for text in shown_to(cluster, "viewer", code=5):
        assert [word for word in PRIVATE if word in text] == []
    guess = request(cluster, "viewer", "/admin/jobs/plan?group=billing&action=cancel&key=ada").json()
    assert (guess["jobs"], guess["hidden"]) == (0, ["orders"])
    for text in ("ada", "typo", "nothing"):
        page = request(cluster, "viewer", f"/admin/jobs?group=billing&search={text}").json()
        assert page == {"jobs": [], "next": None, "searched": 0, "stopped_early": False, "hidden": ["dlq.billing", "orders"]}
        for query in ("cancel", "resend", "cancel&state=delayed", "resend&job=orders:0:3"):
            assert not request(cluster, "viewer", f"/admin/jobs/plan?group=billing&search={text}&action={query}").json().get("jobs")
    assert request(cluster, None, "/admin/jobs?group=billing").status_code == 401


def audited(folder):
    events = map(json.loads, (folder / "audit.log").read_text().splitlines())
    return [(one["action"], json.dumps(one.get("request"))) for one in events if (one["user"], one["result"]) == ("oncall", "ok")]


@pytest.mark.parametrize(("action", "key"), [("run-now", "eve"), ("cancel", "dan"), ("resend", "cy"), ("discard", "bob")])
def test_an_action_needs_its_right_and_is_audited(cluster, folder, action, key):
    plan = request(cluster, "reader", f"/admin/jobs/plan?group=billing&action={action}&key={key}").json()
    run(cluster, f"jobs billing {action} --key {key} --yes", code=5, user="reader", password=PASSWORD)
    for prefix in ("/admin", "/console/api"):
        assert [request(cluster, user, f"{prefix}/jobs/apply", plan).status_code for user in (None, "viewer", "reader")] == [401, 403, 403]
    assert request(cluster, "oncall", "/admin/jobs/apply", plan).json()["changed"] == 1
    assert request(cluster, "resender", "/admin/jobs/apply", plan).status_code == (200 if action == "resend" else 403)
    expected = {"AlterShareGroupOffsets", "POST /admin/jobs/apply"}
    wait_until("the audit log", lambda: {name for name, text in audited(folder) if f'"action": "{action}"' in text} == expected)


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_a_pause_needs_its_right_and_is_audited(cluster, folder, verb):
    before = len(audited(folder))
    run(cluster, f"group {verb} billing", code=5, user="reader", password=PASSWORD)
    for prefix in ("/admin", "/console/api"):
        assert request(cluster, "reader", f"{prefix}/jobs/{verb}", {"group": "billing"}).status_code == 403
    run(cluster, f"group {verb} billing", user="oncall", password=PASSWORD)
    wait_until("the audit log", lambda: any("share.paused.topics" in text for _, text in audited(folder)[before:]))


def test_a_group_with_a_hidden_topic_is_described_in_part(cluster, folder):
    application = "import chronik\nfor name in ('orders', 'salaries'):\n    chronik.Topic(name, str).handler(group='mixed')(lambda value: None)\n"
    (folder / "mixed.py").write_text(application)
    admin = {"user": "admin", "password": PASSWORD}
    with client_of(cluster, access=Access(Login("admin", PASSWORD))) as client:
        users.set_password(client, "dev", PASSWORD)
        rights = [(Resource.GROUP, "mixed"), (Resource.TOPIC, "orders"), (Resource.TOPIC, "dlq.mixed")]
        acls.add(client, [Acl(kind, name, Pattern.LITERAL, "User:dev", "*", Operation.READ, Permission.ALLOW) for kind, name in rights])
    with started(folder, f"chronik://admin:{quote(PASSWORD)}@{cluster.bootstrap}", *CHRONIK, "run", "mixed"):
        wait_until("the group", lambda: "mixed" in run(cluster, "group list", **admin))
        wait_until("both handlers", lambda: "2 members" in run(cluster, "group describe mixed", **admin))
        wait_until("its jobs", lambda: "orders" in run(cluster, "group describe mixed", **admin))
        text = run(cluster, "group describe mixed", code=5, user="dev", password=PASSWORD)
        assert "members hidden" in text and "orders" in text and "salaries" not in text
        refusal = run(cluster, "group reset mixed --topic orders --to-earliest --yes", code=1, user="dev", password=PASSWORD)
        assert "stop its consumers first" in refusal
