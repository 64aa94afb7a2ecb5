"""Someone on call meets a bad deployment in Chromium, and finds its exceptions on the overview and the page Jobs."""

import sys

import pytest
from playwright.sync_api import expect

from chronik._kafka.client.administration import groups, share_groups, topics
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.console import MARKS, opened
from tests.integration.support.jobs import ENVIRONMENT, client_of, data, send
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = [pytest.mark.area("jobs"), *MARKS]
HANDLERS = """
import chronik

@chronik.Topic("orders", str).handler(group="billing", backoff=3000, max_backoff=3000)
def bill(order):
    if order == "flaky":
        raise ConnectionError("<img src=x> refused")

@chronik.Topic("orders", str).handler(group="shipping")
def ship(order):
    pass
"""
TASKS = """
import os, celery, chronik.celery
app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task(name="<img src=x>receipt", autoretry_for=[KeyError], default_retry_delay=3000)
def send_receipt():
    raise KeyError("email")

@app.task(name="shop.resize")
def resize():
    raise OSError("no such file")
"""
WORKER = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("console"), 1, ENVIRONMENT) as made:
        with client_of(made) as client:
            topics.create(client, "orders", 1, 1, {})
            groups.commit(client, "analytics", {("orders", 0): 0})
        yield made
    assert made.surprises() == []


@pytest.fixture(scope="module")
def console(cluster):
    with chromium() as browser, opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as made:
        yield made


def row_in(console, card, text):
    return console.page.get_by_label(card, exact=True).get_by_role("row").filter(has_text=text)


def navigation(console, name):
    return console.page.get_by_label("Main").get_by_role("link", name=name)


def test_a_retry_ends_the_green_overview_until_other_jobs_succeed(console, cluster, tmp_path):
    page = console.page
    (tmp_path / "shop.py").write_text(HANDLERS)
    console.open("jobs")
    console.sees("No queues")
    console.open("")
    console.sees("The cluster is healthy", "Replica moves")
    with started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "shop"):
        send(cluster, "orders", ("ada", "flaky"))
        console.sees("Jobs are failing in billing", "The nodes are healthy")
        expect(page.locator(".notice.good")).to_have_count(0)
        expect(row_in(console, "Failures of jobs", "billing")).to_contain_text("ConnectionError <img src=x> refused")
        expect(page.locator("main img")).to_have_count(0)
        assert data(cluster, "jobs billing")["states"]["dead"] == 0
        console.photograph("queues overview retrying")

        page.get_by_role("link", name="Show jobs").click()
        expect(navigation(console, "Jobs")).to_have_attribute("aria-current", "page")
        expect(row_in(console, "Queues", "shipping").locator(".badge")).to_have_text("ok")
        expect(page.get_by_label("Queues", exact=True).get_by_role("link")).to_have_text(["billing", "shipping"])

        def is_retrying_among_successes():
            send(cluster, "orders", ("bob", "tea"))
            return row_in(console, "Queues", "billing").locator(".badge").inner_text() == "retrying"

        wait_until("the status", is_retrying_among_successes)
        console.open("")

        def is_green_among_successes():
            send(cluster, "orders", ("bob", "tea"))
            return "Most jobs succeed in billing" in "".join(page.locator(".notice.good").all_inner_texts())

        wait_until("the green overview", is_green_among_successes)
        expect(page.get_by_label("Groups that need attention")).to_have_count(0)
        page.get_by_role("link", name="Show jobs").click()
        page.get_by_role("link", name="ConnectionError").click()
        expect(console.row("orders:0:")).to_contain_text(["flaky"])
        expect(navigation(console, "Jobs")).to_have_attribute("aria-current", "page")

        console.open("groups/billing/retrying")  # as in earlier releases
        console.act("Cancel", within=console.row("orders:0:0"))
        console.open("")
        console.sees("The cluster is healthy")
    send(cluster, "orders", ("cy", "tea"))
    console.sees("Jobs do not run in billing and shipping")
    expect(page.locator(".notice.good")).to_have_count(0)


def test_celerys_failures_are_listed_by_task_and_exception(console, cluster, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    url = f"chronik://{cluster.bootstrap}"
    caller = [sys.executable, "-c", "import tasks; tasks.send_receipt.delay(); tasks.resize.delay(); tasks.resize.delay()"]
    with started(tmp_path, url, *WORKER), started(tmp_path, url, *caller):
        for view in ("", "jobs"):
            console.open(view)
            receipt = row_in(console, "Failures of jobs", "receipt").get_by_role("cell")
            resize = row_in(console, "Failures of jobs", "resize").get_by_role("cell")
            expect(receipt).to_have_text(["celery.workers", "<img src=x>receipt", "KeyError 'email'", "1", "\N{EN DASH}"])
            expect(resize).to_have_text(["celery.workers", "shop.resize", "OSError no such file", "\N{EN DASH}", "2"])
            expect(console.page.locator("main img")).to_have_count(0)
            console.photograph(f"queues celery {view}")
        resize.get_by_role("link", name="2").click()
        expect(console.row("celery.celery:0:")).to_have_count(2)


def test_a_queue_that_has_just_been_deleted_hides_the_failures_of_no_other(console, cluster):
    with client_of(cluster) as client:
        topics.create(client, "parcels", 1, 1, {})
        share_groups.reset(client, "packers", {("parcels", 0): 0})
    gone, packers = console.page.request.get(f"{console.url}/console/api/queues/failures?group=gone&group=packers").json()
    assert "no such group" in gone["problem"]
    assert packers["summary"]["topics"] == ["parcels"]


@pytest.mark.parametrize(
    ("view", "first", "last"), [("topics/orders", "Produce", "Delete topic"), ("groups/analytics", "Reset offsets", "Delete group")]
)
def test_deleting_is_a_pages_last_button(console, view, first, last):
    console.open(view)
    buttons = console.page.locator("main").get_by_role("button")
    expect(buttons.first).to_contain_text(first)
    expect(buttons.last).to_have_text(last)
    console.photograph(f"deleting {last}")
