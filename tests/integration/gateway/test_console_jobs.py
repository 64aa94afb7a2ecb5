"""A developer on call finds and repairs jobs in Chromium, only by what the pages offer."""

import json
import sys
from contextlib import closing

import pytest
from confluent_kafka import ShareConsumer
from playwright.sync_api import expect

from chronik._jobs.client.paging import SEARCH_JOBS_MAX
from chronik._kafka.client.administration import groups, share_groups, topics
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.console import MARKS, opened
from tests.integration.support.jobs import APPLICATION, ENVIRONMENT, HOSTILE, client_of, data, run, send, shop
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = [pytest.mark.area("jobs"), *MARKS]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("console"), 1, ENVIRONMENT) as made:
        yield made
    assert made.surprises() == []


@pytest.fixture(scope="module")
def console(cluster):
    with chromium() as browser, opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as made:
        yield made


def tab(console, name):
    return console.page.get_by_label("States").get_by_role("link", name=name)


def test_failing_jobs_are_found_and_repaired(console, cluster, tmp_path):
    page = console.page
    with shop(cluster, tmp_path) as notes:
        console.open("")
        console.sees("Jobs are failing in billing")
        console.photograph("jobs overview")
        page.get_by_label("Failures of jobs").get_by_role("link", name="billing").first.click()
        expect(tab(console, "Dead 3")).to_have_attribute("aria-current", "page")
        expect(console.row("orders:0:5")).to_contain_text("unknown card in typo <img src=x")
        expect(page.locator("main img")).to_have_count(0)
        console.act("Discard", within=console.row("orders:0:5"))
        tab(console, "All 7").click()
        expect(console.row("slow")).to_contain_text("bill")
        expect(console.row("flaky")).to_contain_text("2 of 10")
        expect(page.locator(".chart canvas")).to_be_visible()
        expect(page.locator(".toast")).to_have_count(0)
        console.photograph("jobs all")

        console.fill({"Search jobs": "BO"})
        console.button("Find").click()
        expect(console.row("orders:0:")).to_have_count(1)
        console.button("dead").locator("svg").click()  # the click replaces this arrow
        console.sees("Dead letter of billing open")
        console.photograph("jobs letter")
        console.act("Edit and resend", {"Value": "corrected"})
        wait_until("the corrected order", lambda: "billed corrected" in notes())

        console.open("topics/orders?open=0-0")
        console.sees("billing retrying attempt 2", "shipping finished")
        console.photograph("jobs record")
        page.get_by_label("State in each group").get_by_role("link", name="billing").click()
        page.get_by_role("link", name="ConnectionError").click()
        expect(tab(console, "All 1")).to_be_visible()
        console.button("retrying").click()
        expect(page.locator(".traceback")).to_contain_text("in bill")
        console.photograph("jobs traceback")
        (tmp_path / "mended").touch()
        console.act("Run all now")
        console.button("ConnectionError").click()
        console.act("Resend all")
        console.sees("Resent 1 job.")
        console.act("Cancel", within=console.row("slow"))
        console.sees("A worker already had 1 of them", "No failures")
        send(cluster, "orders", ("zoe", "last"))
        wait_until("the rest", lambda: {"billed cake", "billed typo 2", "shipped last"} <= set(notes()))
        assert "shipped corrected" not in notes() and "billed typo 1" not in notes() and len(set(notes())) == len(notes())


def test_the_overview_has_a_queue_with_a_blocked_key_while_other_jobs_succeed(console, cluster, tmp_path):
    with client_of(cluster) as client:
        topics.create(client, "refunds", 1, 1, {})
    send(cluster, "refunds", ("ada", "flaky"), ("ada", "tea"), age_ms=600_000)
    (tmp_path / "shop.py").write_text(APPLICATION.replace("orders", "refunds").replace("billing", "paying").replace("shipping", "fetching"))
    row = console.page.get_by_label("Groups that need attention").get_by_role("row").filter(has_text="paying")

    def is_behind():
        send(cluster, "refunds", ("bob", "tea"))
        return row.filter(has_text="behind").count()

    with started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "shop"):
        wait_until("the failure", lambda: data(cluster, "jobs paying")["states"]["retrying"])
        console.open("")
        wait_until("the queue", is_behind)
        console.photograph("jobs behind")
        row.get_by_role("link").click()
        console.act("Cancel", within=console.row("refunds:0:0"))
        console.sees("ok Share group")


