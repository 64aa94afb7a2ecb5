"""The guide's commands and programs run as they are printed."""

import io
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations

import chronik
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, environment, started

pytestmark = pytest.mark.slow
DOCS = Path(__file__).parents[5] / "docs"
OF_DJANGO = (DOCS / "guides/django.md").read_text().partition("## Send inside a transaction")[2]
PAGE = OF_DJANGO + "".join((DOCS / name).read_text() for name in ("guides/outbox.md", "guides/handling-once.md", "operations/outbox-relay.md"))
PROJECT = {
    "shop/__init__.py": "",
    "shop/models.py": "from django.db import models\nclass Order(models.Model):\n    drink = models.TextField()\n",
    "pytest.ini": "[pytest]\nDJANGO_SETTINGS_MODULE = settings\npythonpath = .\n",
}
PAYING = """
import asyncio, os
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from payments import Base, pay, pay_async

url = os.environ["CHRONIK_OUTBOX_URL"]
engine = create_engine(url.replace("://", "+psycopg://"))
Base.metadata.create_all(engine)
pay(Session(engine), 1, 100)
asyncio.run(pay_async(AsyncSession(create_async_engine(url.replace("://", "+asyncpg://"))), 2, 200))
"""


def test_the_guide(kafka, postgres, tmp_path, monkeypatch):
    def run(*command):
        done = subprocess.run(command, cwd=tmp_path, env=environment(kafka.celery_url()), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def save(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)

    url = postgres.create_database()
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.rpartition("/")[2], "USER": "postgres", "HOST": "127.0.0.1"}
    settings = f"INSTALLED_APPS = ['shop']\nDATABASES = {{'default': {database | {'PORT': postgres.port}}}}\n"
    monkeypatch.setenv("CHRONIK_OUTBOX_URL", url)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])]))
    save(PROJECT | {"settings.py": settings})
    run(sys.executable, "-m", "django", "makemigrations", "shop")
    programs = dict(re.findall(r"```python\n# ([\w/]+\.py)\n(.*?)```", PAGE, re.DOTALL))
    assert len(programs) == PAGE.count("```python") - 1  # test_is_new.py runs the recipe for ids
    save(programs)
    assert "2 passed" in run(sys.executable, "-m", "pytest", "-q")
    run(sys.executable, "-m", "django", "migrate")
    run(*CHRONIK, "outbox", "create")
    run(sys.executable, "-m", "django", "shell", "-c", "from shop.ordering import place; place('espresso')")
    run(sys.executable, "-c", PAYING)
    with psycopg.connect(url) as connection:
        connection.execute(re.search(r"```sql\n(.*?)```", PAGE, re.DOTALL)[1])
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "outbox"):
        assert [json.loads(one.value)["drink"] for one in kafka.records("orders", 2, timeout=PATIENCE_S)] == ["espresso", "tea"]
        assert [json.loads(one.value)["cents"] for one in kafka.records("payments", 2, timeout=PATIENCE_S)] == [100, 200]


def test_alembic_creates_the_tables_and_leaves_them_alone(postgres):
    include_name = eval(re.search(r"`include_name=(.*?)`", PAGE)[1])
    engine = sa.create_engine(postgres.create_database().replace("://", "+psycopg://"), poolclass=sa.NullPool)
    with engine.begin() as connection:
        chronik.create_outbox(Operations(MigrationContext.configure(connection)).get_bind())
        assert compare_metadata(MigrationContext.configure(connection), sa.MetaData())
        assert not compare_metadata(MigrationContext.configure(connection, opts={"include_name": include_name}), sa.MetaData())
    printed = io.StringIO()
    offline = MigrationContext.configure(dialect_name="postgresql", opts={"as_sql": True, "output_buffer": printed})
    chronik.create_outbox(Operations(offline).get_bind())
    assert printed.getvalue().count("create table") == 4
