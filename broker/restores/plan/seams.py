"""Decides where the later records of the present topic follow those of its backup. Pure. Raises Refused if that is unknown."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from broker.backup.archive import moment
from broker.backup.saved.topics import SavedTopic
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_7, is_finalized, not_finalized_text
from broker.metadata.records import Later, Seam
from broker.partition.config import TopicConfig
from broker.refused import Refused
from broker.restores.plan.facts import Bounds, Facts


class LaterPlan(NamedTuple):
    """The part of a plan that says which later records are kept."""

    present: TopicImage
    record: Later
    """Seams and skipped span, as the task stores them."""
    bounds: Sequence[Bounds]
    """Bounds of the present partitions, and empty ones for those that only the backup has."""

    @property
    def kept(self) -> list[range]:
        """The offsets of the later records, in each partition of the present topic."""
        return [range(seam.start_offset, one.end_offset) for seam, one in zip(self.record.seams, self.bounds, strict=True)]


def check_backup_precedes(facts: Facts) -> None:
    """Check that later records can follow this backup. This needs no bounds."""
    if facts.backup.image.cluster_id != facts.image.cluster_id:
        reason = "that backup is from before the whole cluster was restored, so it is unknown which records came after it"
        raise Refused("invalid_request", reason, "choose a later backup, or leave out --keep-later")
    span = facts.request.skipped_span
    time_ms = facts.backup.manifest.time_ms
    if span and time_ms > span.start:
        reason = f"the backup of {moment(time_ms)} is from after --skip-from, and a restore keeps all of its records"
        raise Refused("invalid_request", reason, "leave out --at, or give it an earlier time")


def plan_later(facts: Facts, present: TopicImage, restored_config: TopicConfig) -> LaterPlan:
    bounds = padded(facts.bounds, facts.saved)
    if restored_config.compacted:  # it was compacted in the backup, so compaction has removed nothing by mistake
        bounds = [replace(one, compacted_end=0) for one in bounds]
    missing = len(bounds) - len(facts.bounds)
    if missing and not is_finalized(facts.image, RELEASE_0_7):
        reason = not_finalized_text(RELEASE_0_7, f"--keep-later for {present.name}, which has fewer partitions than it had,")
        raise Refused("older_version", reason, "or add the missing partitions with chronik topic alter")
    seams = tuple(_seam(facts.saved, present, number, one) for number, one in enumerate(bounds))
    span = facts.request.skipped_span
    return LaterPlan(present, Later(present.topic_id, seams, span.start, span.stop, missing), bounds)


def padded(bounds: Sequence[Bounds], saved: SavedTopic) -> list[Bounds]:
    """Add an empty partition for each that only the backup has."""
    return [*bounds, *[Bounds(0, 0)] * (len(saved.topic.partitions) - len(bounds))]


def common_end(saved: SavedTopic, number: int, bounds: Bounds, is_original: bool) -> int:
    """Return the offset below which a present partition has got the same records as the saved one."""
    end_offset = bounds.end_offset if is_original else dict(bounds.ancestors).get(saved.topic.topic_id, 0)
    return min(end_offset, saved.offsets_in(number).stop)


def _seam(saved: SavedTopic, present: TopicImage, number: int, bounds: Bounds) -> Seam:
    offsets = saved.offsets_in(number)
    cut = offsets.stop
    is_original = present.topic_id == saved.topic.topic_id
    name = f"{present.name}-{number}"
    if is_original and bounds.end_offset < cut:
        reason = f"{name} ends before its backup does, so it has lost records"
        raise Refused("invalid_request", reason, "leave out --keep-later, or choose an earlier backup")
    has_other_source = not is_original and bounds.is_copy and saved.topic.topic_id not in dict(bounds.ancestors)
    if has_other_source and number < len(saved.topic.partitions):
        reason = f"{name} was restored from another source since that backup, so it is unknown which of its records came later"
        raise Refused("invalid_request", reason, "choose a backup that was made after the last restore, or leave out --keep-later")
    common = common_end(saved, number, bounds, is_original)
    returned_end = min(max(bounds.start_offset, bounds.compacted_end), cut) if is_original else cut
    if returned_end <= offsets.start:
        returned_end = 0
    return Seam(cut, max(common, bounds.start_offset), common == cut, returned_end, min(bounds.thinned_end, cut))


def expected_shift(seam: Seam) -> int:
    """Return the least shift. The markers of transactions that are open at the cut may add to it."""
    return max(seam.cut_offset - seam.start_offset, 0)


def continues(seam: Seam) -> bool:
    """Whether the later records follow those of the backup without a break, so that its open transactions end among them."""
    return seam.aligned and seam.start_offset == seam.cut_offset
