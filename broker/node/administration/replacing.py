"""Shows what a restore changes when it replaces a topic, and finds a name for the replaced one."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from broker.backup.archive import Chain
from broker.backup.restore.topic.choosing import SavedTopic
from broker.backup.restore.topic.effects import Effects, Fork, of_replacement
from broker.backup.restore.topic.later.api import Ends, Replaced
from broker.backup.restore.topic.saved_positions import SavedGroup
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.topic_names import TOPIC_NAME_LENGTH_MAX, folded
from broker.node.parts.positions import GroupPositions, PresentGroup
from broker.settings.pause import RETENTION_PAUSE
from broker.settings.share_groups import LETTERS, OFFSET_RESET
from chronik._kafka.errors import KafkaError

Json = Mapping[str, Any]


def name_for_replaced(name: str, image: MetadataImage) -> str:
    """`orders-replaced`, or the first free one of `orders-replaced-2` and so on."""
    taken = set(map(folded, image.topics))
    endings = (f"-replaced-{number}" if number > 1 else "-replaced" for number in count(1))
    names = (name[: TOPIC_NAME_LENGTH_MAX - len(ending)] + ending for ending in endings)
    return next(one for one in names if folded(one) not in taken)


async def preview(
    present: TopicImage | None, saved: SavedTopic, configs: Mapping[str, str], groups: Sequence[SavedGroup], positions: GroupPositions
) -> Json:
    """Each row has the value `now` and the `restored` one. What is unknown now is None: a restore also helps if a partition is lost."""
    bounds: Mapping[bytes, range] = {}
    readers: Sequence[PresentGroup] = ()
    if present is not None:
        with suppress(KafkaError):
            bounds = await positions.bounds(one.group_id for one in present.partitions)
        with suppress(KafkaError):
            readers = await positions.readers(present.name)
    return {
        "partitions": _partitions(present, saved, bounds),
        "settings": _settings(present.configs, configs) if present is not None else [],
        "positions": _positions(saved.topic.name, groups, readers),
    }


async def replacement_effects(
    present: TopicImage | None, saved: SavedTopic, groups: Sequence[SavedGroup], replaced: Replaced, image: MetadataImage
) -> Effects:
    """Compare the saved queues, which must be filled, with those of the topic that is replaced. Raises KafkaError."""
    now: Sequence[SavedGroup] = ()
    ends: list[Ends] = []
    if present is not None:
        now = (await replaced.positions(present, present.topic_id, final=False)).groups
        ends = await replaced.ends(present.topic_id)
    is_original = present is not None and present.topic_id == saved.topic.topic_id
    forks = []
    for number, end in enumerate(ends + [Ends(0, 0)] * (len(saved.topic.partitions) - len(ends))):
        chain = saved.chains.get(number, Chain())
        common_end = end.end_offset if is_original else dict(end.ancestors).get(saved.topic.topic_id, 0)
        forks.append(
            Fork(range(chain.log_start_offset, chain.end_offset), range(end.start_offset, end.end_offset), min(common_end, chain.end_offset))
        )
    from_start = {group for group, configs in image.group_configs.items() if configs.get(OFFSET_RESET) == "earliest"}
    return await asyncio.to_thread(of_replacement, groups, now, forks, from_start)


def _partitions(present: TopicImage | None, saved: SavedTopic, bounds: Mapping[bytes, range]) -> list[Json]:
    """The offsets of each are a pair: the log start, and the end."""
    now = {one.partition: bounds.get(one.group_id) for one in present.partitions} if present is not None else {}
    chains = {one.partition: saved.chains.get(one.partition, Chain()) for one in saved.topic.partitions}
    restored = {number: range(chain.log_start_offset, chain.end_offset) for number, chain in chains.items()}
    return [{"partition": number, "now": _pair(now.get(number)), "restored": _pair(restored.get(number))} for number in sorted({*now, *restored})]


def _pair(offsets: range | None) -> list[int] | None:
    return None if offsets is None else [offsets.start, offsets.stop]


def _settings(now: Mapping[str, str], restored: Mapping[str, str]) -> list[Json]:
    names = sorted({*now, *restored} - {RETENTION_PAUSE})
    return [{"name": name, "now": now.get(name), "restored": restored.get(name)} for name in names if now.get(name) != restored.get(name)]


def _positions(topic: str, groups: Sequence[SavedGroup], readers: Sequence[PresentGroup]) -> list[Json]:
    """A queue has one row without a partition, because its positions are found only by reading its records."""
    now = {(one.name, number): offset for one in readers for name, number, offset in one.offsets if name == topic}
    restored = {(one.name, number): committed.offset for one in groups for (_, number), committed in one.offsets.items()}
    rows: list[Json] = []
    for place in sorted({*now, *restored}):
        note = "" if place in restored else "not in the backup, so auto.offset.reset decides"
        rows.append({"group": place[0], "partition": place[1], "now": now.get(place), "restored": restored.get(place), "note": note})
    queues = {one.name: "not in the backup, so share.auto.offset.reset decides" for one in readers if one.is_queue}
    queues |= {one.name: "a queue; its unfinished jobs come back" for one in groups if one.queue_topics and one.name != LETTERS}
    return [*rows, *({"group": name, "partition": None, "now": None, "restored": None, "note": note} for name, note in sorted(queues.items()))]
