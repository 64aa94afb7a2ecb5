"""Changes that a fetch session misses, for `tests.simulation.mutants`."""

from broker.partition.partition import Partition
from broker.replicas.table import Replicas
from broker.serving.fetch_sessions import FetchSessions
from tests.simulation.mutation import Mutant


def _nothing(*_):
    return 0


def _only_records_wake():
    apply = Partition.apply

    def apply_in_silence(partition, entries):
        if any(entry.record_count for entry in entries):
            apply(partition, entries)
            return
        waiters = partition._waiters
        partition._waiters = type(waiters)()
        apply(partition, entries)
        partition._waiters = waiters

    return [(Partition, "apply", apply_in_silence)]


WIDE_MUTANTS = {
    "fetch: a new log start wakes no fetch": Mutant(_only_records_wake, "^StaleFetch", seed=2),
    "fetch: a deleted topic wakes no fetch": Mutant(lambda: [(Partition, "wake_fetches", _nothing)], "^(StaleFetch|MissedWakeUp)", seed=1),
    "fetch: a new ACL wakes no fetch": Mutant(lambda: [(FetchSessions, "wake_all", _nothing)], "^MissedWakeUp"),
    "fetch: a quiet partition outlives its lease": Mutant(lambda: [(Replicas, "lease_version", _nothing)], "^StaleFetch", seed=3),
}
