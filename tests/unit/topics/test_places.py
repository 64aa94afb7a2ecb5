"""The handlers of a process share its places, in virtual time."""

import random
from itertools import pairwise
from math import inf

import pytest

from chronik._topics.places import PATIENCE_S_MAX, Places

STEP_S = 0.01
FETCH_S = 0.02
SURPLUS_S = 2.0


class Handler:
    """Behaves as a worker with its consumer: it holds as many jobs as its share allows, and gives back those that wait too long."""

    stuck_count = 0

    def __init__(self, process, concurrency, call_s, backlog):
        self.process = process
        self.concurrency = concurrency
        self.call_s = call_s
        self.backlog = backlog
        self.ends = []
        self.held = []
        self.begins = []
        self.is_away = False
        self.fetched_at_s = inf
        self.prefetch = 1
        process.places.takers.append(self)

    @property
    def busy(self):
        return len(self.ends)

    @property
    def room(self):
        return self.concurrency - self.busy

    def begin_jobs(self, count):
        assert 0 < count <= self.room
        self.is_away = False
        begun = min(count, len(self.held))
        del self.held[:begun]
        self.ends += [self.process.now_s + self.call_s] * begun
        self.begins += [self.process.now_s] * begun
        return begun

    def step(self, now_s):
        """Returns whether it asks for a place."""
        has_ended = any(end_s <= now_s for end_s in self.ends)
        self.ends = [end_s for end_s in self.ends if end_s > now_s]
        if self.held and now_s - self.held[0] >= SURPLUS_S:
            self.backlog += len(self.held)
            self.held = []
            self.is_away = True
        share = min(self.concurrency, self.process.places.share_of(self))
        wanted = 0 if self.is_away else min(share - self.busy - len(self.held), self.backlog)
        self.fetched_at_s = min(self.fetched_at_s, now_s + FETCH_S) if wanted > 0 else inf
        if now_s < self.fetched_at_s:
            return has_ended or self.is_away
        self.backlog -= wanted
        self.held += [now_s] * wanted
        self.fetched_at_s = inf
        return True


class Process:
    def __init__(self, limit):
        self.places = Places(limit)
        self.now_s = 0.0
        self.again_s = inf
        self.used_s = 0.0

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            asking = [one for one in self.places.takers if one.step(self.now_s)]
            for handler in asking:
                self.places.ask(handler, self.now_s)
            if asking or self.now_s >= self.again_s:
                self.again_s = self.places.hand_out(self.now_s)
            busy = sum(one.busy for one in self.places.takers)
            assert busy <= self.places.limit
            self.used_s += busy * STEP_S


@pytest.mark.parametrize("seed", range(20))
def test_no_handler_starves_and_few_places_stay_free(seed):
    chance = random.Random(seed)
    limit = chance.choice([1, 2, 3, 8])
    process = Process(limit)
    handlers = [Handler(process, chance.choice([1, 10]), chance.choice([0.01, 0.3, 3, 5]), 0) for _ in range(chance.randrange(2, 6))]
    for handler in handlers:
        handler.backlog = 10**6
        process.run(chance.random())
    start_s = process.now_s
    process.used_s = 0
    process.run(80)
    round_s = sum(one.call_s + PATIENCE_S_MAX for one in handlers)
    for handler in handlers:
        times = [start_s, *(time_s for time_s in handler.begins if time_s > start_s), process.now_s]
        assert max(later - earlier for earlier, later in pairwise(times)) <= round_s + 5
    usable = min(limit, sum(one.concurrency for one in handlers if one.call_s > FETCH_S))
    assert process.used_s >= 0.6 * usable * 80


def test_one_busy_handler_gets_all_places_and_its_idle_neighbours_fetch_one_job_each():
    process = Process(8)
    busy = Handler(process, 10, 60, 100)
    idle = [Handler(process, 10, 1, 0) for _ in range(3)]
    process.run(1)
    assert (busy.busy, len(busy.held)) == (8, 1)
    for handler in idle:
        handler.backlog = 100
    process.run(1)
    assert [len(one.held) for one in idle] == [1, 1, 1]


def test_a_quick_handler_keeps_a_place_between_its_jobs_beside_a_slow_one():
    process = Process(4)
    Handler(process, 10, 5, 100)
    process.run(1)
    quick = Handler(process, 10, 0.01, 100)
    process.run(9)
    assert len(quick.begins) == 100


def test_a_place_that_was_kept_in_vain_goes_to_the_next():
    process = Process(1)
    first = Handler(process, 1, 30, 1)
    process.run(1)
    robbed = Handler(process, 1, 1, 1)
    process.run(5)
    robbed.backlog = 0
    last = Handler(process, 1, 1, 1)
    process.run(30)
    assert not robbed.begins
    assert last.begins[0] - first.begins[0] < 30 + 2 * PATIENCE_S_MAX + 0.1
