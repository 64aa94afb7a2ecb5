"""The workload `operators`: the workloads `queues` and `order`, while an operator lists jobs, cancels them, makes them due, and pauses the group."""

from __future__ import annotations

from functools import partial

from chronik._jobs.queries import JobAction
from chronik._jobs.settings import ALL_TOPICS, PAUSED_TOPICS
from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import GROUP
from tests.simulation.jobs.members import Deliveries
from tests.simulation.jobs.order import OrderedCluster, OrderedDeliveries
from tests.simulation.jobs.wire import Wire, group_settings, jobs_answer, jobs_request, touch_request
from tests.simulation.scheduler import SECOND_US


def _is_paused(process):
    return process.image.group_configs.get("g", {}).get(PAUSED_TOPICS) == ALL_TOPICS


class _Operated:
    """Adds to the checks of deliveries. `doubtful`: a cancellation was sent. `cancelled`: it is confirmed."""

    def __init__(self, producer):
        super().__init__(producer)
        self.doubtful = set()
        self.cancelled = set()

    def delivered(self, offset, *details):
        name = f"{self.producer.history.name} offset {offset}"
        if offset in self.cancelled:
            raise Broken(f"CancelledJobBegins: {name}")
        if all(_is_paused(process) for process in self.producer.cluster.nodes.values() if process.serving):
            raise Broken(f"DeliveredInAPause: {name}")
        super().delivered(offset, *details)

    def is_locked(self, offset, term, now_us):
        return offset not in self.doubtful and super().is_locked(offset, term, now_us)

    def surely_failed(self):
        """The verdict on a job that was cancelled while it ran is confirmed, and has no effect."""
        return super().surely_failed() - self.doubtful


class _InAnyOrder(_Operated, Deliveries):
    pass


class _InOrder(_Operated, OrderedDeliveries):
    pass


class OperatedCluster(OrderedCluster):
    """Every third seed has no order."""

    def __init__(self, seed, **options):
        self.new_deliveries = _InOrder
        if seed % 3 == 0:
            self.group_settings = GROUP
            self.new_deliveries = _InAnyOrder
        super().__init__(seed, **options)
        self.scheduler.at(SECOND_US, self._look)
        self.scheduler.at(SECOND_US, self._maybe_pause)

    def _ask(self, request, then):
        process = self.leader_for_clients(self.coordinator) if self.coordinator else None
        if process is not None and process.serving:
            Wire(process).send(request, then)

    def _maybe_pause(self):
        self.scheduler.at(SECOND_US, self._maybe_pause)
        pauses = not self.healing and self.random.random() < 0.15
        if pauses or any(_is_paused(process) for process in self.nodes.values() if process.serving):
            self._ask(group_settings("g", {PAUSED_TOPICS: ALL_TOPICS if pauses else ""}), lambda _: self.counts.update(paused=int(pauses)))

    def _look(self):
        if self.healing:
            return
        self.scheduler.at(self.random.randrange(SECOND_US // 5), self._look)
        live = [one for one in self.deliveries if not one.producer.stopped]
        if live:
            deliveries = self.random.choice(live)
            ended = deliveries.cancelled.copy()
            self._ask(jobs_request(deliveries.producer.name, deliveries.producer.partition), partial(self._listed, deliveries, ended))

    def _listed(self, deliveries, ended, response):
        answer = jobs_answer(response)
        if answer is None or not answer.spans or answer.topic_id != deliveries.producer.topic_id:
            return
        offsets = [offset for span in answer.spans for offset in range(span.first, span.stop)]
        if ended.intersection(offsets):
            raise Broken(f"CancelledJobIsListed: {deliveries.producer.history.name} offsets {ended.intersection(offsets)}")
        self.scheduler.at(self.random.randrange(50_000), partial(self._touch, deliveries, self.random.choice(offsets)))

    def _touch(self, deliveries, offset):
        action = self.random.choice(list(JobAction))
        producer = deliveries.producer
        if action == JobAction.CANCEL:
            deliveries.doubtful.add(offset)
            deliveries.accepted.add(offset)
        request = touch_request(action, producer.name, producer.topic_id, producer.partition, [range(offset, offset + 1)])
        self._ask(request, partial(self._touched, deliveries, action, offset))

    def _touched(self, deliveries, action, offset, response):
        if response.changed_jobs <= 0:
            return
        self.counts[action.name.lower()] += 1
        self.counts["cancel_running"] += response.running_jobs
        if action == JobAction.CANCEL:
            deliveries.cancelled.add(offset)
