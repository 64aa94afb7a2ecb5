"""The programs of the guide and the README run as they are printed, and mypy checks their users."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, started, wait_for_text

ROOT = Path(__file__).parents[4]
pytestmark = pytest.mark.slow


def save_programs(page, folder):
    text = (ROOT / page).read_text()
    programs = re.findall(r"```python\n# (\w+\.py)\n(.*?)```", text, re.DOTALL)
    assert len(programs) == text.count("```python")
    for name, program in programs:
        (folder / name).write_text(program)


def python(kafka, folder, *arguments, status=0):
    done = subprocess.run([sys.executable, *arguments], cwd=folder, env=environment(kafka.celery_url()), capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def test_the_readme(kafka, tmp_path):
    save_programs("README.md", tmp_path)
    python(kafka, tmp_path, "shop.py")
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop"):
        wait_for_text(kafka, tmp_path / "log", "billing Order(customer='ada', drink='espresso')")


def test_the_guide(kafka, tmp_path):
    save_programs("docs/guides/python.md", tmp_path)
    assert "3 passed" in python(kafka, tmp_path, "-m", "pytest", "-q")
    python(kafka, tmp_path, "sending.py")
    assert len(python(kafka, tmp_path, "reading.py").splitlines()) == 10_003
    health = "from fastapi.testclient import TestClient; from service import app\nwith TestClient(app) as web: print(web.get('/health').json())"
    assert "ok" in python(kafka, tmp_path, "-c", health).splitlines()
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "shop", "mailing"):
        kafka.wait_for(lambda: kafka.lag("billing") == kafka.lag("mail") == 2, PATIENCE_S)
    assert kafka.sql("select sum(amount::decimal(12, 2))::text from orders").fetchall() == [("10007.20",)]


def test_the_lifespan_of_the_guide_to_production_can_run_twice(shared_kafka, tmp_path):
    save_programs("docs/guides/python.md", tmp_path)
    program = (ROOT / "docs/guides/running-handlers.md").read_text().split("```")[1].removeprefix("python")
    (tmp_path / "test_twice.py").write_text(f"{program}\ndef test_twice(kafka):\n    kafka.run(charge)\n    kafka.run(charge)\n")
    assert "1 passed" in python(shared_kafka, tmp_path, "-m", "pytest", "-q", "test_twice.py")


def test_the_guides_taskiq_worker(kafka, tmp_path):
    pytest.importorskip("taskiq")
    save_programs("docs/guides/python.md", tmp_path)
    send = "import asyncio; from tasks import greet; asyncio.run(greet.kiq('ada')); asyncio.run(greet.kicker().with_labels(delay=600).kiq('bob'))"
    python(kafka, tmp_path, "-c", send)
    with started(tmp_path, kafka.celery_url(), sys.executable, "-m", "taskiq", "worker", "tasks:broker", "--workers", "1") as worker:
        try:
            wait_for_text(kafka, tmp_path / "log", "hello ada")
            kafka.wait_for(lambda: kafka.lag("taskiq") == 1, PATIENCE_S)
        finally:
            worker.terminate()
            assert worker.wait(PATIENCE_S) == 0
    assert "bob" not in (tmp_path / "log").read_text() and "Traceback" not in (tmp_path / "log").read_text()


def test_mypy_finds_wrong_values_and_handlers(shared_kafka, tmp_path):
    save_programs("docs/guides/python.md", tmp_path)
    mistakes = [
        "orders.send('text')",
        "orders.send_many([1])",
        "orders.handler(group='a')(takes_text)",
        "orders.handler(group='a')(takes_wrong_record)",
        "[record.value.drink for record in orders.read()]",
    ]
    head = [
        "import chronik",
        "from shop import Order, orders",
        "def takes_text(order: str) -> None: ...",
        "def takes_wrong_record(order: Order, record: chronik.Record[str]) -> None: ...",
        "either = chronik.Topic[Order | None]('either', Order | None)",
        "chronik.Topic('lists', list[int]).send([1])",
    ]
    (tmp_path / "wrong.py").write_text("\n".join(head + mistakes))
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nmypy_path = {ROOT}\nfollow_imports = silent\n[mypy-chronik._sql.*]\nfollow_imports = skip\n")
    found = python(shared_kafka, tmp_path, "-m", "mypy", "shop.py", "sending.py", "mailing.py", "reading.py", "wrong.py", status=1)
    lines = {(name, int(line)) for name, line in re.findall(r"^(\w+)\.py:(\d+): error", found, re.MULTILINE)}
    assert lines == {("wrong", len(head) + place + 1) for place in range(len(mistakes))}, found


def test_the_guide_to_rates_and_turns(kafka, tmp_path):
    page = "docs/guides/rates-and-turns.md"
    save_programs(page, tmp_path)
    python(kafka, tmp_path, "limited.py")
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "limited"):
        wait_for_text(kafka, tmp_path / "log", "calling ada")
        wait_for_text(kafka, tmp_path / "log", "indexing a new title")
        text = (ROOT / page).read_text()
        for program in re.findall(r"^(?:\$ )?python -c '(.*)'$", text, re.MULTILINE):
            python(kafka, tmp_path, "-c", program)
        wait_for_text(kafka, tmp_path / "log", "calling ada", count=2)
        assert "calling contact 499" not in (tmp_path / "log").read_text()
        wait_for_text(kafka, tmp_path / "log", "indexing draft 3")
        changes = re.findall(r"^(?:\$ )?chronik (config [^#\n]*)", text, re.MULTILINE)
        assert len(changes) == 4
        for change in changes:
            python(kafka, tmp_path, *CHRONIK[1:], *change.split())


def test_the_guide_to_schedules(kafka, tmp_path):
    save_programs("docs/guides/schedules.md", tmp_path)
    assert "1 passed" in python(kafka, tmp_path, "-m", "pytest", "-q")
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "reports") as process:
        wait_for_text(kafka, tmp_path / "log", "polling at")
        process.terminate()
        assert process.wait(PATIENCE_S) == 0
    python(kafka, tmp_path, *CHRONIK[1:], "schedules", "remove", "reports.report", "--yes")
    assert "reports.report" not in python(kafka, tmp_path, *CHRONIK[1:], "group", "list")
