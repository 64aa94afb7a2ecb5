"""The console on two nodes with logins, ACLs and HTTPS. That of node 2 is read-only. `ann` may only read the topic `orders`."""

import pytest
from playwright.sync_api import expect

from chronik._jobs.client.pausing import set_paused
from chronik._jobs.client.provisioning import ensure_topic
from chronik._kafka.client.administration import acls, groups, share_groups, topics, users
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from chronik._topics.schedules.states import State
from chronik._topics.schedules.store import Store, create_topic
from cli.certificates import folder
from tests.integration.support.console import MARKS, opened
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium
from tools.harness.ports import free_ports

pytestmark = [pytest.mark.area("jobs"), *MARKS]
SECURED = {"super.users": "User:admin", "authorizer.class.name": "StandardAuthorizer", "sasl.enabled.mechanisms": "SCRAM-SHA-512"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("console")
    folder.create(directory / "tls", ["node1"], 1)
    keys = {"TLS_CERT_FILE": str(directory / "tls/nodes/node1/node.pem"), "PROTECT_READING": "true", "TOKEN": "secret-token"}
    made = ProcessCluster(directory, 2, {f"CHRONIK_ADMIN_{name}": value for name, value in keys.items()})
    made.nodes[1].environment["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(free_ports(1)[0])
    made.nodes[2].environment["CHRONIK_ADMIN_CONSOLE"] = "read-only"
    with made:
        with Client(parse_servers(made.bootstrap), 60) as client:
            for user in ("admin", "ann"):
                users.set_password(client, user, f"secret:{user}")
            for topic in ("orders", "salaries"):
                topics.create(client, topic, 2, 2, {})
                Producer(client).write(topic, [Record(0, 0, None, b"content", ())] * 2, [0, 1])
            groups.commit(client, "payroll", {("salaries", 0): 0})
        with Client(parse_servers(made.bootstrap), 60, access=Access(Login("admin", "secret:admin"))) as client:
            topics.change_settings(client, "broker", "all", SECURED)
            wait_until("the ACLs", lambda: all("ACLs are enforced" in node.log.read_text() for node in made.nodes.values()))
            acls.add(client, [Acl(Resource.TOPIC, "orders", Pattern.LITERAL, "User:ann", "127.0.0.1", Operation.READ, Permission.ALLOW)])
        yield made
    assert made.surprises() == []


@pytest.fixture(scope="module")
def browser():
    with chromium() as made:
        yield made


@pytest.fixture
def console(browser, cluster):
    with opened(browser, f"https://127.0.0.1:{cluster.nodes[1].admin}") as made:
        yield made


def log_in(console, user, password=None):
    console.fill({"User": user, "Password": password or f"secret:{user}"})
    console.button("Log in").click()


def status(console, path, body=None):
    options = {"method": "POST", "data": body} if body else {}
    return console.page.request.fetch(f"{console.url}/console/api/{path}", headers={"Chronik-Console": "1"}, **options).status


def test_a_user_with_few_rights_sees_and_changes_nothing_else(console):
    console.open("topics")
    assert status(console, "topics") == 401
    log_in(console, "ann", "wrong")
    console.sees("password is wrong")
    console.photograph("login")
    log_in(console, "ann")
    expect(console.page.locator("td a")).to_have_text(["orders"])
    (cookie,) = console.page.context.cookies()
    assert (cookie["httpOnly"], cookie["secure"], cookie["sameSite"]) == (True, True, "Strict")
    console.open("topics/orders")
    expect(console.page.locator("td.value")).to_have_text(["content"] * 2)
    expect(console.button("Produce record")).to_have_count(0)
    expect(console.page.get_by_role("link", name="Broker settings")).to_have_count(0)
    console.open("groups")
    console.sees("No groups")
    console.open("access/users")
    console.sees("Ask an administrator")
    console.photograph("few rights")
    paths = ["overview", "history", "requests", "mirrors", "users", "acls", "quotas", "group?group=payroll", "raft?topic=__meta&partition=0"]
    paths += ["backups", "backups/restores", "backups/topics?at_ms=0", "backups/preview?topic=orders&at_ms=0"]
    paths += [f"{path}?topic=salaries&partition=0&offset=0" for path in ("topic", "groups", "raft", "record", "record/value", "records/export")]
    assert {path: status(console, path) for path in paths} == dict.fromkeys(paths, 403)
    assert status(console, "record/resend", {"topic": "orders", "partition": 0, "offset": 0}) == 403
    assert status(console, "topic/delete", {"topic": "orders"}) == 403
    assert status(console, "backups/restore", {"topic": "orders", "name": "copy", "at_ms": 0}) == 403
    assert status(console, "backups/cancel", {"task": "1"}) == 403
    assert status(console, "schema/register", {"subject": "orders-value", "content": {"schema": '"int"'}}) == 403
    console.button("Log out ann").click()
    console.sees("Log in")
    console.page.context.add_cookies([cookie])
    assert status(console, "topics") == 401


def test_users_acls_and_quotas_are_managed(console):
    console.open("access/users")
    log_in(console, "admin")
    console.act("Create user", {"Name": "ann", "Password": "other"}, refused="is a user ann")
    console.act("Create user", {"Name": "bob", "Password": "secret:bob"})
    console.photograph("users")
    console.open("access/acls")
    console.act("Add ACL", {"Principal": "User:bob", "Resource": "cluster", "Operation": "describe"})
    console.sees("kafka-cluster")
    console.photograph("acls")
    console.open("access/quotas")
    console.act("Set quota", {"User": "bob", "Client id": "*", "Limit per node": "1000000"})
    console.sees("1,000,000")
    console.photograph("quotas")
    for view, remove in (("quotas", "Remove"), ("acls", "Remove"), ("users", "Delete")):
        console.open(f"access/{view}")
        console.act(remove, within=console.row("bob"))
        expect(console.row("bob")).to_have_count(0)


def test_a_read_only_console_refuses_even_the_admin_token(console, cluster):
    console.url = f"https://127.0.0.1:{cluster.nodes[2].admin}"
    console.open("topics/salaries")
    console.button("Use a token instead").click()
    console.fill({"Token": "secret-token"})
    console.button("Log in").click()
    expect(console.page.locator("td.value")).to_have_text(["content"] * 2)
    expect(console.button("Delete topic")).to_have_count(0)
    assert status(console, "topic/delete", {"topic": "salaries"}) == 403
    assert status(console, "backups/restore", {"topic": "salaries", "name": "copy", "at_ms": 0}) == 403
    console.open("schemas")
    console.sees("The schema registry is off")


def test_a_schedule_needs_the_rights_of_its_guide(console, cluster):
    queue = "schedule.report"
    body = {"name": "report"}

    def statuses():
        return [row["status"] for row in console.page.request.get(f"{console.url}/console/api/schedules").json()["schedules"]]

    def allow(operation, resource):
        acls.add(client, [Acl(resource, queue, Pattern.LITERAL, "User:ann", "*", operation, Permission.ALLOW)])

    with Client(parse_servers(cluster.bootstrap), 60, access=Access(Login("admin", "secret:admin"))) as client:
        store = Store(client, queue)
        ensure_topic(client, queue, create_topic)
        assert store.maybe_change(store.look(), State(0, "every 1 d", 1 << 32))
        share_groups.reset(client, queue, {(queue, 0): 1})
        console.open("schedules")
        log_in(console, "ann")
        console.sees("No schedules")
        allow(Operation.DESCRIBE, Resource.GROUP)
        wait_until("the schedule", lambda: statuses() == ["unknown"])
        allow(Operation.READ, Resource.TOPIC)
        wait_until("its state", lambda: statuses() == ["stopped"])
        console.sees("every 1 d")
        expect(console.row("report").get_by_role("button")).to_have_count(0)
        console.row("report").get_by_role("link").click()
        console.sees("Ruleevery 1 d")
        expect(console.button("Run now").or_(console.button("Remove"))).to_have_count(0)
        assert status(console, "schedule/run", body) == status(console, "schedule/remove", body) == 403
        allow(Operation.WRITE, Resource.TOPIC)
        wait_until("the run", lambda: status(console, "schedule/run", body) == 200)
        set_paused(client, queue, None, paused=True)
        wait_until("the pause", lambda: statuses() == ["paused"])
        allow(Operation.DELETE, Resource.GROUP)
        allow(Operation.DELETE, Resource.TOPIC)
        acls.add(client, [Acl(Resource.TOPIC, f"dlq.{queue}", Pattern.LITERAL, "User:ann", "*", Operation.DELETE, Permission.ALLOW)])
        wait_until("the removal", lambda: status(console, "schedule/remove", body) == 200)
        assert statuses() == []
