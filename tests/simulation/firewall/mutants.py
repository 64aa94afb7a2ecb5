"""Answers that rest on a lease alone, for `tests.simulation.mutants`."""

from broker.coordinator.runtime.shard import Shard
from broker.handlers import fetch
from broker.serving import confirming
from broker.serving.fetch_session import FetchSession
from raft.confirmations import Confirmations
from tests.simulation.mutation import Mutant


def _patching(owner, attribute, replacement):
    return lambda: [(owner, attribute, replacement)]


FIREWALL_MUTANTS = {
    "leases: a read does not wait for their confirmation": Mutant(
        _patching(confirming, "handle_when_confirmed", lambda services, handle, request: handle(request)), "^Stale(ListOffsets|OffsetFetch)"
    ),
    "leases: a group needs no majority without the late peer": Mutant(_patching(Confirmations, "_has_majority", lambda *_: True), "^Stale"),
    "leases: a fetch without records does not wait": Mutant(_patching(fetch, "_tells_the_end", lambda found: False), "^Stale(EmptyFetch|Range)"),
    "leases: the first fetch does not wait": Mutant(_patching(FetchSession, "is_unread", False), "^StaleFirstFetch", seed=2),
    "leases: a transaction's answer without records does not wait": Mutant(
        _patching(Shard, "confirm", lambda shard, done: done(True)), "^StaleEndTxn", seed=1
    ),
}
