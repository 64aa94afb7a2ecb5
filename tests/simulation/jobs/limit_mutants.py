"""Faults in the limits of share groups, for `tests.simulation.mutants`. The seed of each has the rule that it breaks."""

from __future__ import annotations

from heapq import heappush

from broker.coordinator.groups.share.rate_limiter import RateLimiter
from broker.coordinator.groups.share.rates import GroupRates
from broker.coordinator.groups.share.token_bucket import TokenBucket
from broker.shares.keys.key_queues import KeyQueues, LatestKeyQueues
from broker.shares.keys.round_robin import RoundRobin
from broker.shares.rates.lease import TokenLease
from broker.shares.state.ledger import Ledger
from tests.simulation.mutation import Mutant


def _one_place_too_many():
    original = KeyQueues.__init__
    return [(KeyQueues, "__init__", lambda lines, places=1: original(lines, places + 1))]


def _oldest_first():
    def add(round_robin, line):
        line.is_listed = True
        heappush(round_robin._present, (line.first, line.key, line))

    return [(RoundRobin, "add", add)]


def _dead_record_keeps_its_place():
    original = Ledger._unlock

    def unlock(ledger, lock, outcome, *arguments):
        original(ledger, lock, outcome, *arguments)
        if outcome is not None and outcome.cause and ledger.is_by_key:
            ledger._ended.pop()

    return [(Ledger, "_unlock", unlock)]


def _oldest_replaces_the_newest():
    def line_up(lines, line, offset):
        if line.offsets:
            lines.replaced.add(offset)
        else:
            KeyQueues._enqueue(lines, line, offset)

    return [(LatestKeyQueues, "_enqueue", line_up)]


def _new_coordinator_has_a_full_burst():
    original = TokenBucket.__init__
    return [(TokenBucket, "__init__", lambda bucket, _: original(bucket, None))]


def _quiet_time_is_not_withdrawn():
    original = GroupRates._change

    def change(rates, topic, since_ms):
        if since_ms is None:
            del rates._quiet_since_ms[topic]
            rates._stores_quiet_time = lambda _: False
        else:
            original(rates, topic, since_ms)

    return [(GroupRates, "_change", change)]


_SHORT = {"nodes": 3, "event_seconds": 8}
LIMIT_MUTANTS = {
    "limits: a key has one place too many": Mutant(_one_place_too_many, "TooManyOfKey", options=_SHORT),
    "limits: the oldest record always comes first": Mutant(_oldest_first, "KeyStarves", 0, _SHORT),
    "limits: a dead record keeps its place": Mutant(_dead_record_keeps_its_place, options=_SHORT),
    "limits: credit is not used up": Mutant(lambda: [(TokenLease, "spend", lambda *_: None)], "RatePassed", 3, _SHORT),
    "limits: the coordinator forgets its grants": Mutant(lambda: [(GroupRates, "_limiter", lambda *_: RateLimiter(None))], "RatePassed", 3, _SHORT),
    "limits: a new coordinator has a full burst": Mutant(_new_coordinator_has_a_full_burst, "RatePassed", 11, {"nodes": 3}),
    "limits: a slow rate stores nothing": Mutant(lambda: [(GroupRates, "_stores_quiet_time", lambda *_: False)], "RateStarves", 6, _SHORT),
    "limits: a quiet time is not withdrawn": Mutant(_quiet_time_is_not_withdrawn, "RatePassed", 6, _SHORT),
    "limits: the oldest value replaces the newest": Mutant(_oldest_replaces_the_newest, "LostFromQueue|KeyReordered", 1, _SHORT),
    "limits: a failed value outlives a newer one": Mutant(lambda: [(LatestKeyQueues, "take_back", KeyQueues.take_back)], "KeyReordered", 9, _SHORT),
}
