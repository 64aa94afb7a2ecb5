"""Words what the operator must know about a plan. Anybody may read these remarks in the message of the task. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from broker.backup.archive import moment
from broker.backup.saved.positions import SavedGroup
from broker.backup.saved.topics import SavedTopic, has_predecessor
from broker.metadata.levels import RELEASE_0_5, RELEASE_0_7, is_finalized
from broker.metadata.records import Seam
from broker.metadata.tasks import DONE
from broker.partition.config import TopicConfig
from broker.restores.plan.exposure import is_exposed
from broker.restores.plan.facts import Bounds, Facts
from broker.restores.plan.seams import LaterPlan
from broker.restores.plan.settings import Definition
from broker.settings.broker import OPEN_WITHOUT_ACLS
from broker.settings.share_groups import LETTERS, enables_letters
from chronik._jobs.settings import SCHEDULE_PREFIX
from chronik._values.count import named

OFFSETS_SHOWN = 8
SCHEMAS_TOPIC = "_schemas"
GONE = "records that the earlier topic received after this backup are not restored, so choose its last backup"


def remarks_on(facts: Facts, definition: Definition, later: LaterPlan | None) -> Iterator[str]:
    request = facts.request
    yield from facts.gaps
    if facts.present is not None:
        yield from _on_replacing(facts)
    if later is not None:
        yield from _on_later_records(facts, later)
    elif request.keep_later:
        yield "the topic does not exist now, so there are no later records to keep"
        yield GONE
    yield from _on_exposure(facts)
    if later is None:
        yield from _on_groups(facts)
    yield from definition.remarks
    if enables_letters(facts.saved.topic.configs) and not _keeps_closed_letters(facts):
        yield "closed dead letters may be open again, because the upgrade to 0.7.0 is not finished"
    if request.topic.startswith(SCHEDULE_PREFIX) and not request.is_renamed:
        yield "the schedule skips the ticks that are due before the restore ends, because they may have run"
    if request.at_ms is None and has_predecessor(facts.backup.image, facts.saved.topic):
        yield f"an earlier topic {request.topic} was deleted or replaced, and this is its successor; for the earlier one, add --at with a time"


def _on_replacing(facts: Facts) -> Iterator[str]:
    """A restore outlasts its command, so an operator who repeats the command may not know that it has ended."""
    request = facts.request
    yield f"the replaced topic is kept as {request.keep_as}"
    if not request.keep_later:
        yield "only --keep-later brings its later records along, in order and with whole transactions"
    if request.topic == SCHEMAS_TOPIC:
        yield "records of schemas that were registered since can no longer be decoded, which --subject avoids"
    same = [one.task_id for one in facts.image.tasks.values() if one.what == facts.description and one.state == DONE]
    if same and not request.keep_later:
        yield f"task {max(same)} has done this restore already, and the records written since then are in {request.keep_as}"


def _on_later_records(facts: Facts, plan: LaterPlan) -> Iterator[str]:
    later = plan.record
    name = plan.present.name
    exception = f", except those from {moment(later.skip_from_ms)} to {moment(later.skip_until_ms)}" if later.skip_until_ms else ""
    yield f"the later records are kept{exception}"
    holes = [f"{name}-{number} ({hole.start} to {hole[-1]})" for number, hole in enumerate(map(_hole, later.seams, plan.bounds)) if hole]
    if holes:
        yield f"later records at these offsets may be lost, and their transactions may be torn: {named(holes)}"
    if not all(seam.aligned for seam in later.seams):
        yield f"{name} was created or restored again since the backup, so its records get other offsets"
    if not _descends_from(plan, facts.saved):
        yield GONE
    if len(later.seams) > len(facts.saved.topic.partitions):
        yield f"it keeps the {len(later.seams)} partitions that it has now, so a key's later records may be read before its earlier ones"
    if later.missing_partitions:
        counts = f"it gets its {len(later.seams)} partitions back, and the later records stay in the first {later.present_partitions}"
        yield f"{counts}, so the records of a key may be read out of order; docs/operations/undo-a-mistake.md shows how to copy them by key"
    config = TopicConfig.parse(plan.present.configs, facts.settings)
    if config.compacted and later.skip_until_ms:
        yield "where compaction has removed a value for a skipped one, the key gets an older value"
    if config.compacted and facts.now_ms - facts.backup.manifest.time_ms > config.delete_retention_ms:
        yield "the backup is older than delete.retention.ms, so keys that were deleted since may come back"


def _hole(seam: Seam, bounds: Bounds) -> range:
    """Return the offsets of the present partition that the backup lacks, and from which records were removed."""
    common_end = seam.cut_offset if seam.aligned else 0
    if not seam.aligned and seam.start_offset > bounds.start_offset:
        common_end = seam.start_offset
    return range(common_end, max(bounds.start_offset, bounds.compacted_end, bounds.thinned_end))


def _descends_from(plan: LaterPlan, saved: SavedTopic) -> bool:
    """Whether the present topic has got all that was written to the saved one."""
    if plan.present.topic_id == saved.topic.topic_id:
        return True
    return all(one.shift == 0 and saved.topic.topic_id in dict(one.ancestors) for one in plan.bounds[: len(saved.topic.partitions)])


def _on_exposure(facts: Facts) -> Iterator[str]:
    """The remark names no user, because anybody may read it."""
    request = facts.request
    other = facts.kept_as or request.restored_name
    if is_exposed(facts.image.acls, request.topic, other, bool(facts.settings[OPEN_WITHOUT_ACLS]), keeps_acls=facts.present is not None):
        yield f"users who cannot read {request.topic} may be able to read {other}, unless you add ACLs for that name"


def _on_groups(facts: Facts) -> Iterator[str]:
    groups = [one for one in facts.groups if one.name != LETTERS]
    if groups and is_finalized(facts.image, RELEASE_0_5):
        yield f"these groups get their positions of that time: {named([one.name for one in groups])}"
    elif groups:
        yield f"these groups get no positions, because the upgrade is not finalized: {named(list(map(_with_offsets, groups)))}"


def _with_offsets(group: SavedGroup) -> str:
    offsets = [f"{number}:{committed.offset}" for (_, number), committed in group.offsets.items()]
    more = " …" if len(offsets) > OFFSETS_SHOWN else ""
    return f"{group.name} (had {' '.join(offsets[:OFFSETS_SHOWN])}{more})" if offsets else group.name


def _keeps_closed_letters(facts: Facts) -> bool:
    """Any node may come to store the positions, and one of 0.6.0 leaves out those of letters."""
    are_all_upgraded = all(broker.feature_level >= RELEASE_0_7 for broker in facts.image.brokers.values())
    return is_finalized(facts.image, RELEASE_0_7) or (are_all_upgraded and not facts.request.is_renamed)
