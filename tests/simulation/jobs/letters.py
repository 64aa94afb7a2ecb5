"""The workload `letters`: the workload `queues`, while operators resend and discard dead letters, at the same time, twice, or only halfway.

The copies go to a topic of their own, because the other topics may hold only what their producers have sent. A copy's value is its letter's offset.
"""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

from broker.metadata.operations.operations import NewTopic
from chronik._jobs.dead_letters import resent, with_deduplication_id
from chronik._jobs.queries import END, LetterAction
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import QueueCluster
from tests.simulation.jobs.members import Deliveries, Member
from tests.simulation.jobs.wire import Wire, jobs_answer, jobs_request, touch_request
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import STEP_US

COPIES, LETTERS = "copies", "dlq.g"
FOREIGN = b"for another group"


class _Copies(Deliveries):
    """`offsets`: of the delivered copy of each letter."""

    def __init__(self, producer):
        super().__init__(producer)
        self.offsets = {}

    def delivered(self, offset, value, *details):
        if value == FOREIGN:
            raise Broken(f"LetterRunsInAnotherGroup: offset {offset}")
        if self.offsets.setdefault(int(value), offset) != offset:
            raise Broken(f"LetterRunsTwice: letter {int(value)} at offsets {self.offsets[int(value)]} and {offset}")
        super().delivered(offset, value, *details)


class LetterCluster(QueueCluster):
    """Letters by offset. `copied`: a copy is confirmed. `doubtful`: a request to close them was sent. `closed`: it is confirmed."""

    def __init__(self, seed, **options):
        super().__init__(seed, **options)
        self.copies = None
        self.copied, self.doubtful, self.closed = set(), set(), set()
        self.scheduler.at(SECOND_US, self._create)

    def _topic(self, name):
        return next((one.image.topics[name] for one in self.nodes.values() if one.serving and name in one.image.topics), None)

    def _create(self):
        topic = self._topic(COPIES)
        if topic is None:
            self.scheduler.at(SECOND_US, self._create)
            if self.coordinator:
                self.administrator.ask(lambda one: one.node.base.controller.create_topics([NewTopic(COPIES, 1, 3)], 5_000, False), lambda *_: None)
            return
        history = SimpleNamespace(name=COPIES, sent={FOREIGN})
        place = {"name": COPIES, "topic_id": topic.topic_id, "partition": 0, "group": topic.partitions[0].group_id}
        self.copies = _Copies(SimpleNamespace(**place, history=history, stopped=False))
        self.members += [Member(self, self.copies, f"copies.{number}") for number in range(2)]
        self._look()

    def _ask(self, request, then):
        process = self.leader_for_clients(self.coordinator)
        if process is not None and process.serving:
            Wire(process).send(request, then)

    def _soon(self, work, *arguments, within_us=50_000):
        self.scheduler.at(self.random.randrange(within_us), partial(work, *arguments))

    def _look(self):
        if not self.healing:
            self._soon(self._look, within_us=SECOND_US // 3)
            self._ask(jobs_request(LETTERS, 0, letters=True), partial(self._listed, self.closed.copy()))

    def _listed(self, closed, response):
        answer = jobs_answer(response)
        offsets = _open_offsets(answer, closed) if answer else []
        if not offsets:
            return
        offset = self.random.choice(offsets)
        if self.random.random() < 0.3:
            self._soon(self._close, LetterAction.DISCARD, answer.topic_id, offset)
            return
        self._soon(self._resend, answer.topic_id, offset)
        self._soon(self._resend, answer.topic_id, offset, within_us=self.random.choice((50_000, 10 * SECOND_US)))

    def _resend(self, topic_id, offset):
        target = self.copies.producer
        process = self.leader_for_clients(target.group)
        if self.healing or process is None or not process.serving or target.group not in process.partitions:
            return
        job = Record(offset, process.node.base.wall_time_ms(), None, b"%d" % offset)
        target.history.sent.add(job.value)
        letter = job._replace(timestamp=0)
        own = with_deduplication_id(resent(job, "g"), COPIES, letter, (topic_id, 0))
        foreign = with_deduplication_id(resent(job._replace(value=FOREIGN), "h"), COPIES, letter, (topic_id, 1))
        batch = memoryview(build_batch([foreign, own]))
        process.clock.run(lambda: process.partitions[target.group].append(batch, -1, partial(self._copied, topic_id, offset)))

    def _copied(self, topic_id, offset, result):
        if result.error:
            return
        self.counts["copied_again"] += offset in self.copied
        self.copied.add(offset)
        if self.random.random() < 0.7:
            self._soon(self._close, LetterAction.RESEND, topic_id, offset)

    def _close(self, action, topic_id, offset):
        self.doubtful.add(offset)
        self._ask(touch_request(action, LETTERS, topic_id, 0, [range(offset, offset + 1)]), partial(self._closed, action, offset))

    def _closed(self, action, offset, response):
        if response.changed_jobs > 0:
            if offset in self.closed:
                raise Broken(f"ClosedLetterIsOpen: letter {offset} was closed twice")
            self.closed.add(offset)
            self.counts[action.value] += 1

    def check_records(self):
        super().check_records()
        topic = self._topic(LETTERS)
        if self.copies is None or topic is None:
            return
        self._until("QueueNotEmptied", lambda: not self._unfinished(self.copies.producer.group))
        given_up = self._dead_letters()
        if lost := [one for one in self.copied if one not in self.copies.offsets and b"%d" % one not in given_up]:
            raise Broken(f"ResentLetterNeverRuns: {lost[:10]}")
        end = self._read_at(SimpleNamespace(group=topic.partitions[0].group_id, history=topic), 0).high_watermark
        if lost := set(range(end)) - self.doubtful - self._all_open():
            raise Broken(f"LostLetter: {sorted(lost)[:10]} are not open, and nobody has closed them")

    def _all_open(self):
        offsets = set()
        first = 0
        while first < END:
            answer = self._answer(first)
            offsets.update(_open_offsets(answer, self.closed))
            first = answer.next_offset
        return offsets

    def _answer(self, first):
        answers = []

        def is_answered():
            self._ask(jobs_request(LETTERS, 0, first=first, letters=True), lambda response: answers.append(jobs_answer(response)))
            return any(answers)

        self._until("LettersNotListed", is_answered)
        return next(filter(None, answers))

    def _until(self, finding, condition):
        end_us = self.scheduler.now_us + 60 * SECOND_US
        while not condition():
            if self.scheduler.now_us > end_us:
                raise Broken(f"{finding}: a minute after the faults")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)


def _open_offsets(answer, closed):
    offsets = [offset for span in answer.spans for offset in range(span.first, span.stop)]
    if closed.intersection(offsets):
        raise Broken(f"ClosedLetterIsOpen: {sorted(closed.intersection(offsets))[:10]}")
    return offsets
