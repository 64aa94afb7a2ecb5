"""Makes the rows of a preview. Each has the value `now` and the `restored` one; an unknown value is None. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from broker.backup.saved.positions import SavedGroup
from broker.backup.saved.topics import SavedTopic
from broker.metadata.image import TopicImage
from broker.partition.shares import Progress
from broker.restores.cluster.positions import PresentGroup
from broker.restores.groups.translating import Translation, carried_over
from broker.settings.share_groups import LETTERS
from chronik._kafka.pause import RETENTION_PAUSE

Json = Mapping[str, Any]


def partition_rows(present: TopicImage | None, saved: SavedTopic, offsets: Mapping[bytes, range]) -> list[Json]:
    """Return a pair of offsets for each side: the log start, and the end."""
    now = {one.partition: offsets.get(one.group_id) for one in present.partitions} if present is not None else {}
    restored = {one.partition: saved.offsets_in(one.partition) for one in saved.topic.partitions}
    return [{"partition": number, "now": _pair(now.get(number)), "restored": _pair(restored.get(number))} for number in sorted({*now, *restored})]


def _pair(offsets: range | None) -> list[int] | None:
    return None if offsets is None else [offsets.start, offsets.stop]


def setting_rows(now: Mapping[str, str], restored: Mapping[str, str]) -> list[Json]:
    names = sorted({*now, *restored} - {RETENTION_PAUSE})
    return [{"name": name, "now": now.get(name), "restored": restored.get(name)} for name in names if now.get(name) != restored.get(name)]


def saved_position_rows(topic: str, groups: Sequence[SavedGroup], readers: Sequence[PresentGroup]) -> list[Json]:
    """Return the rows if all groups get their saved positions. A queue has one without a partition, because only its records show its positions."""
    now = {(one.name, number): offset for one in readers for name, number, offset in one.offsets if name == topic}
    restored = _committed(groups)
    rows: list[Json] = []
    for place in sorted({*now, *restored}):
        note = "" if place in restored else "not in the backup, so auto.offset.reset decides"
        rows.append({"group": place[0], "partition": place[1], "now": now.get(place), "restored": restored.get(place), "note": note})
    queues = {one.name: "not in the backup, so share.auto.offset.reset decides" for one in readers if one.is_queue}
    queues |= {one.name: "a queue; its unfinished jobs come back" for one in groups if one.queue_topics and one.name != LETTERS}
    return [*rows, *({"group": name, "partition": None, "now": None, "restored": None, "note": note} for name, note in sorted(queues.items()))]


def translated_position_rows(saved: Sequence[SavedGroup], present: Sequence[SavedGroup], translations: Sequence[Translation]) -> list[Json]:
    """Return the rows if the later records are kept."""
    carried = carried_over(saved, present, translations)
    now = _starts(present)
    then = _starts(saved)
    saved_queues = _queues(saved)
    queues = _queues(carried)
    rows: list[Json] = []
    for place, restored in sorted(_starts(carried).items()):
        if place in queues:
            goes_back = queues[place] is saved_queues.get(place)
        else:
            goes_back = place in then and (place not in now or translations[place[1]].returns_to(then[place], is_queue=False))
        note = "reads again from there" if goes_back else "goes on where it is"
        rows.append({"group": place[0], "partition": place[1], "now": now.get(place), "restored": restored, "note": note})
    return rows


def _committed(groups: Sequence[SavedGroup]) -> dict[tuple[str, int], int]:
    return {(one.name, number): committed.offset for one in groups for (_, number), committed in one.offsets.items()}


def _queues(groups: Sequence[SavedGroup]) -> dict[tuple[str, int], Progress]:
    return {(one.name, number): progress for one in groups if one.name != LETTERS for (_, number), progress in one.queues.items()}


def _starts(groups: Sequence[SavedGroup]) -> dict[tuple[str, int], int]:
    """Return the first unfinished offset, by group and partition."""
    return _committed(groups) | {place: progress.start_offset for place, progress in _queues(groups).items()}
