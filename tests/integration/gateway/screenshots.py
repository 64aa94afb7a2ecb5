"""Renews the pictures of the manual: `make screenshots`. It takes about four minutes, and needs `chromium`.

A shop runs on three nodes, with handlers, a schedule and a Celery worker. After two healthy minutes, a bad deployment makes its jobs fail.
"""

import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from playwright.sync_api import expect

from chronik._kafka.client.administration import topics
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.console import Console, opened
from tests.integration.support.jobs import client_of, send
from tests.support.processes import ROOT, ProcessCluster
from tools.harness.browser import chromium

CHART_S = 120
"""The charts get a sample every ten seconds."""
FAILING_S = 70
"""After this time, the counts of the last minute include no job from before the deployment."""

HANDLERS = """
import os, chronik
orders = chronik.Topic("orders", dict)

@orders.handler(group="billing", backoff=60)
def bill(order):
    if os.path.exists("broken"):
        raise ConnectionError("payments.example is down")

@orders.handler(group="shipping")
def ship(order):
    pass

@chronik.every("0 3 * * *", zone="Europe/Berlin")
def daily_report(due):
    pass
"""
TASKS = """
import os, celery
app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task(name="shop.send_receipt")
def send_receipt(customer):
    if os.path.exists("broken"):
        raise KeyError("email")

@app.task(name="shop.update_stock", autoretry_for=[TimeoutError], default_retry_delay=120)
def update_stock(drink):
    if os.path.exists("broken"):
        raise TimeoutError("the warehouse did not answer")
"""
CUSTOMERS = """
import random, time, shop, tasks
while True:
    customer = random.choice(["ada", "alan", "grace", "linus"])
    drink = random.choice(["tea", "latte", "mocha"])
    shop.orders.send({"customer": customer, "drink": drink}, key=customer)
    tasks.send_receipt.delay(customer)
    tasks.update_stock.delay(drink)
    time.sleep(random.uniform(0.1, 0.9))
"""
WORKER = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]


@contextmanager
def running_shop(cluster: ProcessCluster, folder: Path) -> Iterator[None]:
    for name, source in {"shop": HANDLERS, "tasks": TASKS, "customers": CUSTOMERS}.items():
        (folder / f"{name}.py").write_text(source)
    with ExitStack() as stack:
        for command in ([*CHRONIK, "run", "shop"], WORKER, [sys.executable, "customers.py"]):
            stack.enter_context(started(folder, f"chronik://127.0.0.1:{cluster.nodes[1].kafka}", *command))
        try:
            yield
        except Exception:
            sys.stderr.write((folder / "log").read_text()[-5000:])
            raise


def save(console: Console, path: Path, height: int, width: int = 1360) -> None:
    page = console.page
    page.set_viewport_size({"width": width, "height": height})
    page.mouse.move(0, 0)
    expect(page.locator(".loading, .toast")).to_have_count(0)
    page.screenshot(path=path)


def photograph_healthy(console: Console, pictures: Path) -> None:
    console.open("schedules/shop.daily_report")
    console.act("Run now")
    console.sees("manual, finished")
    save(console, pictures / "console-schedule.png", 760)
    time.sleep(CHART_S)
    console.open("")
    console.sees("The cluster is healthy")
    save(console, pictures / "console.png", 1020)


def photograph_failing(console: Console, pictures: Path) -> None:
    console.sees("Jobs are failing")
    time.sleep(FAILING_S)
    save(console, pictures / "console-failing.png", 760)
    console.open("jobs")
    console.sees("Queues", "KeyError")
    save(console, pictures / "console-jobs.png", 760)
    console.open("jobs/billing")
    console.sees("orders:")
    save(console, pictures / "jobs.png", 900)


def photograph_live_feed(console: Console, cluster: ProcessCluster, pictures: Path) -> None:
    with client_of(cluster) as client:
        for name in ("payments", "refunds"):
            topics.create(client, name, 1, -1, {})
    send(cluster, "payments", ("ada", '{"order": 17, "total": 120, "card": {"brand": "visa", "last_digits": "4242"}}'))
    console.page.goto(f"{console.url}/live")
    console.fill({"Start": "Oldest"})
    console.button("payments").click()
    console.row("ada").get_by_role("button").first.click()
    console.sees("chronik consume")
    save(console, pictures / "live-feed.png", 700, width=1000)


def main(pictures: Path) -> None:
    with tempfile.TemporaryDirectory() as name, ProcessCluster(Path(name) / "cluster", 3) as cluster, chromium() as browser:
        folder = Path(name)
        url = f"http://127.0.0.1:{cluster.nodes[1].admin}"
        with browser.new_page(timezone_id="UTC") as page:
            photograph_live_feed(Console(page, url), cluster, pictures)
        with running_shop(cluster, folder), opened(browser, url) as console:
            photograph_healthy(console, pictures)
            (folder / "broken").touch()
            photograph_failing(console, pictures)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else ROOT / "docs" / "guides")
