"""The workload `limits`: the workload `queues` with a quiet key among busy ones, under each rule for keys, and mostly with a rate or a burst."""

from __future__ import annotations

from collections import Counter, deque

from broker.coordinator.groups.share.rates import SLOW_INTERVAL_MS
from broker.metadata.peers import TIMEOUT_MS
from broker.shares.rates.lease import ANSWER_MS_MAX
from chronik._jobs.limits import KEY_CONCURRENCY, KEY_LATEST, RATE, Rate
from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import GROUP
from tests.simulation.jobs.members import Deliveries
from tests.simulation.jobs.order import OrderedCluster
from tests.simulation.jobs.wire import Wire, group_settings
from tests.simulation.scheduler import SECOND_US

KEYS = 4
PLACES = 2
JOBS_PER_S = (80, 20)
"""For even and for odd seeds. The first lets many records pass a key, and the second is far below what members could take."""
SPAN_S = 2
LATE_S = (ANSWER_MS_MAX + 200) / 1000
"""A grant may arrive late, and be used a little later still."""
BURSTING = Rate(90, 6_000, 45)
WORK_US, REST_US = 5 * SECOND_US, 6 * SECOND_US
"""With a burst, all members work and rest in turns. A rest is long enough to save the whole burst."""
SLOW_PERIOD_US = 1000 * SLOW_INTERVAL_MS
"""The period of the slow rate, which allows one job."""
SLOW_LATE_S = (TIMEOUT_MS + 200) / 1000
"""The `LATE_S` of the slow rate during faults."""
SLOW_JOBS = 3
SLOW_PERIODS_MAX = 15
"""The time in which `SLOW_JOBS` must begin while only the coordinator changes. A change can cost a token."""
PASSES_MAX = 3 * KEYS * PLACES
"""New records of other keys that may pass one whose key has room: two rounds, and the records that were ready before."""
RULES = ({KEY_CONCURRENCY: str(PLACES)}, {KEY_LATEST: "true"}, {"share.key.order.enable": "true"}, {})


def _key_of(value):
    """After each burst of the other keys, the key 0 sends a few values."""
    number = int(value.split(b":")[1])
    return b"%d" % (1 + number % (KEYS - 1) if number % 60 < 57 else 0)


class LimitedDeliveries(Deliveries):
    """`keys`: of the offsets that were delivered. `passes`: by key, the new records of others since its last one, in the present term."""

    def __init__(self, producer):
        super().__init__(producer)
        self.keys = {}
        self.newest = {}
        self.passes = Counter()
        self.term = 0

    def rest_us(self):
        return self.producer.cluster.rest_us()

    def delivered(self, offset, value, member, term, now_us):
        super().delivered(offset, value, member, term, now_us)
        cluster, key = self.producer.cluster, _key_of(value)
        is_new = offset not in self.keys
        self.keys[offset] = key
        cluster.count_for_rate(now_us)
        if not cluster.rule:
            return
        name = f"{self.producer.history.name} offset {offset}"
        out = sum(self.keys[one] == key and self.is_locked(one, term, now_us) for one in self.locks)
        if out > (PLACES if KEY_CONCURRENCY in cluster.rule else 1):
            raise Broken(f"TooManyOfKey: {name} is one of {out}")
        cluster.counts["places_used"] += out == PLACES
        if KEY_CONCURRENCY not in cluster.rule and offset < self.newest.get(key, 0):
            raise Broken(f"KeyReordered: {name} after {self.newest[key]}")
        self.newest[key] = max(offset, self.newest.get(key, 0))
        if term > self.term:
            self.term = term
            self.passes.clear()
        del self.passes[key]
        if is_new and term == self.term:
            self._count_pass(key, name)

    def _count_pass(self, served, name):
        """Only the leader knows of locks whose responses were lost."""
        cluster = self.producer.cluster
        process = cluster.leader_for_clients(self.producer.group)
        queues = process.partitions[self.producer.group].shares.writer if process is not None and process.serving else None
        if queues is None:
            return
        queue = queues.queues["g"]
        newest = {_key_of(value): offset for offset, value in sorted(self.producer.history.acknowledged.items())}
        for key, offset in newest.items():
            run = queue.ledger.waiting.find(offset)
            is_due = offset >= queue.ledger.end_offset if run is None else not run.due_ms and not run.cause
            if key == served or not is_due or queue.scheduler.key_queues.holders([key]) != [-1]:
                del self.passes[key]
                continue
            self.passes[key] += 1
            cluster.counts["passed"] += 1
            if self.passes[key] > PASSES_MAX:
                raise Broken(f"KeyStarves: {name} passes key {key!r} again")


