"""The client's list of jobs, on a real node."""

import time
from math import inf
from uuid import uuid4

import pytest

from chronik._jobs.client.paging import Budget
from chronik._jobs.client.requests import send_action
from chronik._jobs.client.unfinished import BEGINNING, JobList, Selection
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import JobAction, JobState
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from tests.support.conditions import WAIT_S

COUNT = 2_500
DELAYED = Selection(frozenset({JobState.DELAYED}))


@pytest.fixture
def backlog(kafka):
    """A client, and the name of a topic and its group. In each of two partitions, every 7th job is Ada's, and every 10th is delayed."""
    name = f"backlog-{uuid4()}"
    kafka.create_topic(name, partitions=2)
    now_ms = round(1000 * time.time())
    later = [(DELIVER_AT, b"%d" % (now_ms + 3_600_000))]
    records = [Record(0, now_ms, b"bob" if n % 7 else b"ada", b"%100d" % n, () if n % 10 else later) for n in range(COUNT)]
    with Client(parse_servers(kafka.bootstrap_servers), WAIT_S) as client, Producer(client) as producer:
        for start in range(0, COUNT, 500):
            producer.send(name, records[start : start + 500] * 2, [0] * 500 + [1] * 500).result()
        share_groups.reset(client, name, {(name, 0): 0, (name, 1): 0})
        yield client, name


def values(backlog, selection, seconds=inf):
    jobs, start, found = JobList(*backlog, selection), BEGINNING, []
    while start is not None:
        page, start = jobs.page(333, start, Budget(seconds))
        found += [int(job.record.value) for job in page]
    return found


def test_pages_have_each_match_once(backlog):
    assert values(backlog, Selection()) == 2 * list(range(COUNT))
    assert values(backlog, DELAYED) == 2 * list(range(0, COUNT, 10))
    assert values(backlog, Selection(key=b"ada", partition=1), seconds=0) == list(range(0, COUNT, 7))
    assert values(backlog, Selection(topic=backlog[1], partition=0, offset=2222)) == [2222]


def test_an_action_changes_what_was_counted(backlog):
    def act(action, selection):
        targets = JobList(*backlog, selection).targets()
        changed = send_action(*backlog, action, targets).jobs
        assert changed == sum(one.size for one in targets)
        return changed

    left = 2 * [number for number in range(COUNT) if number % 7]
    assert act(JobAction.CANCEL, Selection(key=b"ada")) == 2 * COUNT - len(left)
    assert values(backlog, Selection()) == left
    assert act(JobAction.RUN_NOW, DELAYED) == sum(number % 10 == 0 for number in left)
    assert JobList(*backlog, Selection()).counts() == {(JobState.WAITING, ""): len(left)}
    assert act(JobAction.CANCEL, Selection()) == len(left) and values(backlog, Selection()) == []
