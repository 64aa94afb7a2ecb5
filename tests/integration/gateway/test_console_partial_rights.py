"""The console for `dev`, who has the rights of the guide for one of the two topics of a group."""

import pytest
from playwright.sync_api import expect

from chronik._jobs.client.pausing import paused_topics, set_paused
from chronik._kafka.client.administration import acls, topics, users
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.console import MARKS, opened
from tests.integration.support.jobs import ENVIRONMENT, client_of, data, send
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = [pytest.mark.area("jobs"), *MARKS]
APPLICATION = """
import chronik

@chronik.Topic("orders", str).handler(group="billing", backoff=3000, max_backoff=3000)
def bill(order):
    raise chronik.Reject("unknown card") if order == "typo" else ConnectionError("gateway refused")

@chronik.Topic("salaries", str).handler(group="billing", backoff=3000, max_backoff=3000)
def pay(salary):
    raise PermissionError("secret")
"""
SECURED = {"super.users": "User:ANONYMOUS", "authorizer.class.name": "StandardAuthorizer"}
RIGHTS = [(Resource.GROUP, "billing"), (Resource.TOPIC, "orders"), (Resource.TOPIC, "dlq.billing")]
HIDDEN = ("salaries", "PermissionError", "secret")
VIEWS = (
    "",
    "topics",
    "topics/orders",
    "topics/orders/partitions",
    "topics/orders/consumers",
    "topics/dlq.billing",
    "groups",
    "jobs",
    "schedules",
    "schemas",
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rights")
    (folder / "shop.py").write_text(APPLICATION)
    with ProcessCluster(folder, 1, ENVIRONMENT | {"CHRONIK_ADMIN_LOGINS": "true"}) as made, client_of(made) as client:
        for topic in ("orders", "salaries"):
            topics.create(client, topic, 1, -1, {})
        send(made, "orders", ("ada", "tea"), ("bob", "typo"))
        send(made, "salaries", ("cy", "secret"))
        with started(folder, f"chronik://{made.bootstrap}", *CHRONIK, "run", "shop"):
            wait_until("the failures", lambda: len(data(made, "jobs billing")["failures"]) == 3)
            yield made


@pytest.fixture(scope="module")
def console(cluster):
    with client_of(cluster) as client:
        users.set_password(client, "dev", "password of dev")
        topics.change_settings(client, "broker", "all", SECURED)
        wait_until("the ACLs", lambda: "ACLs are enforced" in cluster.nodes[1].log.read_text())
        acls.add(client, [Acl(kind, name, Pattern.LITERAL, "User:dev", "*", Operation.READ, Permission.ALLOW) for kind, name in RIGHTS])
    with chromium() as browser, opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as made:
        made.open("topics")
        made.fill({"User": "dev", "Password": "password of dev"})
        made.button("Log in").click()
        made.sees("Log out dev")
        yield made


def assert_hides_the_other_topic(text):
    assert [word for word in HIDDEN if word in text] == []


def test_the_page_of_the_group_shows_the_jobs_of_the_one_topic(console):
    console.open("groups/billing")
    console.sees("also reads topics that you may not see", "except for the dead letters", "ConnectionError", "The members are hidden")
    expect(console.row("orders:0:1")).to_contain_text("unknown card")
    console.photograph("rights group")
    assert_hides_the_other_topic(console.page.request.get(f"{console.url}/console/api/group?group=billing").text())
    console.button("Reset offsets").click()
    expect(console.dialog.locator(".loading")).to_have_count(0)
    console.photograph("rights reset")
    expect(console.dialog).not_to_contain_text("ACLs")
    console.page.keyboard.press("Escape")


def test_the_list_of_queues_counts_only_the_jobs_of_the_one_topic(console):
    api = f"{console.url}/console/api"
    console.open("jobs")
    expect(console.page.get_by_label("Failures of jobs")).to_contain_text("ConnectionError")
    wait_until("the counts", lambda: console.page.request.get(f"{api}/groups").json()["groups"][0]["activity"]["failed_attempts"] == 2)
    listed = console.page.request.get(f"{api}/groups")
    assert listed.json()["groups"][0]["activity"]["retrying"] == 1
    assert_hides_the_other_topic(listed.text())
    assert_hides_the_other_topic(console.page.request.get(f"{api}/queues/failures?group=billing").text())
    (foreign,) = console.page.request.get(f"{api}/queues/failures?group=payroll").json()
    assert "summary" not in foreign and "ACLs" in foreign["problem"]


@pytest.mark.parametrize("view", [*VIEWS, "topics/orders?open=0-0", "topics/dlq.billing?open=0-0"])
def test_no_other_page_fails_or_names_the_hidden_topic(console, view):
    responses = []
    console.page.goto("about:blank")
    console.page.on("response", note := lambda response: responses.append(response))
    console.open(view)
    console.page.wait_for_load_state("networkidle")
    console.page.remove_listener("response", note)
    console.photograph(f"rights {view.replace('/', ' ')}")
    assert [response.url for response in responses if response.status >= 400] == []
    assert_hides_the_other_topic(console.page.locator("body").inner_text())


def test_a_pause_and_its_end_leave_the_hidden_topic_alone(console, cluster):
    with client_of(cluster) as client:
        acls.add(client, [Acl(Resource.GROUP, "billing", Pattern.LITERAL, "User:dev", "*", Operation.ALTER_CONFIGS, Permission.ALLOW)])
        console.open("groups/billing")
        console.act("Pause")
        wait_until("the pause", lambda: paused_topics(client, "billing"))
        assert paused_topics(client, "billing") == ["orders"]
        console.sees("Paused: orders")

        set_paused(client, "billing", "salaries", paused=True)
        console.act("Resume")
        wait_until("only the other pause", lambda: paused_topics(client, "billing") == ["salaries"])

        console.act("Pause", {"Topic": "All topics, also those that you may not see"})
        console.sees("Paused: all topics")
        console.button("Resume").click()
        expect(console.dialog).to_contain_text("also resumes those that you may not see")
        console.photograph("rights resume")
        console.page.keyboard.press("Escape")
        set_paused(client, "billing", None, paused=False)
        wait_until("the end of the pause", lambda: not paused_topics(client, "billing"))
