"""Each kind of application runs with exactly the rights that the manual lists, and a refusal prints the command that grants what is missing."""

import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import chronik
from chronik._jobs.client.provisioning import UNREAD_RETENTION_MS
from tests.integration.jobs.topics.outbox.support import Shop
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, settings, started, wait_for_text

pytestmark = pytest.mark.chronik(users={"admin": "secret", "app": "secret"}, acls=True)

DOCS = Path(__file__).parents[3] / "docs"
GRANT = re.compile(r"`(chronik acl add [^`]+)`")
HANDLER = """
import chronik

@chronik.Topic("orders", str).handler(group="billing")
def bill(order):
    print("billed", order)
"""
SCHEDULE = """
import chronik, datetime

@chronik.every(datetime.timedelta(seconds=1), name="report")
def report(due):
    print("ticked")
"""
CELERY = """
import os, celery

app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task
def charge(order):
    print(f"charged {order}")
"""
RUN = (*CHRONIK, "run", "shop")
WORKER = (sys.executable, "-m", "celery", "-A", "shop", "worker", "-P", "solo")
SEND = (sys.executable, "-c", "import chronik; chronik.Topic('orders', str).send('one')")
READ = (sys.executable, "-c", "import chronik; print([one.value for one in chronik.Topic('orders', str).read()])")
CALL = (sys.executable, "-c", "import shop; shop.charge.delay('one')")


@pytest.fixture(autouse=True)
def _administrator(kafka):
    kafka.allow("admin", "all", topic="*", group="*", cluster=True)


def documented(page, row):
    """Return the operations in each further cell of a row under the heading Rights."""
    section = (DOCS / page).read_text().partition("\n## Rights\n")[2]
    (line,) = (line for line in section.splitlines() if line.startswith(f"| {row} |"))
    return [re.findall(r"\b[A-Z_]{4,}\b", cell) for cell in line.split("|")[2:-1]]


def reduced(operations):
    """The guides' rule for a user whose topics and group an administrator has set up."""
    return [name.replace("ALTER_CONFIGS", "DESCRIBE_CONFIGS") for name in operations if name != "CREATE"]


def allow(kafka, cells, *resources):
    for operations, resource in zip(cells, resources, strict=True):
        if operations:
            kafka.allow("app", *operations, **resource)


def run(kafka, folder, user, *command):
    done = subprocess.run(command, cwd=folder, env=environment(kafka.celery_url(user)), capture_output=True, text=True, timeout=PATIENCE_S)
    return done.returncode, done.stdout + done.stderr


def succeed(kafka, folder, user, *command):
    status, output = run(kafka, folder, user, *command)
    assert status == 0, output
    return output


@contextmanager
def working(kafka, folder, user, command, text):
    """Runs the command until it has printed the text. It must meet no refusal."""
    with started(folder, kafka.celery_url(user), *command, log=user) as process:
        wait_for_text(kafka, folder / user, text)
        yield
        process.terminate()
        assert process.wait(PATIENCE_S) == 0
    assert "AUTHORIZATION" not in (folder / user).read_text()


def wait_for_retention(kafka, topic):
    """A worker replaces the retention of a new topic once its group holds the records."""
    kafka.wait_for(lambda: settings(kafka, "topic", topic)["retention.ms"] != UNREAD_RETENTION_MS, PATIENCE_S)


def test_a_sender_and_a_reader(kafka, tmp_path):
    allow(kafka, documented("guides/python.md", "send"), {"topic": "orders"}, None, None)
    succeed(kafka, tmp_path, "app", *SEND)
    succeed(kafka, tmp_path, "admin", *CHRONIK, "acl", "remove", "app", "--all", "--yes")
    allow(kafka, documented("guides/python.md", "read"), {"topic": "orders"}, None, None)
    assert "['one']" in succeed(kafka, tmp_path, "app", *READ)


@pytest.mark.parametrize("is_set_up", [False, True])
def test_a_handler(kafka, tmp_path, is_set_up):
    (tmp_path / "shop.py").write_text(HANDLER)
    cells = documented("guides/python.md", "handle")
    if is_set_up:
        kafka.produce("orders", "first")
        with working(kafka, tmp_path, "admin", RUN, "billed first"):
            wait_for_retention(kafka, "orders")
        cells = list(map(reduced, cells))
    allow(kafka, cells, {"topic": "orders"}, {"group": "billing"}, {"topic": "dlq.billing"})
    succeed(kafka, tmp_path, "admin", *SEND)
    with working(kafka, tmp_path, "app", RUN, "billed one"):
        wait_for_retention(kafka, "orders")


