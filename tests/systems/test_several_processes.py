"""`chronik run --processes` and `--reload`: the parent replaces its processes, and leaves none behind."""

import re
import subprocess
import sys

import psutil
import pytest

from chronik import _processes

pytestmark = pytest.mark.long

SHOP = """
import os, pathlib, re, subprocess, sys, time, chronik

jobs = chronik.Topic("jobs", str)
kept = []

def note(name, pid):
    pathlib.Path("notes", f"{name}.{pid}").touch()

@chronik.lifespan
def life():
    note("began", os.getpid())
    yield
    note("ended", os.getpid())

@jobs.handler(group="workers", timeout=TIMEOUT, attempts=1)
def work(job):
    note(f"VERSION-{job}", os.getpid())
    if job == "hang":
        time.sleep(3600)
    elif job == "freeze":
        re.fullmatch("(a+)+b", "a" * 100)
    elif job == "leak":
        kept.append(b"x" * 300_000_000)
    elif job == "child":
        note("child", subprocess.Popen([sys.executable, "-c", "import time; time.sleep(3600)"]).pid)
"""


class Shop:
    """A shop is an application on a node of its own. Its processes leave notes, each with a process id."""

    def __init__(self, user):
        self.user = user
        (user.folder / "notes").mkdir()
        user.environment["CHRONIK_URL"] = user.bootstrap
        user.serve("start", "--kafka-host", "127.0.0.1", "--admin-host", "127.0.0.1", "--data-dir", str(user.folder / "data"))

    def save(self, version, timeout_s=None):
        draft = self.user.folder / "draft"
        draft.write_text(SHOP.replace("VERSION", version).replace("TIMEOUT", str(timeout_s)))
        draft.replace(self.user.folder / "shop.py")

    def run(self, *flags):
        command = [sys.executable, "-m", "chronik._command", "run", "shop", *flags]
        with self.user.log.open("ab") as log:
            parent = _processes.start(command, cwd=self.user.folder, env=self.user.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.user.servers.insert(0, parent)
        return parent

    def send(self, job):
        self.user.run(sys.executable, "-c", f"import shop; shop.jobs.send({job!r})")

    def noted(self, name):
        return {int(path.suffix[1:]) for path in self.user.folder.glob(f"notes/{name}.*")}

    def wait_for(self, name, count=1):
        self.user.wait(f"{count} of the note {name}", lambda: len(self.noted(name)) >= count)
        return self.noted(name)

    def wait_for_log(self, pattern, count=1):
        self.user.wait(f"{count} of {pattern}", lambda: len(re.findall(pattern, self.user.log.read_text("utf-8"))) >= count)

    def wait_ended(self, pids):
        self.user.wait("the end of a process", lambda: not any(map(psutil.pid_exists, pids)))

    def kill(self, parent):
        descendants = psutil.Process(parent.pid).children(recursive=True)
        assert descendants
        parent.kill()
        self.user.wait_ended(descendants)


def test_a_process_that_is_killed_hangs_or_grows_is_replaced(user):
    shop = Shop(user)
    shop.save("first", timeout_s=5)
    port = user.port + 10
    parent = shop.run("--processes", "2", "--max-memory", "250MB", "--port", str(port))
    shop.send("quick")
    (killed,) = shop.wait_for("first-quick")
    shop.wait_for("began", 2)
    psutil.Process(killed).kill()
    shop.wait_for("began", 3)

    shop.send("hang")
    shop.wait_ended(shop.wait_for("first-hang"))
    shop.wait_for("began", 4)
    user.wait("the dead letter", lambda: "hang" in user.ctl("consume", "dlq.workers"))

    shop.send("leak")
    shop.wait_ended(shop.wait_for("first-leak"))
    shop.wait_for("began", 5)
    assert shop.noted("first-leak") <= shop.noted("ended")
    assert b'chronik_run_replacements_total{cause="died"} 1' in user.http(f"http://127.0.0.1:{port}/metrics")

    shop.send("child")
    shop.wait_for("child")
    shop.kill(parent)


def test_a_frozen_process_is_ended_and_replaced(user):
    shop = Shop(user)
    shop.save("first", timeout_s=1)
    parent = shop.run("--processes", "1")
    shop.send("freeze")
    shop.wait_ended(shop.wait_for("first-freeze"))
    shop.wait_for_log("has been frozen")
    shop.wait_for("first-freeze", 2)
    shop.kill(parent)


def test_a_reload_gives_the_running_value_to_the_new_code(user):
    shop = Shop(user)
    shop.save("first")
    parent = shop.run("--reload", "--drain", "1s")
    shop.send("hang")
    old = shop.wait_for("first-hang")
    shop.save("second")
    shop.wait_for("second-hang")
    shop.wait_ended(old)
    shop.kill(parent)