class LimitedCluster(OrderedCluster):
    """The seed chooses the rule for keys, and every fifth has no rate. Of the others, every seventh has a slow one, and every third a burst.

    The rate is lifted after the faults, so that the queues get empty. A slow one first has to outlast many short-lived coordinators.
    """

    new_deliveries = LimitedDeliveries

    def __init__(self, seed, **options):
        self.rule = RULES[seed % len(RULES)]
        self.has_rate = seed % 5 != 4
        self.rate = JOBS_PER_S[seed % 2]
        self.is_slow = self.has_rate and seed % 7 == 6
        self.has_burst = self.has_rate and not self.is_slow and seed % 3 == 2
        self.group_settings = GROUP | self.rule | ({RATE: self._rate_text()} if self.has_rate else {})
        self._next_slow_job_us = 0
        self._begun_us = deque()
        self._burst_turn = -1
        super().__init__(seed, **options)
        self.pace_us = 80_000

    def _rate_text(self):
        if self.is_slow:
            return f"1/{SLOW_PERIOD_US // SECOND_US}s"
        if self.has_burst:
            return f"{BURSTING.jobs}/{BURSTING.period_ms // 1000}s/burst{BURSTING.burst}"
        return f"{self.rate}/s"

    def key_of(self, value):
        return _key_of(value)

    def rest_us(self):
        place_us = self.scheduler.now_us % (WORK_US + REST_US)
        is_resting = self.has_burst and not self.healing and place_us >= WORK_US
        return WORK_US + REST_US - place_us if is_resting else 0

    def count_for_rate(self, now_us):
        if self.is_slow:
            self._count_for_slow_rate(now_us)
            return
        if not self.has_rate or self.healing:
            return
        self._begun_us.append(now_us)
        if self.has_burst:
            self._count_for_burst(now_us)
            return
        while self._begun_us[0] < now_us - SPAN_S * SECOND_US:
            self._begun_us.popleft()
        self.counts["rate_reached"] += len(self._begun_us) > 0.9 * self.rate * SPAN_S
        if len(self._begun_us) > self.rate * (SPAN_S + LATE_S) + 1:
            raise Broken(f"RatePassed: {len(self._begun_us)} deliveries in {SPAN_S} s")

    def _count_for_slow_rate(self, now_us):
        if now_us < self._next_slow_job_us:
            raise Broken(f"RatePassed: a job of the slow rate is {(self._next_slow_job_us - now_us) // 1000} ms early")
        late_s = LATE_S if self.healing else SLOW_LATE_S
        self._next_slow_job_us = now_us + SLOW_PERIOD_US - late_s * SECOND_US
        self.counts["slow_job"] += 1

    def _count_for_burst(self, now_us):
        """The deliveries of a period less `LATE_S` were all granted within one period, so the rate holds for them without a margin."""
        span_us = 1000 * BURSTING.period_ms - LATE_S * SECOND_US
        while self._begun_us[0] < now_us - span_us:
            self._begun_us.popleft()
        if len(self._begun_us) > BURSTING.jobs:
            raise Broken(f"RatePassed: {len(self._begun_us)} deliveries in a period that allows {BURSTING.jobs}")
        turn = now_us // (WORK_US + REST_US)
        has_burst_begun = sum(one > now_us - SECOND_US for one in self._begun_us) >= BURSTING.burst
        if has_burst_begun and turn != self._burst_turn:
            self._burst_turn = turn
            self.counts["burst_spent"] += 1
            self.scheduler.at(1, self._maybe_kill_coordinator)

    def _maybe_kill_coordinator(self):
        """Its successor knows nothing of the burst."""
        process = self.leader_for_clients(self.coordinator)
        if process is not None and process.clock.alive and not self.healing and self.random.random() < 0.7:
            self.counts["killed_after_burst"] += 1
            self.events._kill(process)

    def _heal(self):
        super()._heal()
        if self.is_slow:
            self._outlast_coordinators()
            self.is_slow = False
            super()._heal()
        self._lift_rate()

    def _outlast_coordinators(self):
        """Kill each coordinator within a period, until enough jobs have begun."""
        wanted = self.counts["slow_job"] + SLOW_JOBS
        end_us = self.scheduler.now_us + SLOW_PERIODS_MAX * SLOW_PERIOD_US
        while self.counts["slow_job"] < wanted:
            if self.scheduler.now_us > end_us:
                raise Broken(f"RateStarves: fewer than {SLOW_JOBS} jobs have begun in {SLOW_PERIODS_MAX} periods")
            term_us = self.random.randrange(SECOND_US, SLOW_PERIOD_US)
            self.scheduler.run_until(self.scheduler.now_us + term_us)
            for process in self.nodes.values():
                if process.serving and self.coordinator in process.groups and process.groups[self.coordinator].serving:
                    self.counts["killed_under_slow_rate"] += 1
                    self.events._kill(process)

    def _lift_rate(self):
        limited = [one for one in self.nodes.values() if not one.serving or one.image.group_configs.get("g", {}).get(RATE) != "none"]
        if limited:
            self.scheduler.at(SECOND_US, self._lift_rate)
        for process in [one for one in limited if one.serving][:1]:
            Wire(process).send(group_settings("g", {RATE: "none"}), lambda _: None)

    def jobs_among(self, values):
        """With `latest`, only the newest value of each key must run."""
        jobs = super().jobs_among(values)
        return list({_key_of(value): (offset, value) for offset, value in jobs}.values()) if KEY_LATEST in self.rule else jobs

    def check_records(self):
        super().check_records()
        self.scheduler.run_until(self.scheduler.now_us + SECOND_US)
        for process in self.nodes.values():
            context = process.member.shares.context
            self.counts["replaced"] += context.counts["replaced"]
            for queue in process.member.shares.table.queues():
                held = list(queue.scheduler.key_queues._held)
                if held:
                    raise Broken(f"PlaceLeaked: offsets {held} of {queue.partition.topic}-{queue.partition.index} in an empty queue")
