"""Counts the jobs that run again after a promotion or a revert, and the dead letters that are open again. Each count is an upper bound."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from broker.mirror.positions import GroupOffsets, letter_places, source_groups
from broker.mirror.queues import SourceQueues
from broker.mirror.service import Mirrors
from broker.mirror.source import EARLIEST, LATEST, Place, Source, leaders_of
from broker.settings.share_groups import LETTERS
from chronik._kafka.errors import KafkaError
from chronik._values.count import counted

ONLY_OFFSETS = "only Chronik 0.7.0 or later, with the upgrade finalized on both sides, copies more than the first unfinished offset"


class Repeats:
    """Collects the counts of one command, with a warning for each."""

    def __init__(self) -> None:
        self.jobs = 0
        self.letters = 0
        self.warnings: list[str] = []

    def add_jobs(self, group: str, count: int, reason: str) -> None:
        if count > 0:
            self.jobs += count
            self.warnings.append(f"up to {counted(count, 'job')} of group {group} will run again: {reason}")

    def add_letters(self, counts: Mapping[Place, int], reason: str) -> None:
        by_topic: Counter[str] = Counter()
        for (topic, _), count in counts.items():
            by_topic[topic] += count
        for topic, count in sorted((+by_topic).items()):
            self.letters += count
            self.warnings.append(f"up to {counted(count, 'closed dead letter')} of {topic} will be open again: {reason}")


def finished_after_offset(group: GroupOffsets, ends: Mapping[Place, int]) -> int:
    """Return the finished records after the first unfinished one, in the partitions of `ends`."""
    return sum(max(ends[place] - one.offset - group.lags.get(place, 0), 0) for place, one in group.offsets.items() if place in ends)


def unfinished(group: GroupOffsets, ends: Mapping[Place, int]) -> int:
    return sum(group.lags.get(place, max(ends[place] - one.offset, 0)) for place, one in group.offsets.items() if place in ends)


async def of_promotion(mirrors: Mirrors, source: Source, topics: Collection[str]) -> Repeats:
    """Raises SourceError."""
    repeats = Repeats()
    image = mirrors.context.image()
    groups = {name: group for name, group in (await source_groups(source, set(topics))).items() if group.share}
    letters = letter_places(image, topics)
    if not groups and not letters:
        return repeats
    leaders = leaders_of((await source.topics(topics)).values())
    ends = await source.offsets(leaders, LATEST)
    used = [place for place in letters if ends.get(place)]
    told = await SourceQueues(source, image).of_all(groups, used)
    ours = await _own_queues(mirrors, topics, repeats) if groups else {}
    for name, group in sorted(groups.items()):
        untold = {place: end for place, end in ends.items() if place not in told.get(name, ())}
        repeats.add_jobs(name, finished_after_offset(group, untold), ONLY_OFFSETS)
        has_run_here = name in ours and ours[name].has_had_members
        if has_run_here:
            repeats.warnings.append(f"group {name} has had members here before the promotion, so its finished jobs may have run in both clusters")
        if group.active:
            repeats.add_jobs(name, unfinished(group, ends), "its members in the source may still finish them")
        elif has_run_here:
            repeats.add_jobs(name, unfinished(group, ends), "they are unfinished in the source, and its members here may have finished them")
    starts = await source.offsets({place: leaders[place] for place in used if place not in told.get(LETTERS, ())}, EARLIEST)
    repeats.add_letters({place: ends[place] - start for place, start in starts.items()}, "the source does not tell which are closed")
    return repeats


async def of_forced_promotion(mirrors: Mirrors, ends: Mapping[Place, int]) -> Repeats:
    """`ends` are those of the copy."""
    repeats = Repeats()
    for name, group in sorted((await _own_queues(mirrors, {name for name, _ in ends}, repeats)).items()):
        repeats.add_jobs(name, unfinished(group, ends), "they are unfinished here, and the source may have finished them")
    return repeats


async def _own_queues(mirrors: Mirrors, topics: Collection[str], repeats: Repeats) -> dict[str, GroupOffsets]:
    """Return the share groups of this cluster. A count never prevents the promotion, so a failure becomes a warning."""
    try:
        groups = await mirrors.group_offsets(sorted(topics))
    except KafkaError as error:
        repeats.warnings.append(f"jobs may run again that cannot be counted: {error.message}")
        return {}
    return {name: group for name, group in groups.items() if group.share}
