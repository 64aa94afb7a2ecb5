"""Any producer can write what looks like a task of Celery or Django, so none of that may break the list of records."""

import json

import pytest

from chronik._formats.json_jobs import containing
from chronik._formats.tasks import task_of
from chronik._kafka.records.reader import Record

pytestmark = pytest.mark.area("jobs")


def record(**headers):
    return Record(0, 0, None, None, tuple(headers.items()))


@pytest.mark.parametrize(
    "envelope", [None, b"", b"[]", b'{"headers": {"argsrepr": 1}}', b'{"headers": {"eta": "\xff"}}', b'{"a":' + b"[" * 100_000], ids=range(6)
)
def test_a_task_with_a_broken_envelope_keeps_its_name(envelope):
    found = task_of(record(task=b"shop.\xff", kombu=envelope), 100)
    assert found == {"name": "shop.\ufffd", "id": "", "args": "", "kwargs": "", "eta": "", "retries": 0}


def test_a_header_named_task_alone_makes_no_task():
    assert task_of(record(task=b"cleanup"), 100) is None


def test_a_task_of_django_has_its_name_id_and_arguments():
    stored = record(task=b"shop.mail")._replace(key=b"17", value=b'{"task": "shop.mail", "args": [1], "kwargs": {"to": "a long address"}}')
    assert task_of(stored, 10) == {"name": "shop.mail", "id": "17", "args": "(1,)", "kwargs": "{'to': 'a ", "eta": "", "retries": 0}


@pytest.mark.parametrize("value", [b"\xff", b'{"task": "cleanup"}', b'{"task": "a", "kwargs": {}, "args":' + b"[" * 100_000], ids=range(3))
def test_another_value_makes_no_task_of_django(value):
    assert task_of(record(task=b"cleanup")._replace(value=value), 100) is None


def test_a_task_of_taskiq_has_its_name_id_and_arguments():
    taskiq = pytest.importorskip("taskiq")
    message = taskiq.TaskiqMessage(task_id="17", task_name="shop:mail", labels={}, args=["jürgen"], kwargs={})
    stored = record()._replace(value=taskiq.InMemoryBroker().formatter.dumps(message).message)
    assert task_of(stored, 100) == {"name": "shop:mail", "id": "17", "args": "('jürgen',)", "kwargs": "{}", "eta": "", "retries": 0}
    assert [containing(text)(stored) for text in ("JÜR", "p:ma", "labels")] == [True, True, False]


@pytest.mark.parametrize(
    ("text", "matches"), [("shop.MA", True), ("id-1", True), ("jürgen@", True), ("'ada", True), ("chain", False), ("argsrepr", False)]
)
def test_a_search_finds_the_name_id_and_arguments_of_celery(text, matches):
    body = json.dumps([["ada"], {"copy": "jürgen@example.com"}, {"chain": None}]).encode()
    stored = record(task=b"shop.mail", id=b"id-17", kombu=b"""{"headers": {"argsrepr": "('ada',)", "kwargsrepr": "{...}"}}""")
    assert containing(text)(stored._replace(value=body)) == matches
