"""Real workers of Celery and Django: a task that always fails is named beside sound ones, until it succeeds."""

import json
import sys

import pytest

from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.jobs import ENVIRONMENT, run
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

CELERY = """
import os, pathlib, celery, chronik.celery
app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task(autoretry_for=[KeyError], max_retries=1, default_retry_delay=0)
def charge(number):
    if not pathlib.Path("mended").exists():
        raise KeyError("sku")

@app.task
def flaky(number):
    assert number % 5 == 0

@app.task(acks_late=True, bind=True)
def patient(self, number):
    if not self.request.retries:
        raise self.retry(countdown=0)

def send(number):
    for task in (flaky, patient, charge):
        task.delay(number)
"""
DJANGO = """
import pathlib, django
django.setup()
if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task

@task
def charge(number):
    if not pathlib.Path("mended").exists():
        raise KeyError("sku")

@task
def flaky(number):
    assert number % 5 == 0

@task(takes_context=True)
def patient(context, number):
    assert context.attempt > 1

def send(number):
    for one in (flaky, patient, charge):
        one.enqueue(number)
"""
SETTINGS = """
SECRET_KEY = "test"
TASKS = {"default": {"BACKEND": "chronik.django.Backend", "OPTIONS": {"attempts": 2, "backoff": 0.01, "max_backoff": 0.01, "concurrency": 1}}}
"""
SENDER = "import itertools, time, tasks\nfor number in itertools.count():\n    tasks.send(number)\n    time.sleep(0.2)"
CELERY_WORKER = (sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip")


@pytest.mark.parametrize(
    ("program", "worker", "group", "topic"),
    [
        (CELERY, CELERY_WORKER, "celery.workers", "celery.celery"),
        (DJANGO, (*CHRONIK, "run", "tasks", "chronik.django"), "django.default", "django.default"),
    ],
    ids=["celery", "django"],
)
def test_only_the_task_that_always_fails_is_named_until_it_succeeds(program, worker, group, topic, tmp_path, monkeypatch):
    (tmp_path / "tasks.py").write_text(program)
    (tmp_path / "settings.py").write_text(SETTINGS)
    if program is DJANGO:
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    with ProcessCluster(tmp_path / "cluster", 1, ENVIRONMENT) as cluster:
        url = f"chronik://{cluster.bootstrap.split(',')[0]}"

        def failing():
            groups = json.loads(cluster.nodes[1].get("/admin/groups")[1])
            return [(task["task"], task["exception"]) for one in groups for task in one["failing_tasks"]]

        with started(tmp_path, url, *worker), started(tmp_path, url, sys.executable, "-c", SENDER, log="sender"):
            wait_until("the problem", failing)
            assert failing() == [("tasks.charge", "KeyError")]
            text = run(cluster, "lag --problems", code=1)
            assert f"{group}: task tasks.charge in {topic} has failed" in text and "the last time with KeyError (task_always_fails)" in text
            assert 'task="tasks.charge"' in cluster.nodes[1].get("/metrics")[1]
            (tmp_path / "mended").touch()
            wait_until("its end", lambda: not failing())
