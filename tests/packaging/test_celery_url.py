"""A Celery application that never imports Chronik needs only its URL, however Chronik was installed. Other programs notice nothing."""

import shutil

import httpx
import pytest

from tests.packaging.newest import PROJECT
from tests.packaging.test_light_install import Project
from tests.packaging.versions import lower_bounds
from tests.support.processes import wait_until
from tools.harness.ports import free_base

pytestmark = [pytest.mark.area("jobs"), pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(900)]  # they install from the package index
(OLDEST_CELERY,) = lower_bounds(PROJECT["optional-dependencies"]["celery"])
OLDEST = (OLDEST_CELERY, "kombu==5.5.2")
"""The oldest Celery that Chronik allows, with the oldest kombu that this Celery allows."""
LIGHT_NEEDS = ("crc32c", "cramjam", "msgspec")
TASKS = """
from celery import Celery

app = Celery("tasks")
app.conf.beat_schedule = {"often": {"task": "tasks.note", "schedule": 1, "args": ["from beat"]}}

@app.task
def note(text):
    print(f"noted {text}")
"""
SEND = "import tasks; tasks.note.delay('from a caller'); tasks.app.send_task('tasks.unknown')"
OTHER_BROKER = """
import sys
from celery import Celery
from kombu.serialization import SerializerNotInstalled, dumps

Celery(broker="memory://").send_task("note")
try:
    dumps("text", serializer="chronik")
except SerializerNotInstalled:
    print(*(name for name in sys.modules if "chronik" in name and not name.startswith("__editable__")))
"""
CELERY = ("celery", "-A", "tasks")


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("cache")


def install(folder, cache, repository, *sources, beside):
    """The server's dependencies are left out, because no node runs there."""
    project = Project(folder, cache)
    del project.variables["UV_CONSTRAINT"]
    (folder / "tasks.py").write_text(TASKS)
    shutil.copytree(repository, folder / "sources", ignore=shutil.ignore_patterns(".git"))
    project.run("uv", "pip", "install", "--no-deps", *sources)
    project.run("uv", "pip", "install", *LIGHT_NEEDS, *beside)
    return project


@pytest.fixture(scope="module")
def newest(tmp_path_factory, cache, repository):
    return install(tmp_path_factory.mktemp("newest"), cache, repository, "./sources/client", beside=["celery", "flower"])


@pytest.fixture(scope="module")
def oldest(tmp_path_factory, cache, repository):
    return install(tmp_path_factory.mktemp("oldest"), cache, repository, "./sources", beside=[*OLDEST, "flower"])


@pytest.mark.parametrize(
    ("versions", "scheme"), [("oldest", "chronik"), pytest.param("newest", "chroniks", marks=pytest.mark.chronik(tls=True, users={"ada": "secret"}))]
)
def test_the_variable_is_enough_for_each_program_of_celery(request, kafka, versions, scheme):
    project = request.getfixturevalue(versions)
    broker = {"CELERY_BROKER_URL": kafka.celery_url()}
    assert kafka.celery_url().startswith(f"{scheme}://")
    project.run("python", "-c", SEND, **broker)
    with project.started(*CELERY, "worker", "--concurrency=1", "--hostname=first", "--events", "--loglevel=info", **broker) as worker:
        assert "mingle: all alone" in worker("noted from a caller")  # only Chronik's hooks in the worker turn that on
        (letter,) = kafka.records("dlq.celery.workers", 1)
        assert b"tasks.unknown" in dict(letter.headers)["__dlq.errors.message"]
        assert "pong" in project.run(*CELERY, "inspect", "ping", "--destination=celery@first", "--timeout=60", **broker)
        port = free_base([0])
        flower = (*CELERY, "flower", "--address=127.0.0.1", f"--port={port}")
        with project.started(*flower, FLOWER_UNAUTHENTICATED_API="true", **broker) as monitor, project.started(*CELERY, "beat", **broker):
            worker("noted from beat")
            monitor("Connected to")
            wait_until("a task in Flower", lambda: "from beat" in httpx.get(f"http://127.0.0.1:{port}/api/tasks", timeout=60).text)


@pytest.mark.parametrize("sources", ["./sources", "./sources/client"])
def test_the_variable_is_enough_with_an_editable_installation(tmp_path, cache, repository, shared_kafka, sources):
    project = install(tmp_path, cache, repository, "--editable", sources, beside=["celery"])
    queue = f"editable-{len(sources)}"
    project.run(*CELERY, "call", "tasks.note", f"--queue={queue}", CELERY_BROKER_URL=shared_kafka.celery_url())
    assert len(shared_kafka.records(f"celery.{queue}", 1)) == 1


def test_a_program_without_celery_runs_nothing_of_chronik(newest):
    assert newest.run("python", "-c", "import sys; print([name for name in sys.modules if 'chronik' in name])") == "[]\n"
    assert [path.name for path in newest.folder.glob(".venv/lib/*/site-packages/*.pth") if "chronik" in path.name] == []


@pytest.mark.parametrize("versions", ["oldest", "newest"])
def test_a_program_with_another_broker_imports_only_the_hook(request, tmp_path, versions):
    """So neither a broken Chronik nor a module of the user's with that name can stop it."""
    (tmp_path / "chronik.py").write_text("raise SystemExit('a module of the user')")
    assert request.getfixturevalue(versions).run("python", "-c", OTHER_BROKER, PYTHONPATH=str(tmp_path)) == "_chronik_kombu\n"


def test_a_kombu_without_the_table_of_schemes_gets_a_warning(newest):
    program = "import kombu.transport; del kombu.transport.TRANSPORT_ALIASES; from celery import Celery; print('started')"
    output = newest.run("python", "-W", "error", "-c", program)
    assert output.startswith("started") and "does not accept the scheme chronik://" in output
