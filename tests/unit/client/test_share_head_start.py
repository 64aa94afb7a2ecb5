"""A job of a quiet queue starts before the next fetch is sent. The pump runs on a scripted leader and clock."""

import logging
from collections import deque
from contextlib import nullcontext
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.retries import Backoff
from chronik._kafka.client.sharing import pump as share_pump
from chronik._kafka.client.sharing import session as share_session
from chronik._kafka.client.sharing.consumer import ERROR_GAP_S
from chronik._kafka.client.sharing.holdings import Holdings, Job, TopicIdPartition
from chronik._kafka.client.sharing.session import HEAD_START_S
from chronik._kafka.protocol._generated import share_fetch
from chronik._kafka.protocol._generated.share_acknowledge import ShareAcknowledgeRequest
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict

SOURCE = TopicIdPartition("jobs", b"i" * 16, 0)
PREFETCH = 4


class Scene:
    """A pump whose first fetch waits at the leader."""

    def __init__(self, monkeypatch):
        self.now_s = 100.0
        self.requests = []
        self.holdings = Holdings()
        self.holdings.prefetch = PREFETCH
        self.holdings.topics = frozenset(["jobs"])
        self.errors = Backoff(ERROR_GAP_S)
        background = SimpleNamespace(access=Access())
        self.connection = SimpleNamespace(node=1, is_silent=False, idle_wait_s_max=inf, silence_s=lambda _: 0.0, background=background)
        self._channel = SimpleNamespace(is_ready=True, error=None, responses=deque(), send=self._send, connection=self.connection)
        leaders = {SOURCE: SimpleNamespace(node=1)}
        self.membership = Mock(changes=0, due_s=inf, leaders=leaders, readable={SOURCE.topic_id}, replaced=set(), is_failing=False)
        monkeypatch.setattr(share_pump, "ShareMembership", lambda *_: self.membership)
        for module in (share_pump, share_session):
            monkeypatch.setattr(module, "monotonic", lambda: self.now_s)
        shared = Mock()
        shared.channels.open.return_value = self._channel
        self._pump = share_pump.SharePump(
            shared, "g", "m", Mock(), self.holdings, nullcontext(), Mock(), Mock(), Mock(), logging.getLogger(), self.errors
        )
        self.step()

    def _send(self, request, _):
        self.requests.append(request)
        if isinstance(request, share_fetch.ShareFetchRequest):
            self._fetch_id = len(self.requests)
            self.is_fetching = request.max_records > 0
        return len(self.requests)

    def step(self):
        """Returns the kinds of the requests that were sent."""
        before = len(self.requests)
        self.due_s = self._pump.step(self.now_s)
        return [type(request) for request in self.requests[before:]]

    def respond(self, after_s, jobs, first=0, **fields):
        self.now_s += after_s
        self.is_fetching = False
        partition = share_fetch.PartitionData(partition_index=0, **fields)
        if jobs:
            partition.records = first.to_bytes(8, "big") + bytes(build_batch([Record(0, 0, None, b"job")] * jobs, 0))[8:]
            partition.acquired_records = [share_fetch.AcquiredRecords(first_offset=first, last_offset=first + jobs - 1, delivery_count=1)]
        topic = share_fetch.ShareFetchableTopicResponse(topic_id=SOURCE.topic_id, partitions=[partition])
        self._channel.responses.append((self._fetch_id, share_fetch.ShareFetchResponse(responses=[topic])))


@pytest.fixture
def scene(monkeypatch):
    return Scene(monkeypatch)


def test_the_next_fetch_follows_the_head_start_although_the_job_still_runs(scene):
    scene.respond(0.02, jobs=1)
    assert scene.step() == []
    assert scene.holdings.take().record.value == b"job"
    assert scene.due_s == scene.now_s + HEAD_START_S

    scene.now_s = scene.due_s
    assert scene.step() == [share_fetch.ShareFetchRequest]
    assert scene.due_s > scene.now_s


def test_a_verdict_does_not_wait_for_it(scene):
    scene.respond(0.02, jobs=1)
    scene.step()
    scene.holdings.settle(scene.holdings.take(), Verdict.ACCEPT, scene.now_s)
    assert scene.step() == [ShareAcknowledgeRequest]
    assert scene.due_s == scene.now_s + HEAD_START_S


def test_a_verdict_that_waits_for_others_does_not_prolong_it(scene):
    holdings = scene.holdings
    holdings.prefetch = 10
    for offset in range(100, 107):
        holdings.add(Job(SOURCE, Record(offset, 0, None, b"slow"), 1, scene.now_s), scene.now_s)
        running = holdings.take()
    scene.now_s += 0.02
    holdings.settle(running, Verdict.ACCEPT, scene.now_s)
    assert scene.step() == [ShareAcknowledgeRequest]

    scene.respond(0.003, jobs=1)
    assert scene.step() == []
    holdings.settle(holdings.take(), Verdict.ACCEPT, scene.now_s)
    assert scene.step() == []
    scene.now_s += HEAD_START_S
    assert scene.step() == [share_fetch.ShareFetchRequest]


@pytest.mark.parametrize(("after_s", "jobs"), [(0.001, 1), (0.02, PREFETCH), (0.02, 0)], ids=["busy", "backlog", "empty"])
def test_other_fetches_are_followed_at_once(scene, after_s, jobs):
    scene.holdings.prefetch = 2 * PREFETCH
    scene.respond(after_s, jobs)
    assert scene.step() == [share_fetch.ShareFetchRequest]
