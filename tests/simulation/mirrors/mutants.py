"""Mutants of mirrors. The workload `mirrors` finds them."""

from __future__ import annotations

from msgspec import structs

from broker.mirror.completeness import Completeness
from broker.mirror.copy import Copy
from broker.mirror.groups import GroupCopier
from broker.mirror.promotion import Promotion
from broker.partition import copy_writer
from broker.partition.copy_writer import CopyWriter
from tests.simulation.mutation import Mutant, Patch


def _group_offsets_not_limited() -> list[Patch]:
    original = GroupCopier._ends

    async def ends(copier, topics):
        return dict.fromkeys(await original(copier, topics), 1 << 62)

    return [(GroupCopier, "_ends", ends)]


def _first_batch_after_a_gap_is_skipped() -> list[Patch]:
    original = CopyWriter.append

    def append(writer, run):
        after_gap = 0 < writer.end_offset < run.base_offset
        original(writer, run._replace(records=bytearray(), batches=0) if after_gap else run)

    return [(CopyWriter, "append", append)]


def _log_start_not_followed() -> list[Patch]:
    original = Copy._follow_start
    return [(Copy, "_follow_start", lambda copy, start_offset: original(copy, start_offset if copy.writer.end_offset < start_offset else 0))]


def _complete_without_the_records() -> list[Patch]:
    async def records_behind(completeness, topics, ends):
        return []

    return [(Completeness, "_records_behind", records_behind)]


def _promotion_sees(change) -> list[Patch]:
    """`change(promotion, status)` returns what the promotion takes for the status of a partition."""
    original = Promotion._is_complete
    return [(Promotion, "_is_complete", lambda promotion, partitions: original(promotion, [change(promotion, one) for one in partitions]))]


def _promoted_while_behind() -> list[Patch]:
    return _promotion_sees(lambda promotion, one: structs.replace(one, end_offset=promotion._ends.get((one.topic, one.partition))))


def _promoted_with_an_open_transaction() -> list[Patch]:
    return _promotion_sees(lambda promotion, one: structs.replace(one, open_transactions=0))


def _forced_promotion_commits() -> list[Patch]:
    original = copy_writer.marker_batch
    return [(copy_writer, "marker_batch", lambda marker, now_ms: original(marker._replace(commit=True), now_ms))]


def _forced_promotion_aborts_nothing() -> list[Patch]:
    return [(CopyWriter, "end_transaction", lambda writer, producer_id, commit: None)]


MIRROR_MUTANTS = {
    "mirrors: the batches after a gap in the offsets are skipped": Mutant(_first_batch_after_a_gap_is_skipped, "CopyDiffers"),
    "mirrors: the source's log start is not followed": Mutant(_log_start_not_followed, "StartDiffers"),
    "mirrors: a group's offset is not limited to the end of the copy": Mutant(_group_offsets_not_limited, "GroupAheadOfCopy"),
    "mirrors: complete although records are missing": Mutant(_complete_without_the_records, "CompleteTooEarly"),
    "mirrors: promoted while the copy is behind": Mutant(_promoted_while_behind, "PromotedWhileBehind"),
    "mirrors: promoted while a transaction is open": Mutant(_promoted_with_an_open_transaction, "PromotedWithOpenTransaction"),
    "mirrors: a forced promotion commits open transactions": Mutant(_forced_promotion_commits, seed=1),
    "mirrors: a forced promotion leaves transactions open": Mutant(_forced_promotion_aborts_nothing, "TransactionWithoutEnd", seed=1),
}