def test_dialogs_count_the_jobs_that_they_drop(console, cluster):
    with client_of(cluster) as client:
        topics.create(client, "parcels", 1, 1, {})
        topics.change_settings(client, "group", "packers", {"share.key.order.enable": "true"})
        share_groups.reset(client, "packers", {("parcels", 0): 0})
    send(cluster, "parcels", ("ada", "tea"), ("bob", "cake"), ("zoe", "jam"))

    def counts(page, label, fields, text, within=None):
        if page:
            console.open(page)
        (within or console.page).get_by_role("button", name=label).click()
        console.fill(fields, console.dialog)
        expect(console.dialog).to_contain_text(f"{text} of group packers in parcels")
        console.photograph(f"losses {label}")
        console.dialog.get_by_role("button", name="Cancel").click()

    counts("groups/packers", "Delete group", {}, "This drops 3 unfinished jobs")
    counts("topics/parcels/partitions", "Add partitions", {}, "may overtake 3 unfinished jobs")
    counts("topics/parcels/settings", "Delete topic", {}, "This drops 3 unfinished jobs")
    counts(None, "Delete records", {"Partition": "0", "Before offset": "1"}, "This drops 1 unfinished job")
    counts(None, "Edit", {"Value": "1000"}, "This may drop 3 unfinished jobs", console.row("retention.bytes").last)
    with client_of(cluster) as client:
        groups.delete(client, "packers")
        topics.delete(client, ["parcels"])


def test_an_action_spares_jobs_that_arrive_after_the_count(console, cluster):
    with client_of(cluster) as client:
        for name in ("mails", "texts"):
            topics.create(client, name, 1, 1, {})
        share_groups.reset(client, "senders", {("mails", 0): 0, ("texts", 0): 0})
    send(cluster, "mails", *[("ada", f"mail {number}") for number in range(30)])
    console.open("groups/senders/waiting")
    console.button("Next").click()
    expect(console.row("mails:0:")).to_have_count(5)
    console.act("Pause")
    console.sees("Paused: all topics")
    console.act("Resume", {"Topic": "mails"})
    console.sees("Paused: texts")
    console.button("Cancel all").click()
    expect(console.button("Cancel 30 jobs")).to_be_visible()
    send(cluster, "mails", ("ada", "new"))
    console.photograph("jobs count")
    console.button("Cancel 30 jobs").click()
    console.sees("Cancelled 30 jobs.")
    assert [job["value"] for job in data(cluster, "jobs senders --waiting")["jobs"]] == ["new"]
    with closing(ShareConsumer({"bootstrap.servers": cluster.bootstrap, "group.id": "senders", "client.id": HOSTILE})) as consumer:
        consumer.subscribe(["mails"])
        wait_until("the job", lambda: consumer.poll(0.5))
        tab(console, "Running").click()
        expect(console.row("mails:0:30")).to_contain_text("<img src=x onerror=alert(1)>")
        expect(console.page.locator("main img")).to_have_count(0)


