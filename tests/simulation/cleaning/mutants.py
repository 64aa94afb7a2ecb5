"""Faults in retention and compaction, for `tests.simulation.mutants`."""

from __future__ import annotations

from typing import Any

from broker.partition.appending import Appender
from broker.partition.cleaning import scope
from broker.partition.cleaning.cleaner import LogCleaner
from broker.partition.partition import Partition
from broker.partition.transactions import TransactionIndex
from broker.replicas.agreement import Agreement
from tests.simulation.mutation import Mutant, Patch
from wal.segments.rewriting import RewriteJob


def _deleted_above_the_high_watermark() -> list[Patch]:
    """An expired active segment goes as a whole, with the records that are not committed yet."""
    original = Appender.advance_log_start

    def advance(appender: Appender, offset: int, done: Any) -> None:
        original(appender, offset, done)
        if offset == appender._marks.high_watermark:
            appender._log_start_wanted = appender.end_offset

    return [(Appender, "advance_log_start", advance)]


def _tombstone_goes_before_its_time() -> list[Patch]:
    return [(scope, "removable_below", lambda segments, config, now_ms: segments[-1].end_offset)]


def _tombstone_goes_without_agreement() -> list[Patch]:
    original = LogCleaner._plan
    return [(LogCleaner, "_plan", lambda cleaner, limits, now_ms: original(cleaner, limits._replace(removable_below=1 << 62), now_ms))]


def _removed_replica_is_not_waited_for() -> list[Patch]:
    original = Agreement.__init__
    return [(Agreement, "__init__", lambda agreement, driver, links, tasks, _: original(agreement, driver, links, tasks, lambda _: frozenset()))]


def _planned(**changes: Any) -> list[Patch]:
    original = LogCleaner._plan
    return [(LogCleaner, "_plan", lambda *args: original(*args)._replace(**changes))]


def _open_transactions_are_compacted() -> list[Patch]:
    original = scope.scope_of
    return [(scope, "scope_of", lambda segments, _, *others: original(segments, 1 << 62, *others))]


def start_installed_without_state() -> list[Patch]:
    """The log begins at the right place, but the producers of the records before it are unknown."""
    original = Partition.install

    def install(partition: Partition, index: int, data: bytes) -> None:
        original(partition, index, data)
        partition.producers.restore({}, TransactionIndex())

    return [(Partition, "install", install)]


CLEANING_MUTANTS = {
    "cleaning: records above the high watermark are deleted": Mutant(_deleted_above_the_high_watermark),
    "cleaning: a tombstone goes before delete.retention.ms": Mutant(_tombstone_goes_before_its_time),
    "cleaning: a tombstone goes before all replicas agree": Mutant(_tombstone_goes_without_agreement),
    "cleaning: a replica that may return is not waited for": Mutant(_removed_replica_is_not_waited_for),
    "cleaning: a producer's last sequence is forgotten": Mutant(lambda: _planned(producers={})),
    "cleaning: aborted records replace committed ones": Mutant(lambda: _planned(aborted=())),
    "cleaning: open transactions are compacted": Mutant(_open_transactions_are_compacted),
    "cleaning: a start is installed without its state": Mutant(start_installed_without_state),
    "cleaning: a new segment is used before its fsync": Mutant(lambda: [(RewriteJob, "_sync", lambda job, made: None)]),
}
