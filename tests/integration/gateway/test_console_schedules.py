"""An operator watches, starts and removes schedules in Chromium."""

import json
import signal

import pytest
from playwright.sync_api import expect

from chronik._kafka.client.administration import groups, topics
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.console import MARKS, opened
from tests.integration.support.jobs import ENVIRONMENT, client_of, run
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = [pytest.mark.area("jobs"), *MARKS]
NO_TIME = "\N{EN DASH}"
REPORTS = """
import os, time
from datetime import timedelta
import chronik

@chronik.every("0 3 29 2 *", zone="Europe/Berlin")
def leap(due):
    print("leap has run")

@chronik.every(timedelta(seconds=1), attempts=None, backoff=600)
def broken(due):
    raise ValueError("<img src=x> is no report")

@chronik.every(timedelta(seconds=1))
def slow(due):
    while not os.path.exists("go"):
        time.sleep(0.05)
"""


def test_schedules_are_shown_started_and_removed(tmp_path):
    (tmp_path / "reports.py").write_text(REPORTS)
    with (
        ProcessCluster(tmp_path / "cluster", 1, ENVIRONMENT) as cluster,
        chromium() as browser,
        opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console,
    ):
        console.open("schedules")
        console.sees("No schedules")
        leap, broken, slow = (console.row(f"reports.{name}") for name in ("leap", "broken", "slow"))
        with started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "reports") as process:
            expect(leap).to_contain_text("0 3 29 2 * in Europe/Berlin")
            expect(leap).to_contain_text("-02-29 02:00:00")
            expect(leap.locator(".badge")).to_have_text("ok")
            expect(console.button("Remove")).to_have_count(0)
            console.act("Run now", within=leap)
            wait_until("the run", lambda: "leap has run" in (tmp_path / "log").read_text())
            expect(leap).to_contain_text("manual, finished")
            expect(leap.get_by_role("cell").nth(3)).not_to_have_text(NO_TIME)
            expect(broken.get_by_role("cell").nth(3)).to_have_text(NO_TIME)
            expect(leap).to_contain_text("-02-29 02:00:00")
            expect(broken).to_contain_text("failingValueError: <img src=x> is no report")
            expect(console.page.locator("main img")).to_have_count(0)
            console.act("Run now", within=broken, refused="not finished")
            expect(slow).to_contain_text("latethe last run still goes on")
            console.photograph("schedules")

            leap.get_by_role("link", name="reports.leap").click()
            console.sees("Rule0 3 29 2 * in Europe/Berlin", "Next run")
            expect(console.page.locator("main").get_by_role("button").first).to_have_text("Run now")
            expect(console.button("Remove")).to_have_count(0)
            console.act("Run now", within=console.page.locator(".heading"))
            wait_until("the second run", lambda: (tmp_path / "log").read_text().count("leap has run") == 2)
            console.photograph("schedule")
            console.open("groups/schedule.reports.broken")  # as in earlier releases
            console.act("Run now", within=console.page.locator(".heading"), refused="not finished")
            expect(console.page.locator("main img")).to_have_count(0)
            console.photograph("schedule failing")
            console.open("schedules")
            (tmp_path / "go").touch()
            process.send_signal(signal.SIGTERM)
            assert process.wait(WAIT_S) == 0
        expect(leap).to_contain_text("stoppedno process runs it")
        with client_of(cluster) as client:
            topics.change_settings(client, "group", "schedule.reports.leap", {"share.rate.limit": "mail:5/s"})
        console.open("groups/schedule.reports.leap")
        console.sees("share.rate.limit=mail:5/s has no effect: the group reads no topic mail")
        console.open("")
        expect(console.page.get_by_label("Groups that need attention").get_by_role("row").filter(has_text="reports.leap")).to_contain_text("stopped")
        console.open("schedules/reports.leap")
        console.act("Remove")
        for row in (broken, slow):
            console.act("Remove", within=row)
        console.sees("No schedules")
        with client_of(cluster) as client:
            assert topics.list_topics(client, internal=False) == [] and groups.all_groups(client)[0] == []
        assert (tmp_path / "log").read_text().count("leap has run") == 2
    assert cluster.surprises() == []


def test_the_records_of_a_schedules_state_do_not_count_as_done(tmp_path):
    (tmp_path / "reports.py").write_text(REPORTS)
    with (
        ProcessCluster(tmp_path / "cluster", 1, ENVIRONMENT) as cluster,
        started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "reports"),
    ):

        def partition():
            return json.loads(cluster.nodes[1].get("/console/api/group?group=schedule.reports.leap")[1])["partitions"][0]

        wait_until("the first state", lambda: partition()["offset"] == 1)
        run(cluster, "schedules run reports.leap")
        wait_until("the run, and the state with its success", lambda: partition()["offset"] == 3)
        wait_until("one done job", lambda: partition()["jobs"]["done"] == 1 and partition()["jobs"]["locked"] == 0)