def test_jobs_are_searched_and_ticked(console, cluster):
    page = console.page
    with client_of(cluster) as client:
        topics.create(client, "letters", 2, 1, {})
        share_groups.reset(client, "writers", {("letters", 0): 0, ("letters", 1): 0})
    for hours, name in [(720, "ada"), (1, "bob"), (8760, "cy"), (2, "adam"), (3, "dan"), (4, "eve")]:
        call = {"task_id": str(hours), "task_name": "shop:send_mail", "labels": {}, "args": [f"{name}@example.com"], "kwargs": {}}
        send(cluster, "letters", (f"mail-{hours}", json.dumps(call)), delay_ms=3_600_000 * hours)

    def shows(*names):
        expect(console.row("letters:")).to_contain_text([f"shop:send_mail ('{name}@" for name in names])
        expect(console.row("letters:")).to_have_count(len(names))

    console.open("groups/writers/delayed")
    shows("bob", "adam", "dan", "eve", "ada", "cy")
    for name in ("bob@", "eve@"):
        console.row(name).get_by_role("checkbox").check()
    console.photograph("jobs ticked")
    console.act("Cancel 2 ticked")
    shows("adam", "dan", "ada", "cy")

    console.fill({"Search jobs": "dan@"})  # without Find
    console.act("Cancel all matches")
    shows("adam", "ada", "cy")
    console.fill({"Search jobs": "ADA"})
    console.button("Find").click()
    shows("adam", "ada")
    console.photograph("jobs search")
    page.get_by_label("Tick this page").check()
    console.fill({"Search jobs": "adam"})
    console.act("Cancel 2 ticked")
    console.sees("Cancelled 1 job.")
    console.fill({"Search jobs": ""})
    shows("ada", "cy")
    console.open("groups/writers/dead?search=cy@")
    page.locator(".empty").get_by_role("link", name="Search all states").click()
    shows("cy")

    send(cluster, "letters", ("other", "no task"))
    console.open("topics/letters")
    console.button("shop:send_mail").first.click()
    expect(console.row("no task")).to_have_count(0)
    expect(console.row("shop:send_mail")).to_have_count(6)


def test_a_search_says_where_it_has_stopped_and_goes_on(console, cluster):
    with client_of(cluster) as client:
        topics.create(client, "hay", 1, 1, {})
        share_groups.reset(client, "farmers", {("hay", 0): 0})
    send(cluster, "hay", ("first", "needle"), *[("", "")] * (SEARCH_JOBS_MAX + 1_000), ("last", "needle"))
    console.open("groups/farmers/waiting?search=needle")
    expect(console.row("hay:0:")).to_contain_text(["first"])
    console.sees("The search has stopped early")
    console.photograph("jobs stopped")
    console.button("Search further").click()
    expect(console.row("hay:0:")).to_contain_text(["last"])

    first = data(cluster, "jobs farmers --search needle", code=1)
    rest = data(cluster, f"jobs farmers --search needle --start {first['next']}")
    assert [([job["key"] for job in one["jobs"]], one["stopped_early"]) for one in (first, rest)] == [(["first"], True), (["last"], False)]
    assert data(cluster, "jobs farmers cancel --search needle --dry-run")["counted"] == 2


def test_a_reset_shows_the_jobs_that_it_keeps_or_cancels(console, cluster):
    with client_of(cluster) as client:
        topics.create(client, "parcels", 1, 1, {})
        share_groups.reset(client, "packers", {("parcels", 0): 0})
    send(cluster, "parcels", *[("ada", f"parcel {number}") for number in range(3)])
    console.open("groups/packers")
    for choice, left in (("true", 3), ("", 0)):
        console.button("Reset offsets").click()
        console.fill({"Move": "latest", "Unfinished jobs before that": choice}, console.dialog)
        console.button("Preview").click()
        expect(console.button("Apply")).to_be_visible()
        expect(console.dialog.get_by_text("Unfinished jobs that this cancels: 3")).to_have_count(0 if left else 1)
        console.button("Apply").click()
        expect(console.dialog).to_be_hidden()
        assert len(data(cluster, "jobs packers --waiting")["jobs"]) == left


FAILING_TASKS = """
import os, pathlib, celery, chronik.celery
app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task(name="shop.tasks.send_receipt")
def send_receipt(to):
    if not pathlib.Path("mended").exists():
        raise KeyError("<img src=x>")
    pathlib.Path(to).touch()
"""


