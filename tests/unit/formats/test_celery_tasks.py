"""Any producer can write the headers of a Celery task, so none of them may break the list of records."""

import pytest

from chronik._formats.celery_tasks import task_of
from chronik._kafka.records.reader import Record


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
