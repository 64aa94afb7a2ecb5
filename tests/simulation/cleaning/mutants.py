"""Faults in retention and compaction, for `tests.simulation.mutants`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from broker.partition import retention
from broker.partition.appending import Appender
from broker.partition.cleaning import scope
from broker.partition.cleaning.cleaner import LogCleaner
from broker.partition.cleaning.last_markers import Confirmation, LastMarkers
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


def _retention_counts(**shorter: int) -> list[Patch]:
    """Each limit that is set has this value instead."""
    original = retention.expired

    def expired(segments: Any, log_start_offset: int, high_watermark: int, config: Any, *others: Any) -> Any:
        limits = {name: min(value, getattr(config, name)) for name, value in shorter.items()}
        return original(segments, log_start_offset, high_watermark, replace(config, **limits), *others)

    return [(retention, "expired", expired)]


def _tombstone_goes_before_its_time() -> list[Patch]:
    return [(scope, "removable_below", lambda segments, config, ages: segments[-1].end_offset)]


def _tombstone_goes_without_agreement() -> list[Patch]:
    original = LogCleaner._plan
    return [(LogCleaner, "_plan", lambda cleaner, limits: original(cleaner, limits._replace(removable_below=1 << 62)))]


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


def _marker_goes_without_agreement() -> list[Patch]:
    async def ask(agreement: Agreement, group: Any, markers: LastMarkers) -> None:
        if asked := markers.question():
            markers.note_answer(asked, Confirmation(1 << 62, asked))

    return [(Agreement, "_ask_leader", ask)]


CLEANING_MUTANTS = {
    "retention: records go before retention.ms": Mutant(lambda: _retention_counts(retention_ms=0), "DeletedTooMuch"),
    "retention: less than retention.bytes is kept": Mutant(lambda: _retention_counts(retention_bytes=0), "DeletedTooMuch", seed=4),
    "retention: records above the high watermark are deleted": Mutant(_deleted_above_the_high_watermark),
    "compaction: a tombstone goes before delete.retention.ms": Mutant(_tombstone_goes_before_its_time),
    "compaction: a tombstone goes before all replicas agree": Mutant(_tombstone_goes_without_agreement),
    "compaction: a replica that may return is not waited for": Mutant(_removed_replica_is_not_waited_for),
    "compaction: a producer's last sequence is forgotten": Mutant(lambda: _planned(producers={})),
    "compaction: aborted records replace committed ones": Mutant(lambda: _planned(aborted=()), "NewestValueLost"),
    "compaction: open transactions are compacted": Mutant(_open_transactions_are_compacted, "NewestValueLost"),
    "retention: a start is installed without its state": Mutant(start_installed_without_state),
    "compaction: a new segment is used before its fsync": Mutant(lambda: [(RewriteJob, "_sync", lambda job, made: None)]),
}
MARKER_MUTANTS = {
    "compaction: a last marker goes before all replicas agree": Mutant(_marker_goes_without_agreement, "MarkerGoneEarly|TransactionNeverEnds"),
    "compaction: a replica confirms a marker that it needs": Mutant(lambda: [(LastMarkers, "_is_needed", lambda markers, offset: False)], seed=12),
}
