"""The handlers and commands in the guide's second half run as they are printed."""

import os
import re
import shlex
import subprocess
import sys

import psycopg
import pytest

from tests.integration.jobs.topics.outbox.test_guide import PAGE, PAYING, PROJECT
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, started

pytestmark = pytest.mark.slow
INVOICE = "class Invoice(models.Model):\n    order = models.ForeignKey(Order, models.CASCADE)\n"
EFFECTS = "select (select count(*) from shop_invoice), (select count(*) from receipts)"


def printed(start):
    (line,) = re.findall(rf"^(?:\$ )?chronik ({start}.*)", PAGE, re.MULTILINE)
    return [*CHRONIK, *shlex.split(line, comments=True)]


def test_the_handlers_have_their_effects_once_until_a_replay(kafka, postgres, tmp_path, monkeypatch):
    def run(*command):
        done = subprocess.run(command, cwd=tmp_path, env=environment(kafka.celery_url()), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def effects_after(orders, payments, invoices):
        with started(tmp_path, kafka.celery_url(), *printed("run shop")) as worker:
            for topic, count in (("orders", orders), ("payments", payments), ("invoices", invoices)):
                kafka.records(topic, count, timeout=PATIENCE_S)
            kafka.wait_for(lambda: kafka.lag("billing") == kafka.lag("receipts") == 0, PATIENCE_S)
            worker.terminate()
            assert worker.wait(PATIENCE_S) == 0
        with psycopg.connect(url) as connection:
            return connection.execute(EFFECTS).fetchone()

    url = postgres.create_database()
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.rpartition("/")[2], "USER": "postgres", "HOST": "127.0.0.1"}
    files = PROJECT | {"settings.py": f"INSTALLED_APPS = ['shop']\nDATABASES = {{'default': {database | {'PORT': postgres.port}}}}\n"}
    files["shop/models.py"] += INVOICE
    programs = dict(re.findall(r"```python\n# ([\w/]+\.py)\n(.*?)```", PAGE, re.DOTALL))
    monkeypatch.setenv("CHRONIK_OUTBOX_URL", url)
    monkeypatch.setenv("DATABASE_URL", url.replace("://", "+asyncpg://"))
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "shop").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    run(sys.executable, "-m", "django", "makemigrations", "shop")
    for name, text in programs.items():
        (tmp_path / name).write_text(text)
    run(sys.executable, "-m", "django", "migrate")
    run(sys.executable, "-m", "django", "shell", "-c", "from shop.ordering import place; place('espresso')")
    run(sys.executable, "-c", f"import receipts\n{PAYING}")
    with psycopg.connect(url) as connection:
        connection.execute("insert into chronik_outbox (topic, key, value, headers) select topic, key, value, headers from chronik_outbox")
    assert effects_after(orders=2, payments=4, invoices=1) == (1, 2)
    run(*printed("outbox forget"))
    run(*printed("group reset receipts"))
    assert effects_after(orders=2, payments=4, invoices=1) == (1, 4), "only the replayed group repeats its two effects"
