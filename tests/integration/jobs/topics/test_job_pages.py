"""Follows the pages on failed jobs, Celery, replays, retired handlers and the outbox's relay, with real workers.

Each command of a `console` block must print the lines below it, with the same counts. The comment `<!-- scene: … -->` causes the situation
that the next commands are about (see `tests/integration/support/pages.py`).
"""

import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import chronik
from tests.integration.broker.clients.test_data_guides import STEP, matches
from tests.integration.jobs.topics.outbox.support import Shop, relaying, server
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, started, wait_for_text
from tests.integration.support.pages import PART
from tests.support.processes import ROOT, wait_until

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"
ONLY_LOOKS = re.compile(r"chronik (?:jobs \S+(?: --.*)?|outbox status)")
"""Commands that show a state which may take a moment to arrive. All others run once."""
VARYING = re.compile(r"(?<=^relay: ).*|Chronik-[\w-]{14} at \S+|(?<=batch of )\d+", re.MULTILINE)
"""The name of a relay, the id and address of a cluster, and the size of a batch."""
BILLING = """
import os
import chronik

orders = chronik.Topic("orders", dict[str, str])

@orders.handler(group="billing", attempts=2, backoff=0.1)
def bill(order):
    if order["drink"] == "latte":
        raise KeyError("latte")
    if order["drink"] == "tea" and not os.path.exists("payments-are-up"):
        raise ConnectionError("payments.example is down")
    os.write(1, f"billed {order['customer']}\\n".encode())  # one write, because calls run on several threads
"""


class Terminal:
    """A user's shell in `folder`, with the URL of the test broker."""

    def __init__(self, kafka, folder):
        self.kafka = kafka
        self.folder = folder

    def run(self, command):
        variables = environment(self.kafka.celery_url()) | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(["bash", "-c", command], cwd=self.folder, env=variables, text=True, timeout=PATIENCE_S, check=False, **streams)
        return re.sub(r'^{"progress": .*\n', "", done.stdout, flags=re.MULTILINE)

    def expect(self, command, printed):
        def check():
            output = self.run(command)
            assert matches(VARYING.sub("N", printed), VARYING.sub("N", output)), f"$ {command}\n{output}--- instead of\n{printed}"
            return True

        if ONLY_LOOKS.fullmatch(command):
            wait_until(command, check)
        else:
            check()

    def follow(self, page, scenes):
        parts = list(PART.finditer(page))
        assert [part["scene"] for part in parts if part["scene"]] == list(scenes)
        for part in parts:
            if part["scene"]:
                scenes[part["scene"]]()
                continue
            for command, printed in STEP.findall(part["block"]):
                self.expect(command, printed)

    def start_billing(self):
        (self.folder / "billing.py").write_text(BILLING)
        return started(self.folder, self.kafka.celery_url(), *CHRONIK, "run", "billing")

    def wait_for_log(self, text, count=1):
        wait_for_text(self.kafka, self.folder / "log", text, count)

    def let_payments_work(self):
        (self.folder / "payments-are-up").touch()


@pytest.fixture
def terminal(kafka, tmp_path):
    return Terminal(kafka, tmp_path)


def order(kafka, customer, drink="espresso", **options):
    chronik.Topic("orders", dict[str, str], url=kafka.celery_url()).send({"customer": customer, "drink": drink}, key=customer, **options)


def stop(worker):
    worker.terminate()
    assert worker.wait(PATIENCE_S) == 0


def test_failed_jobs(kafka, terminal):
    order(kafka, "ada")
    order(kafka, "edsger", "latte")
    order(kafka, "alan", "tea")
    order(kafka, "ada", delay=3600)
    with terminal.start_billing():
        terminal.wait_for_log("billed ada")
        wait_until("two dead letters", lambda: "2 dead" in terminal.run("chronik jobs billing"))
        order(kafka, "grace", "tea")
        terminal.follow((DOCS / "guides/jobs.md").read_text(), {"the payments work again": terminal.let_payments_work})
        terminal.wait_for_log("billed alan")
        terminal.wait_for_log("billed grace")


def test_celery(kafka, terminal, monkeypatch):
    page = (DOCS / "guides/celery.md").read_text()
    program = re.search(r"```python\n# shop.py\n(.*?)```", page, re.DOTALL)[1]
    assert "chronik" not in program
    (terminal.folder / "shop.py").write_text(program)
    monkeypatch.setenv("CELERY_BROKER_URL", kafka.celery_url())
    with started(terminal.folder, "", sys.executable, "-m", "celery", "-A", "shop", "worker", "--loglevel", "info", "--pool", "threads"):
        terminal.wait_for_log("ready.")
        terminal.follow(page, {})
        terminal.wait_for_log("s: 240")
        terminal.wait_for_log("raised unexpected: KeyError('latte')", 2)


def test_replay_and_skip(kafka, terminal):
    order(kafka, "ada")
    order(kafka, "ada")
    spoiled_s = int(time.time()) + 1
    wait_until("the next second", lambda: time.time() > spoiled_s)
    for _ in range(20):
        order(kafka, "grace")
    with terminal.start_billing() as worker:
        terminal.wait_for_log("billed", 22)
        stop(worker)
    page = (DOCS / "operations/replay.md").read_text()
    page = page.replace("2027-01-05T03:23:12Z", time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(spoiled_s)))
    terminal.follow(page, {"one more order arrives": lambda: order(kafka, "alan")})


def test_retiring_a_handler(kafka, terminal):
    def stop_when_done():
        terminal.wait_for_log("billed", 3)
        stop(worker)

    order(kafka, "grace", "tea")
    order(kafka, "ada", delay=3600)
    order(kafka, "alan", delay=3600)
    with terminal.start_billing() as worker:
        scenes = {"the payments work again": terminal.let_payments_work, "the handler stops": stop_when_done}
        terminal.follow((DOCS / "operations/retire-handler.md").read_text(), scenes)
    assert "billing" not in terminal.run("chronik group list")


def test_the_relay(kafka, terminal, monkeypatch):
    payments = chronik.Topic("payments", str)

    def start_relay():
        stack.enter_context(relaying(kafka, terminal.folder, shop.url))
        shop.send(payments, ["before"], key=lambda _: "ada")

    def send_too_much():
        shop.send(payments, [os.urandom(1_000_000).hex(), "behind"], key=lambda _: "ada")

    def wait_for_refusal():
        wait_until("the second refusal", lambda: "WARNING: 0 waiting, 2 set aside" in terminal.run("chronik outbox status"))

    with ExitStack() as stack:
        shop = Shop(stack.enter_context(server()).create_database())
        monkeypatch.setenv("CHRONIK_OUTBOX_URL", shop.url)
        scenes = {"a relay runs": start_relay, "a row is too large": send_too_much, "the row is refused again": wait_for_refusal}
        terminal.follow((DOCS / "operations/outbox-relay.md").read_text(), scenes)
        assert [one.value for one in kafka.records("payments", 2, timeout=PATIENCE_S)] == [b"before", b"behind"]