def test_a_schedule(kafka, tmp_path):
    (tmp_path / "shop.py").write_text(SCHEDULE)
    cells = documented("reference/schedules.md", "run the schedule in a process")
    allow(kafka, cells, {"topic": "schedule.report"}, {"group": "schedule.report"}, {"topic": "dlq.schedule.report"})
    with working(kafka, tmp_path, "app", RUN, "ticked"):
        pass


@pytest.mark.parametrize("is_set_up", [False, True])
def test_a_celery_caller_and_worker(kafka, tmp_path, is_set_up):
    (tmp_path / "shop.py").write_text(CELERY)
    resources = {"topic": "celery.", "prefix": True}, {"topic": "dlq.celery.workers"}, {"group": "celery.workers"}
    cells = documented("guides/celery.md", "worker")
    if is_set_up:
        succeed(kafka, tmp_path, "admin", *CALL)
        with working(kafka, tmp_path, "admin", WORKER, "charged one"):
            wait_for_retention(kafka, "celery.celery")
        cells = list(map(reduced, cells))
        succeed(kafka, tmp_path, "admin", *CALL)
    else:
        allow(kafka, documented("guides/celery.md", "calls tasks"), *resources)
        succeed(kafka, tmp_path, "app", *CALL)
    allow(kafka, cells, *resources)
    with working(kafka, tmp_path, "app", WORKER, "charged one"):
        pass


def test_a_relay(kafka, tmp_path):
    shop = Shop(f"sqlite:///{tmp_path}/shop.db")
    shop.send(chronik.Topic("orders", str), ["one"])
    _, on_topics = documented("reference/outbox.md", "the relay")
    kafka.allow("app", *on_topics, topic="orders")
    with working(kafka, tmp_path, "app", (*CHRONIK, "outbox", shop.url), "relaying to"):
        assert len(kafka.records("orders", 1, timeout=PATIENCE_S)) == 1


def follow_the_advice(kafka, folder, attempt):
    """Run each printed command as the administrator, until the attempt succeeds. Returns the commands."""
    granted = []
    while (refusal := attempt()) is not None:
        command = GRANT.search(refusal)
        assert command is not None and command[1] not in granted, refusal
        granted.append(command[1])
        succeed(kafka, folder, "admin", *CHRONIK, *shlex.split(command[1])[1:])
    return granted


@pytest.mark.parametrize(
    ("words", "last"),
    [
        ("topic alter orders --partitions 9", "alter --topic orders"),
        ("config set topic orders retention.ms=1000000", "alter-configs --topic orders"),
        ("consume orders", "read --topic orders"),
        ("consume orders --group 'night shift'", "read --group 'night shift'"),
        ("topic delete orders --yes", "delete --topic orders"),
        ("acl list", "describe --cluster"),
        ("produce orders shop.txt", "write --topic orders"),
    ],
)
def test_the_printed_commands_grant_what_a_command_lacks(kafka, tmp_path, words, last):
    kafka.produce("orders", "first")
    (tmp_path / "shop.txt").write_text("one\n")

    def attempt():
        status, output = run(kafka, tmp_path, "app", *CHRONIK, *shlex.split(words))
        return output if status else None

    assert f"chronik acl add app --operation {last}" in follow_the_advice(kafka, tmp_path, attempt)


@pytest.mark.slow
def test_the_printed_commands_start_a_sender_and_a_handler(kafka, tmp_path):
    (tmp_path / "shop.py").write_text(HANDLER)
    log = tmp_path / "log"

    def send():
        status, output = run(kafka, tmp_path, "app", *SEND)
        return output if status else None

    def handle():
        log.write_text("")
        with started(tmp_path, kafka.celery_url("app"), *RUN) as process:
            kafka.wait_for(lambda: process.poll() is not None or re.search("billed one|acl add", log.read_text()), PATIENCE_S)
        return None if "billed one" in log.read_text() else log.read_text()

    assert follow_the_advice(kafka, tmp_path, send)
    assert follow_the_advice(kafka, tmp_path, handle)


def test_the_printed_commands_let_a_celery_caller_in(kafka, tmp_path):
    (tmp_path / "shop.py").write_text(CELERY)

    def call():
        status, output = run(kafka, tmp_path, "app", *CALL)
        return output if status else None

    assert "chronik acl add app --operation write --topic celery.celery" in follow_the_advice(kafka, tmp_path, call)


def test_a_hidden_topic_of_a_queue_gets_a_placeholder(kafka, tmp_path):
    (tmp_path / "shop.py").write_text(HANDLER)
    kafka.produce("orders", "first")
    kafka.allow("app", "describe", group="billing")
    with working(kafka, tmp_path, "admin", RUN, "billed first"):
        _, output = run(kafka, tmp_path, "app", *CHRONIK, "jobs", "billing")
    assert "`chronik acl add app --operation describe --topic TOPIC`" in output
