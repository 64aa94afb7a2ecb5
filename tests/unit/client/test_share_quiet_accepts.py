"""Accepts that nobody waits for share a request. The pump runs on a scripted leader and clock."""

from random import Random

import pytest

from chronik._kafka.client.sharing.holdings import GATHER_S, QUIET_GATHER_S
from chronik._kafka.client.sharing.session import HEAD_START_S
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import share_acknowledge
from chronik._kafka.protocol._generated.share_acknowledge import ShareAcknowledgeRequest
from chronik._kafka.protocol._generated.share_fetch import ShareFetchRequest
from chronik._kafka.sharing import Verdict
from tests.unit.client.test_share_head_start import SOURCE, Scene

ROUNDING_S = 1e-9


class QuietScene(Scene):
    """Its pump has just sent the verdict on job 0, and its next fetch waits."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.holdings.lets_accepts_wait = True
        self.next_offset = 0
        self.settle(self.deliver())
        assert self.step() == [ShareAcknowledgeRequest]
        self.sent_s = self.now_s

    def deliver(self, is_quiet=True):
        """Return the next job, which the owner has taken."""
        self.respond(0.001, jobs=1, first=self.next_offset, is_quiet=is_quiet)
        self.next_offset += 1
        self.step()
        self.wait(HEAD_START_S)
        return self.holdings.take()

    def settle(self, job, verdict=Verdict.ACCEPT):
        return self.holdings.settle(job, verdict, self.now_s)

    def wait(self, seconds):
        """Step the pump only at the times that it has asked for."""
        until_s = self.now_s + seconds
        while self.due_s <= until_s:
            self.now_s = max(self.now_s, self.due_s)
            self.step()
        self.now_s = until_s

    def refuse(self, number):
        """Answer a ShareAcknowledge request as a leader does whose locks have expired."""
        partition = share_acknowledge.PartitionData(partition_index=0, error_code=ErrorCode.INVALID_RECORD_STATE)
        topic = share_acknowledge.ShareAcknowledgeTopicResponse(topic_id=SOURCE.topic_id, partitions=[partition])
        self._channel.responses.append((number, share_acknowledge.ShareAcknowledgeResponse(responses=[topic])))

    def reported(self):
        """Return the offsets with a final verdict, for each request that has some."""
        found = []
        for request in self.requests:
            batches = [batch for topic in request.topics for one in topic.partitions for batch in one.acknowledgement_batches]
            final = [batch for batch in batches if not Verdict(batch.acknowledge_types[0]).keeps_lock]
            found.append([offset for batch in final for offset in range(batch.first_offset, batch.last_offset + 1)])
        return [offsets for offsets in found if offsets]


@pytest.fixture
def scene(monkeypatch):
    return QuietScene(monkeypatch)


def test_the_accepts_of_single_jobs_share_a_request(scene):
    for _ in range(4):
        scene.wait(0.015)
        scene.settle(scene.deliver())
        scene.step()
    assert scene.reported() == [[0]]
    assert scene.due_s == scene.sent_s + QUIET_GATHER_S
    scene.wait(QUIET_GATHER_S)
    assert scene.reported() == [[0], [1, 2, 3, 4]]


@pytest.mark.parametrize(
    ("lets_accepts_wait", "is_quiet", "verdict"),
    [(False, True, Verdict.ACCEPT), (True, False, Verdict.ACCEPT), (True, True, Verdict.RELEASE), (True, True, Verdict.REJECT)],
)
def test_other_verdicts_wait_no_longer_than_usual(scene, lets_accepts_wait, is_quiet, verdict):
    scene.holdings.lets_accepts_wait = lets_accepts_wait
    scene.settle(scene.deliver(is_quiet), verdict)
    scene.step()
    assert scene.due_s == scene.sent_s + GATHER_S


def test_a_drain_ends_the_wait(scene):
    scene.settle(scene.deliver())
    running = scene.deliver()
    scene.holdings.subscribe(frozenset(), scene.now_s)
    scene.step()
    assert scene.reported() == [[0], [1]]

    scene.wait(GATHER_S)
    scene.settle(running)
    scene.step()
    assert scene.reported() == [[0], [1], [2]]


def test_a_free_place_is_filled_without_waiting_for_the_accepts(scene):
    running = [scene.deliver() for _ in range(scene.holdings.prefetch)]
    for job in running:
        assert scene.holdings.room == 0
        assert scene.settle(job), "the pump must wake up"
        assert scene.step() == [ShareFetchRequest]
        scene.deliver()
    assert scene.reported() == [[0]]


@pytest.mark.parametrize("seed", range(20))
def test_each_verdict_leaves_once_and_within_its_time(scene, seed):
    random = Random(seed)
    running = []
    deadlines_s = {0: scene.now_s}
    for _ in range(100):
        if scene.is_fetching and random.random() < 0.5:
            running.append(scene.deliver(is_quiet=random.random() < 0.8))
        elif running:
            job = running.pop(random.randrange(len(running)))
            verdict = random.choice([Verdict.ACCEPT] * 4 + [Verdict.REJECT])
            may_wait = job.is_quiet and verdict == Verdict.ACCEPT
            deadlines_s[job.record.offset] = scene.now_s + (QUIET_GATHER_S if may_wait else GATHER_S)
            if scene.settle(job, verdict):
                scene.step()
        scene.wait(random.uniform(0, 0.02))
        reported = [offset for offsets in scene.reported() for offset in offsets]
        overdue = {offset for offset, at_s in deadlines_s.items() if at_s + ROUNDING_S < scene.now_s}
        assert overdue <= set(reported) <= deadlines_s.keys()
        assert len(reported) == len(set(reported))
    assert len(deadlines_s) > 10


@pytest.mark.parametrize("has_come_back", [False, True])
def test_a_call_that_returns_after_the_loss_of_its_lock_is_accepted(scene, has_come_back):
    job = scene.deliver()
    scene.holdings.lose(job)
    if has_come_back:
        scene.respond(0.001, jobs=1, first=job.record.offset)
        scene.step()
    scene.settle(job)
    scene.step()
    scene.wait(QUIET_GATHER_S)
    assert scene.reported()[-1] == [job.record.offset]
    assert scene.holdings.take() is None


def test_a_call_that_returns_while_its_renewal_is_refused_is_accepted(scene):
    """The call and the pump wake up together when C code releases the GIL."""
    scene.holdings.lose_all(SOURCE)
    job = scene.deliver()
    scene.holdings.renew(scene.now_s)
    assert scene.step() == [ShareAcknowledgeRequest]
    scene.settle(job)
    scene.refuse(len(scene.requests))
    scene.step()
    scene.wait(QUIET_GATHER_S)
    assert scene.reported() == [[0], [job.record.offset]]
