"""What the tests of topics share."""

import os
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal

import psutil

from chronik._cluster.handle import ClusterHandle
from chronik._kafka.client.administration import topics
from tests.support.conditions import WAIT_S

PATIENCE_S = WAIT_S
CHRONIK = [sys.executable, "-m", "chronik._command"]


@dataclass
class Order:
    number: int
    amount: Decimal = Decimal("1.10")


def values(topic, **arguments):
    return [record.value for record in topic.read(**arguments)]


def client_of(kafka):
    return ClusterHandle.of({"servers": kafka.celery_url()}, 10).client()


def settings(kafka, kind, name):
    with client_of(kafka) as client:
        return {row["name"]: row["value"] for row in topics.settings(client, kind, name)}


def reasons(kafka, group, count):
    return [dict(letter.headers)["__dlq.errors.message"].decode() for letter in kafka.records(f"dlq.{group}", count, timeout=PATIENCE_S)]


def environment(url):
    return {**os.environ, "CHRONIK_URL": url, "PYTHONUNBUFFERED": "1"}


@contextmanager
def started(folder, url, *command, log="log"):
    """A process in `folder`, whose output goes to the file `log` there."""
    with open(folder / log, "ab") as output:
        process = subprocess.Popen(command, cwd=folder, env=environment(url), stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def wait_for_text(kafka, file, text, count=1):
    try:
        kafka.wait_for(lambda: file.exists() and file.read_text().count(text) >= count, PATIENCE_S)
    except AssertionError:
        raise AssertionError(f"{file.name} lacks {text!r}:\n{file.read_text() if file.exists() else ''}") from None


def processes_in(folder):
    """The live processes that work in this folder, whoever their parent is."""
    return [one for one in psutil.process_iter(["cwd"]) if one.info["cwd"] == str(folder)]
