"""Django's tasks run through `chronik.django`. Django's settings belong to a whole process, so the project runs in processes of its own."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import django
import pytest

from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, started, wait_for_text

pytestmark = pytest.mark.slow
GUIDE = Path(__file__).parents[4] / "docs/guides/django.md"
PYTEST = (sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider")
SHELL = (sys.executable, "-m", "django", "shell", "-c")
NO_CLUSTER = "chronik://"
"""For commands that must not connect. It names no address."""


@pytest.fixture
def project(tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).with_name("django_project"), tmp_path, dirs_exist_ok=True)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])]))
    return tmp_path


def run(project, url, *command, status=0):
    done = subprocess.run(command, cwd=project, env=environment(url), capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_tasks_of_committed_transactions_run(project):
    assert "skipped" not in run(project, NO_CLUSTER, *PYTEST, "cases.py")


def test_the_backport_may_name_its_exceptions_as_django_does(project):
    """Its sources have done so since the release 0.12.0. The test makes that change in a copy."""
    backport = shutil.copytree(Path(find_spec("django_tasks").origin).parent, project / "django_tasks")
    for path in backport.rglob("*.py"):
        path.write_text(re.sub(r"(InvalidTask(Backend)?)Error", r"\1", path.read_text()))
    with open(project / "settings.py", "a") as settings:
        settings.write("INSTALLED_APPS.append('django_tasks')\n")
    run(project, NO_CLUSTER, *PYTEST, "cases.py", "-k", "mistake or at_enqueue")


def test_a_worker_runs_the_chosen_queues_and_the_jobs_show_their_tasks(kafka, project):
    url = kafka.celery_url()
    (project / "orders.py").write_text("import chronik, shop.tasks\nchronik.Topic('orders', str).handler(group='billing')(lambda order: None)\n")
    enqueue = "from shop.tasks import *; note.enqueue('first'); print(mail.enqueue(9, how='reject').id)"
    task_id = run(project, url, *SHELL, enqueue).split()[-1]
    with started(project, url, *CHRONIK, "run", "orders", "chronik.django:mail", log="mail"):
        kafka.records("dlq.django.mail", 1, timeout=PATIENCE_S)
        wait_for_text(kafka, project / "mail", "handles topic", 2)
        jobs = (*CHRONIK, "jobs", "django.mail", "--key", task_id)
        kafka.wait_for(lambda: "shop.tasks.mail(9,) {'how': 'reject'}" in run(project, url, *jobs), PATIENCE_S)
        shown = run(project, url, *CHRONIK, "jobs", "django.mail", "django.mail:0:0")
    for text in (shown, (project / "mail").read_text()):
        assert "tasks.py" in text.partition("most recent call last):\n")[2].splitlines()[0]
    assert "django.default" not in (project / "mail").read_text()
    with started(project, url, *CHRONIK, "run", "chronik.django"):
        wait_for_text(kafka, project / "log", "noted first")


def test_a_worker_says_what_its_settings_lack(project, monkeypatch):
    assert "no queue 'mial'; choose from: default, mail" in run(project, NO_CLUSTER, *CHRONIK, "run", "chronik.django:mial", status=2)
    with open(project / "settings.py", "a") as settings:
        settings.write("del TASKS\n")
    assert "no entry of the setting TASKS has" in run(project, NO_CLUSTER, *CHRONIK, "run", "chronik.django", status=2)
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE")
    assert "name them in DJANGO_SETTINGS_MODULE" in run(project, NO_CLUSTER, *CHRONIK, "run", "chronik.django", status=2)


def test_the_guide(kafka, project):
    """`outbox/test_guide.py` runs the section on transactions."""
    page = GUIDE.read_text().partition("## Send inside a transaction")[0]
    programs = re.findall(r"```python\n# ([\w/]+\.py)\n(.*?)```", page, re.DOTALL)
    assert len(programs) == page.count("```python")
    (project / "shop/tasks.py").unlink()
    for name, program in programs:
        with open(project / name, "a") as file:
            file.write(program if django.VERSION >= (6, 0) else program.replace("django.tasks", "django_tasks"))
    assert "1 passed" in run(project, NO_CLUSTER, *PYTEST)
    run(project, kafka.celery_url(), *SHELL, re.search(r'shell -c "(.*)"', page)[1])
    with started(project, kafka.celery_url(), *CHRONIK, "run", "chronik.django"):
        wait_for_text(kafka, project / "log", "receipt for order 17")
    assert "attempts 20, rate 10/s" in (project / "log").read_text()
