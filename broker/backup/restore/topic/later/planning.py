"""Decides where the present topic follows its backup, and what the operator must know about that. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from broker.backup.archive import Chain
from broker.backup.restore.topic.choosing import SavedTopic
from broker.backup.restore.topic.later.api import Ends
from broker.metadata.image import TopicImage
from broker.metadata.records import Seam


class CannotKeep(Exception):
    """The present topic does not continue the backup in a known way. `hint`: what to do."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


def seams_of(saved: SavedTopic, present: TopicImage, ends: Sequence[Ends]) -> tuple[Seam, ...]:
    """`ends` has an empty partition for each that the present topic lacks. Raises CannotKeep."""
    return tuple(_seam(saved, present, number, one) for number, one in enumerate(ends))


def _seam(saved: SavedTopic, present: TopicImage, number: int, ends: Ends) -> Seam:
    chain = saved.chains.get(number, Chain())
    cut = chain.end_offset
    common_end = min(_common_end(saved, present, number, ends), cut)
    is_original = present.topic_id == saved.topic.topic_id
    returned_end = min(max(ends.start_offset, ends.compacted_end), cut) if is_original else cut
    if returned_end <= chain.log_start_offset:
        returned_end = 0
    return Seam(cut, max(common_end, ends.start_offset), common_end == cut, returned_end, min(ends.thinned_end, cut))


def _common_end(saved: SavedTopic, present: TopicImage, number: int, ends: Ends) -> int:
    """Below this offset, the present partition has got the same records as the saved one."""
    name = f"{present.name}-{number}"
    if number >= len(saved.topic.partitions):
        return 0
    if present.topic_id == saved.topic.topic_id:
        if ends.end_offset < saved.chains.get(number, Chain()).end_offset:
            raise CannotKeep(f"{name} ends before its backup does, so it has lost records", "leave out --keep-later, or choose an earlier backup")
        return ends.end_offset
    ancestors = dict(ends.ancestors)
    if ends.is_copy and saved.topic.topic_id not in ancestors:
        reason = f"{name} was restored from another source since that backup, so it is unknown which of its records came later"
        raise CannotKeep(reason, "choose a backup that was made after the last restore, or leave out --keep-later")
    return ancestors.get(saved.topic.topic_id, 0)


def expected_shift(seam: Seam) -> int:
    """The markers of transactions that are open at the cut may add to it."""
    return max(seam.cut_offset - seam.start_offset, 0)


def continues(seam: Seam) -> bool:
    """Whether the kept records follow those of the backup without a break, so that its open transactions end among them."""
    return seam.aligned and seam.start_offset == seam.cut_offset
