"""`chronik run` as a process."""

import os
import shutil
import signal
import subprocess
import time

import psutil
import pytest

import chronik
from chronik._echoes import ECHO_S
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, reasons, started, wait_for_text

pytestmark = pytest.mark.area("commands")

SHOP = """
import multiprocessing, os, time
import chronik

jobs = chronik.Topic("jobs", str)

@jobs.handler(group="workers", concurrency=1, attempts=2)
def work(job):
    print(f"began {job}")
    if job == "crash":
        os._exit(9)
    if job == "fork":
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(100,))
        child.start()
        time.sleep(0.5)
        child.terminate()
        child.join()
    while job == "long" and not os.path.exists("go"):
        time.sleep(0.02)
    print(f"did {job}")

@jobs.handler(group="others")
def other(job):
    print(f"other {job}")
"""
jobs = chronik.Topic("jobs", str)


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    return tmp_path


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_lets_the_running_value_finish(kafka, folder, number):
    jobs.send_many(["long", "next"])
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop.py:work") as process:
        wait_for_text(kafka, folder / "log", "began long")
        process.send_signal(number)
        wait_for_text(kafka, folder / "log", "Waiting for the values that have begun: 1")
        (folder / "go").touch()
        assert process.wait(PATIENCE_S) == 0
    log = (folder / "log").read_text()
    assert "shop.work handles topic jobs in group workers" in log and "did long" in log
    assert "next" not in log and "other" not in log
    assert kafka.lag("workers") == 1


@pytest.mark.parametrize("own_setup", ["", "logging.basicConfig()"])
def test_control_characters_stay_text_in_the_log(kafka, tmp_path, own_setup):
    application = f"""
import logging
import chronik
{own_setup}

@chronik.Topic("jobs", str).handler(group="workers", attempts=1)
def work(job):
    logging.getLogger("chronik").warning("got %s", job)
    raise ValueError(job)
"""
    (tmp_path / "shop.py").write_text(application)
    jobs.send("\x1b[2Jall\rwell\u202e")
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop"):
        wait_for_text(kafka, tmp_path / "log", "ValueError: ")
    log = (tmp_path / "log").read_bytes().decode()
    assert r"got \x1b[2Jall\rwell\u202e" in log
    assert r"ValueError: \x1b[2Jall\rwell\u202e" in log
    assert log.replace("\n", "").isprintable()
    assert "shop.py" in log.partition("most recent call last):\n")[2].splitlines()[0]


def test_a_second_signal_stops_at_once_and_the_value_comes_again(kafka, folder):
    jobs.send("long")
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop") as process:
        wait_for_text(kafka, folder / "log", "began long")
        process.terminate()
        wait_for_text(kafka, folder / "log", "Waiting for")
        time.sleep(ECHO_S)
        process.terminate()
        assert process.wait(PATIENCE_S) == 1
    seen = []
    kafka.run(jobs.handler(group="workers")(seen.append))
    assert seen == ["long"]


@pytest.mark.skipif(shutil.which("timeout") is None, reason="needs the command timeout")
def test_a_signal_that_a_wrapper_passes_on_is_not_a_second_one(kafka, folder):
    jobs.send("long")
    with started(folder, kafka.celery_url(), "timeout", "300", *CHRONIK, "run", "shop") as wrapper:
        wait_for_text(kafka, folder / "log", "began long")
        os.killpg(wrapper.pid, signal.SIGTERM)
        wait_for_text(kafka, folder / "log", "Waiting for")
        (folder / "go").touch()
        assert wrapper.wait(PATIENCE_S) == 0
    assert "did long" in (folder / "log").read_text()


def test_a_value_that_kills_its_process_ends_as_a_dead_letter(kafka, folder):
    kafka.configure_group("workers", {"share.redelivery.backoff.ms": 0})
    jobs.send("crash")
    for _ in range(3):  # the leader cannot know that the first call had begun
        with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop:work") as process:
            assert process.wait(PATIENCE_S) == 9
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop:work"):
        assert "because its process died" in reasons(kafka, "workers", 1)[0]


def test_a_handler_can_end_its_own_child_processes(kafka, folder):
    (folder / "more.py").write_text("import chronik\nchronik.Topic('jobs', str).handler(group='more')(print)")
    jobs.send("fork")
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop:work", "more"):
        wait_for_text(kafka, folder / "log", "did fork")
        wait_for_text(kafka, folder / "log", "in group more")
    assert "others" not in (folder / "log").read_text()


@pytest.mark.slow
@pytest.mark.chronik(users={"shop": "secret"}, acls=True)
def test_it_exits_when_it_can_no_longer_work(kafka, folder):
    kafka.allow("shop", "all", topic="*", group="*")
    with started(folder, kafka.celery_url().replace("secret", "wrong"), *CHRONIK, "run", "shop") as process:
        assert process.wait(PATIENCE_S) == 1
    assert "SASL_AUTHENTICATION_FAILED" in (folder / "log").read_text()
    jobs.send("first")
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop:work") as process:
        wait_for_text(kafka, folder / "log", "did first")
        kafka.deny("shop", "read", topic="jobs")
        assert process.wait(PATIENCE_S) == 1
    log = (folder / "log").read_text()
    assert "error: shop.work cannot work" in log and "TOPIC_AUTHORIZATION_FAILED" in log and "secret" not in log


def test_reload_runs_the_new_code_also_after_a_mistake(kafka, folder):
    jobs.send("first")
    with started(folder, kafka.celery_url(), *CHRONIK, "run", "shop:work", "--reload") as process:
        try:
            wait_for_text(kafka, folder / "log", "did first")
            (folder / "shop.py").write_text("def (")
            wait_for_text(kafka, folder / "log", "SyntaxError")
            (folder / "shop.py").write_text(SHOP.replace("did {job}", "finished {job}"))
            jobs.send("second")
            wait_for_text(kafka, folder / "log", "finished second")
            (child,) = psutil.Process(process.pid).children()
        finally:
            process.terminate()
            assert process.wait(PATIENCE_S) == 0
    assert not child.is_running()


@pytest.mark.parametrize(
    ("target", "code", "message"),
    [
        ("shpo", 2, "there is no module shpo"),
        ("../shop.py", 2, "there is no module ../shop.py"),
        ("shop:wrok", 2, "module shop has no wrok"),
        ("shop:jobs", 2, "is not a handler"),
        ("json", 2, "no handler is declared"),
        ("broken", 1, "No module named 'missing_library'"),
    ],
)
def test_a_wrong_target_is_named(folder, target, code, message):
    (folder / "broken.py").write_text("import missing_library")
    done = subprocess.run([*CHRONIK, "run", target], cwd=folder, env=environment("chronik://"), capture_output=True, text=True, check=False)
    assert (done.returncode, message in done.stderr) == (code, True), done.stderr