def test_failed_tasks_are_shown_and_then_kept(console, cluster, tmp_path):
    (tmp_path / "tasks.py").write_text(FAILING_TASKS)
    url = f"chronik://{cluster.bootstrap.split(',')[0]}"
    worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
    name = "KeyError in shop.tasks.send_receipt"

    def call(*addresses):
        with started(tmp_path, url, sys.executable, "-c", f"import tasks\nfor to in {addresses}: tasks.send_receipt.delay(to)") as caller:
            assert caller.wait() == 0

    run(cluster, "config set group celery.workers share.keep.failed.enable=false")
    with started(tmp_path, url, *worker):
        call("ada", "bob")
        wait_until("the failures", lambda: data(cluster, "jobs celery.workers")["failed"] == 2)
        text = run(cluster, "jobs celery.workers")
        assert "2 failed" in text and name in text and "share.keep.failed.enable=true" in text
        assert "in send_receipt\n" in run(cluster, "jobs celery.workers --failed --exception KeyError")
        console.open("groups/celery.workers")
        console.sees("2 tasks failed")
        console.photograph("jobs failed tasks")
        console.button("2: traceback", console.row(name)).click()
        expect(console.dialog).to_contain_text('raise KeyError("<img src=x>")')
        console.photograph("jobs failed task")
        console.button("Close").click()
        console.act("Keep failed tasks")
        expect(console.button("Keep failed tasks")).to_have_count(0)
        console.sees("Failed, not kept")
        wait_until("the remark", lambda: "The FAILED tasks have no dead letter" in run(cluster, "jobs celery.workers"))

        call("eve")
        console.row(name).get_by_role("link", name="1", exact=True).click()
        expect(console.row("celery.celery:0:2")).to_contain_text("eve")
        console.photograph("jobs kept task")
        (tmp_path / "mended").touch()
        console.act("Resend", within=console.row("celery.celery:0:2"))
        wait_until("the task", (tmp_path / "eve").exists)
        assert not (tmp_path / "ada").exists()


def test_a_task_that_always_fails_is_named_on_the_overview_and_the_page_of_its_group(console, cluster, tmp_path):
    (tmp_path / "tasks.py").write_text(FAILING_TASKS.replace('name="shop.tasks.send_receipt"', 'name="<b>receipt", acks_late=True'))
    url = f"chronik://{cluster.bootstrap.split(',')[0]}/broken"
    worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
    caller = [sys.executable, "-c", "import tasks\nfor to in 'abcde': tasks.send_receipt.delay(to)"]
    problem = "task <b>receipt in broken.celery has failed 5 times in a row, the last time with KeyError"
    with started(tmp_path, url, *worker), started(tmp_path, url, *caller):
        wait_until("the problem", lambda: problem in run(cluster, "group describe broken.workers"))
        console.open("")
        expect(console.page.get_by_label("Groups that need attention")).to_contain_text(problem)
        console.photograph("overview failing task")
        console.open("groups/broken.workers")
        console.sees(problem.removeprefix("task"), "Next step: correct the task")


def test_a_task_that_runs_is_told_from_one_that_is_only_fetched(console, cluster, tmp_path):
    source = "import os, time, celery, chronik.celery\napp = celery.Celery(broker=os.environ['CHRONIK_URL'])\n"
    (tmp_path / "tasks.py").write_text(source + "@app.task\ndef export():\n    while not os.path.exists('go'): time.sleep(0.05)\n")
    url = f"chronik://{cluster.bootstrap.split(',')[0]}/busy"
    worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "threads", "-c", "1", "--without-mingle", "--without-gossip"]
    caller = [sys.executable, "-c", "import tasks\nfor _ in range(2): tasks.export.delay()"]
    with started(tmp_path, url, *worker), started(tmp_path, url, *caller):
        wait_until("the tasks", lambda: [job["has_begun"] for job in data(cluster, "jobs busy.workers --running")["jobs"]] == [True, False])
        assert [line.split()[1] for line in run(cluster, "jobs busy.workers --running").splitlines()[1:]] == ["running", "fetched"]
        console.open("groups/busy.workers/running")
        expect(console.row("busy.celery:0:")).to_contain_text(["running", "fetched"])
        (tmp_path / "go").touch()
