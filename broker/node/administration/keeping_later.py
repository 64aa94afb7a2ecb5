"""Plans a restore that keeps the later records of the topic that it replaces, and shows the operator what it will do."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from broker.backup.archive import Chain, moment
from broker.backup.restore.topic.choosing import Found, SavedTopic
from broker.backup.restore.topic.effects import Effects
from broker.backup.restore.topic.later.api import Ends, Replaced
from broker.backup.restore.topic.later.planning import CannotKeep, seams_of
from broker.backup.restore.topic.later.positions import Joint, carried_over, effects_of_keeping, joints_of
from broker.backup.restore.topic.saved_positions import SavedGroup
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_7, is_finalized, not_finalized_text
from broker.metadata.records import Later, Seam
from broker.partition.config import TopicConfig
from broker.partition.shares import Progress
from broker.refused import Refused
from broker.settings.share_groups import LETTERS
from chronik._kafka.errors import KafkaError
from chronik._values.count import named

Json = Mapping[str, Any]
_T = TypeVar("_T")

PATIENCE_S = 10.0
RETRY_S = 0.2
GONE = "what the earlier topic got after this backup does not come back, so take its last backup"


class Keeping(NamedTuple):
    """A plan that says which later records of the present topic a restore keeps."""

    present: TopicImage
    later: Later
    ends: Sequence[Ends]
    """They are those of the present partitions, and an empty one for each that only the backup has."""

    @property
    def kept(self) -> list[range]:
        """The offsets in each partition of the present topic."""
        return [range(seam.start_offset, one.end_offset) for seam, one in zip(self.later.seams, self.ends, strict=True)]


def skipped_span(keep_later: bool, from_ms: int | None, until_ms: int | None, now_ms: int) -> range:
    """It never reaches into the future: a transaction that is still open must be kept in all partitions. Raises Refused."""
    if from_ms is None and until_ms is None:
        return range(0)
    if not keep_later:
        raise Refused("invalid_request", "--skip-from and --skip-until choose among the later records", "add --keep-later, or leave them out")
    if from_ms is None:
        raise Refused("invalid_request", "--skip-until ends a span of time", "add --skip-from")
    span = range(from_ms, now_ms if until_ms is None else min(until_ms, now_ms))
    if not span:
        raise Refused("invalid_request", "the skipped span is empty", "give --skip-from a time in the past, before that of --skip-until")
    return span


async def plan(found: Found, saved: SavedTopic, image: MetadataImage, span: range, is_compacted: bool, replaced: Replaced) -> Keeping:
    """`image` has a topic with the name of `saved`. `is_compacted`: in the backup, so compaction has removed nothing by mistake. Raises Refused."""
    present = image.topics[saved.topic.name]
    if found.image.cluster_id != image.cluster_id:
        reason = "that backup is from before the whole cluster was restored, so it is unknown which records came after it"
        raise Refused("invalid_request", reason, "choose a later backup, or leave out --keep-later")
    if span and found.manifest.time_ms > span.start:
        reason = f"the backup of {moment(found.manifest.time_ms)} is from after --skip-from, and a restore keeps all of its records"
        raise Refused("invalid_request", reason, "leave out --at, or give it an earlier time")
    ends = await _patiently(present, partial(replaced.ends, present.topic_id))
    if is_compacted:
        ends = [replace(one, compacted_end=0) for one in ends]
    missing = max(len(saved.topic.partitions) - len(ends), 0)
    if missing and not is_finalized(image, RELEASE_0_7):
        reason = not_finalized_text(RELEASE_0_7, f"--keep-later for {present.name}, which has fewer partitions than it had,")
        raise Refused("older_version", reason, "or add the missing partitions with chronik topic alter")
    ends += [Ends(0, 0)] * missing
    try:
        seams = seams_of(saved, present, ends)
    except CannotKeep as error:
        raise Refused("invalid_request", str(error), error.hint) from error
    return Keeping(present, Later(present.topic_id, seams, span.start, span.stop, missing), ends)


def remarks_on(keeping: Keeping, saved: SavedTopic, config: TopicConfig, backup_age_ms: int) -> list[str]:
    """`config`: of the present topic."""
    later, name = keeping.later, keeping.present.name
    remarks = ["the later records are kept"]
    if later.skip_until_ms:
        remarks = [f"the later records are kept, except those from {moment(later.skip_from_ms)} to {moment(later.skip_until_ms)}"]
    holes = [f"{name}-{number} ({hole.start} to {hole[-1]})" for number, hole in enumerate(map(_hole, later.seams, keeping.ends)) if hole]
    if holes:
        remarks.append(f"later records at these offsets may be lost, and their transactions may be torn: {named(holes)}")
    if not all(seam.aligned for seam in later.seams):
        remarks.append(f"{name} was created or restored again since the backup, so its records get other offsets")
    if not _descends_from(keeping, saved):
        remarks.append(GONE)
    if len(later.seams) > len(saved.topic.partitions):
        remarks.append(f"it keeps the {len(later.seams)} partitions that it has now, so a key's later records may be read before its earlier ones")
    if later.missing_partitions:
        counts = f"it gets its {len(later.seams)} partitions back, and the later records stay in the first {later.present_partitions}"
        remarks.append(f"{counts}, so the records of a key may be read out of order; docs/operations/undo-a-mistake.md shows how to copy them by key")
    if config.compacted and later.skip_until_ms:
        remarks.append("where compaction has removed a value for a skipped one, the key gets an older value")
    if config.compacted and backup_age_ms > config.delete_retention_ms:
        remarks.append("the backup is older than delete.retention.ms, so keys that were deleted since may come back")
    return remarks


def _hole(seam: Seam, ends: Ends) -> range:
    """The offsets of the present partition that the backup lacks, and from which records were removed."""
    common_end = seam.cut_offset if seam.aligned else 0
    if not seam.aligned and seam.start_offset > ends.start_offset:
        common_end = seam.start_offset
    return range(common_end, max(ends.start_offset, ends.compacted_end, ends.thinned_end))


def _descends_from(keeping: Keeping, saved: SavedTopic) -> bool:
    """Whether the present topic has got all that was written to the saved one."""
    if keeping.present.topic_id == saved.topic.topic_id:
        return True
    return all(one.shift == 0 and saved.topic.topic_id in dict(one.ancestors) for one in keeping.ends[: len(saved.topic.partitions)])


async def preview_keeping(
    changes: Json, keeping: Keeping, backup: SavedTopic, saved: Sequence[SavedGroup], replaced: Replaced
) -> tuple[Json, Effects]:
    """Adds to `replacing.preview`. The `queues` of `saved` must be filled. Raises Refused."""
    topic = keeping.present
    present = (await _patiently(topic, partial(replaced.positions, topic, topic.topic_id, final=False))).groups
    partitions = [{**row, "kept": [kept.start, kept.stop]} for row, kept in zip(changes["partitions"], keeping.kept, strict=True)]
    joints = joints_of(keeping.later)
    restored = [
        range(backup.chains.get(number, Chain()).log_start_offset, max(joint.seam.cut_offset, kept.stop + joint.shift))
        for number, (joint, kept) in enumerate(zip(joints, keeping.kept, strict=True))
    ]
    rows = await asyncio.to_thread(_position_rows, saved, present, joints)
    effects = await asyncio.to_thread(effects_of_keeping, saved, present, joints, restored, bool(keeping.later.skip_until_ms))
    return {**changes, "partitions": partitions, "positions": rows}, effects


def _position_rows(saved: Sequence[SavedGroup], present: Sequence[SavedGroup], joints: Sequence[Joint]) -> list[Json]:
    carried = carried_over(saved, present, joints)
    now = _starts(present)
    then = _starts(saved)
    saved_queues = _queues(saved)
    queues = _queues(carried)
    rows: list[Json] = []
    for place, restored in sorted(_starts(carried).items()):
        if place in queues:
            goes_back = queues[place] is saved_queues.get(place)
        else:
            goes_back = place in then and (place not in now or joints[place[1]].returns_to(then[place], is_queue=False))
        note = "reads again from there" if goes_back else "goes on where it is"
        rows.append({"group": place[0], "partition": place[1], "now": now.get(place), "restored": restored, "note": note})
    return rows


def _queues(groups: Sequence[SavedGroup]) -> dict[tuple[str, int], Progress]:
    return {(one.name, number): progress for one in groups if one.name != LETTERS for (_, number), progress in one.queues.items()}


def _starts(groups: Sequence[SavedGroup]) -> dict[tuple[str, int], int]:
    """The first unfinished offset, by group and partition."""
    offsets = {(one.name, number): committed.offset for one in groups for (_, number), committed in one.offsets.items()}
    return offsets | {place: progress.start_offset for place, progress in _queues(groups).items()}


async def _patiently(topic: TopicImage, ask: Callable[[], Awaitable[_T]]) -> _T:
    """Outlasts a change of leaders. Raises Refused."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + PATIENCE_S
    while True:
        try:
            return await ask()
        except KafkaError as error:
            if loop.time() >= end_s:
                reason = f"a leader of {topic.name} or a coordinator of its groups does not answer ({error.code.name})"
                raise Refused("unavailable", reason, "see chronik health; if a partition is lost, leave out --keep-later") from error
        await asyncio.sleep(RETRY_S)
