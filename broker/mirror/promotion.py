"""One attempt to promote topics: checks that nothing is missing, takes the last offsets of groups, and records the decision in `__meta`.

Until that record an attempt changes nothing that matters, and can be repeated. After it, the partitions' leaders finish the work by themselves.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.mirrors import Handover, Mirror, selects
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, sleep
from broker.metadata.operations.mirrors import BeginPromotion, is_promoting, topics_of
from broker.mirror import repeats
from broker.mirror.belongings import Belongings
from broker.mirror.completeness import Completeness, lost_topics
from broker.mirror.connection import SourceError
from broker.mirror.copy import missed_tombstones
from broker.mirror.following import follow_acls, follow_topics, make_plan, refusals, wanted_topics
from broker.mirror.positions import GroupOffsets, source_groups, still_committing
from broker.mirror.preview import SCHEMAS_TOPIC
from broker.mirror.service import Mirrors
from broker.mirror.source import LATEST, Leader, Place, Source, leaders_of
from broker.mirror.status import PartitionStatus, State, by_topic, partitions_of, texts_of
from broker.mirror.topic_patterns import notes_on
from chronik._kafka.errors import ErrorCode, KafkaError

GLANCE_MS = 1_000
"""How long the source is watched for writes while the copy is still behind."""
ELECTION_MS, OPEN_MS, POLL_MS = 5_000, 10_000, 50


class PromotionRequest(msgspec.Struct, frozen=True):
    """`topics`: a pattern. `quiet_ms`: how long nobody must write to the source. `force`: without asking the source. `dry_run`: only report."""

    topics: str = ""
    quiet_ms: int = 3_000
    ignore_groups: bool = False
    force: bool = False
    dry_run: bool = False


class Outcome(msgspec.Struct):
    """Unless `promoted`, try again: `lag` offsets are missing, and `waiting` has other reasons. `groups`: those whose last offsets were taken.

    `earlier`: the topics that were promoted before. `missing`: what the source has gained during the promotion.
    """

    topics: list[str] = []
    promoted: bool = False
    lag: int = 0
    waiting: list[str] = []
    groups: list[str] = []
    warnings: list[str] = []
    earlier: list[str] = []
    missing: list[str] = []
    repeated_jobs: int = 0
    """At most so many finished jobs will run again."""
    reopened_letters: int = 0
    """At most so many dead letters that the source has closed will be open here. A forced promotion cannot count them."""


def refuse_if(reasons: Sequence[str], advice: str) -> None:
    if reasons:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"{'; '.join(reasons[:3])}; {advice}")


class Promotion:
    def __init__(self, mirrors: Mirrors, mirror: Mirror, source: Source, request: PromotionRequest) -> None:
        self._mirrors = mirrors
        self._context = mirrors.context
        self._mirror = mirror
        self._source = source
        self._request = request
        self._outcome = Outcome()
        self._leaders: dict[Place, Leader] = {}
        self._ends: Mapping[Place, int] = {}

    async def attempt(self) -> Outcome:
        """Raises KafkaError if waiting does not help, and SourceError."""
        request, outcome = self._request, self._outcome
        lost = lost_topics(self._context.image(), self._mirror, request.topics)
        coming = [] if request.force else await self._ask_source()
        copies = self._copies()
        if request.force:
            refuse_if([] if copies else list(lost.values()), "nothing is left to promote")
            outcome.warnings += lost.values()
        outcome.earlier = [name for name in self._mirror.promoted if selects(request.topics, name) and name not in lost]
        outcome.topics = sorted({*outcome.earlier, *coming, *(topic.name for topic in copies)})
        if not outcome.topics:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, f"mirror {self._mirror.name} has no such topic")
        outcome.warnings += notes_on(request.topics, outcome.topics)
        partitions = await self._partitions(copies)
        outcome.warnings += texts_of((one, one.warning) for one in partitions)
        if request.force and copies:
            outcome.warnings += _losses(partitions)
            ends = {(one.topic, one.partition): one.end_offset or 0 for one in partitions}
            self._note(await repeats.of_forced_promotion(self._mirrors, ends))
        if request.dry_run or (copies and not request.force and not await self._is_complete(partitions)):
            return outcome
        checked = tuple((topic.topic_id, len(topic.partitions)) for topic in copies)
        handovers = _handovers(copies, partitions) if is_finalized(self._context.image(), RELEASE_0_3) else {}
        newest_ms = _newest_times(partitions) if request.force else {}
        promotion = BeginPromotion(self._mirror.name, checked, not request.topics, handovers, newest_ms)
        await self._context.controller.submit(promotion, INTERNAL_TIMEOUT_MS)
        await self._wait_until_open()
        await self._warn_of_late_writes()
        return outcome

    async def _ask_source(self) -> list[str]:
        """Check the earlier stages, and collect warnings. Returns the selected topics that are still to be promoted."""
        context, mirror, request, warnings = self._context, self._mirror, self._request, self._outcome.warnings
        completeness = Completeness(self._mirrors, mirror, self._source, request.topics)
        missing = await completeness.of_earlier_stages(not request.ignore_groups)
        refuse_if(missing, "revert that stage, or promote only other topics with --topics")
        if mirror.ended and not self._copies():
            return []
        topics = await self._source.topics()
        wanted = wanted_topics(mirror, context.image(), topics)
        coming = [name for name in wanted if selects(request.topics, name)]
        if SCHEMAS_TOPIC in coming:
            clash = "both registries would give the same ids to different schemas"
            refuse_if([clash] if coming != wanted else [], f"promote {SCHEMAS_TOPIC} with the last topics")
            if any(not name.startswith("_") for name in topics.keys() - {*wanted, *mirror.promoted}):
                warnings.append(f"topics stay in the source, and {clash}; make the source's registry read-only")
        if not is_finalized(context.image(), RELEASE_0_3):
            warnings.append("topics that are promoted before chronik upgrade finalize cannot be reverted")
        warnings += await Belongings(context, mirror, self._source, request.dry_run).review()
        self._note(await repeats.of_promotion(self._mirrors, self._source, coming))
        if not request.dry_run:
            await self._follow_source()
        elif request.ignore_groups:
            groups = await source_groups(self._source, set(coming))
            warnings += [f"group {name} still has members in the source" for name, group in groups.items() if group.active]
        return coming

    def _note(self, counted: repeats.Repeats) -> None:
        self._outcome.warnings += counted.warnings
        self._outcome.repeated_jobs = counted.jobs
        self._outcome.reopened_letters = counted.letters

    async def _partitions(self, copies: Sequence[TopicImage]) -> list[PartitionStatus]:
        """A forced promotion waits for an election, too: only a leader can say what its partition lacks."""
        clock = self._context.clock
        end_ms = clock.now_ms() + (ELECTION_MS if self._request.force else 0)
        while True:
            partitions = partitions_of(copies, await self._mirrors.reports(self._mirror.name))
            if clock.now_ms() >= end_ms or all(one.end_offset is not None for one in partitions):
                return partitions
            await sleep(clock, POLL_MS)

    def _selected(self) -> list[TopicImage]:
        return [topic for topic in topics_of(self._context.image(), self._mirror.name) if selects(self._request.topics, topic.name)]

    def _copies(self) -> list[TopicImage]:
        return [topic for topic in self._selected() if not is_promoting(self._context.image(), topic)]

    async def _follow_source(self) -> None:
        """Take the newest topics, partitions, settings and ACLs, and note where the partitions end."""
        context, mirror, source = self._context, self._mirror, self._source
        refuse_if(["the mirror is paused"] if mirror.paused else [], f"run chronik mirror resume {mirror.name}")
        topics = {name: topic for name, topic in (await source.topics()).items() if selects(self._request.topics, name)}
        refused = await follow_topics(context, mirror, await make_plan(context, mirror, source, topics))
        refuse_if(refusals(refused), "the others can be promoted with --topics")
        await follow_acls(context, mirror, source)
        names = [topic.name for topic in self._copies()]
        refuse_if([f"the source no longer lists topic {name}" for name in names if name not in topics], "delete it here, or keep it with --force")
        self._leaders = leaders_of(topics[name] for name in names)
        self._ends = await source.offsets(self._leaders, LATEST)

    async def _is_complete(self, partitions: Sequence[PartitionStatus]) -> bool:
        outcome = self._outcome
        stopped = texts_of((one, one.reason) for one in partitions if one.state is State.STOPPED)
        refuse_if(stopped, "delete the topic here to copy it again, or keep it as it is with --force")
        refuse_if(missed_tombstones(partitions), "or keep it as it is with --force")
        behind = [one for one in partitions if one.end_offset != self._ends.get((one.topic, one.partition), -1)]
        outcome.lag = sum(one.lag or 1 for one in behind)
        outcome.waiting = texts_of((one, one.reason) for one in partitions)
        ready = not (behind or outcome.waiting)
        topics = sorted({one.topic for one in partitions})
        before = await source_groups(self._source, set(topics)) if ready else {}
        await sleep(self._context.clock, self._request.quiet_ms if ready else GLANCE_MS)
        await self._check_quiet()
        if ready:
            opened = texts_of((one, "a transaction is open in the source") for one in partitions if one.open_transactions)
            refuse_if(opened, "wait until it ends or times out, or abort it here with --force")
            await self._take_groups(topics, before)
            await self._check_quiet()
        return ready and not outcome.waiting

    async def _written(self) -> list[str]:
        ends = await self._source.offsets(self._leaders, LATEST)
        return sorted({place[0] for place, end in ends.items() if end != self._ends[place]})

    async def _check_quiet(self) -> None:
        refuse_if([f"topic {name} is still written to in the source" for name in await self._written()], "stop the producers first")

    async def _take_groups(self, topics: Sequence[str], before: Mapping[str, GroupOffsets]) -> None:
        outcome = self._outcome
        reports = await self._mirrors.copy_last_offsets(self._mirror.name, topics)
        busy = [f"group {group} still has members in the source" for report in reports for group in report.active]
        busy += [f"group {group} has members here, and is behind the source" for report in reports for group in report.running]
        after = await source_groups(self._source, set(topics))
        busy += [f"group {group} still commits offsets in the source" for group in still_committing(before, after)]
        if not self._request.ignore_groups:
            refuse_if(sorted(busy), "stop the consumers first, or accept records that are read twice with --ignore-groups")
        outcome.warnings += sorted(busy)
        failed = {group: reason for report in reports for group, reason in report.failed.items()}
        left = {group for report in reports for group in report.listed}.difference(*(report.done for report in reports))
        reasons = dict.fromkeys(sorted(left), "it has no coordinator here") | failed
        outcome.waiting += [f"group {group}: {reason}" if group else reason for group, reason in reasons.items()]
        outcome.groups = sorted({group for report in reports for group in report.copied})

    async def _wait_until_open(self) -> None:
        clock = self._context.clock
        end_ms = clock.now_ms() + OPEN_MS
        while (left := self._selected()) and clock.now_ms() < end_ms:
            await sleep(clock, POLL_MS)
        self._outcome.waiting = [f"topic {topic.name} opens as soon as all its partitions have leaders" for topic in left]
        self._outcome.promoted = not left

    async def _warn_of_late_writes(self) -> None:
        """A mirror only reads, so it cannot keep a producer from coming back."""
        try:
            late = [f"topic {name} was written to in the source during the promotion; run mirror verify" for name in await self._written()]
        except SourceError as error:
            late = [f"writes to the source during the promotion cannot be ruled out: {error}"]
        self._outcome.warnings += late
        self._outcome.missing = late


def _handovers(copies: Sequence[TopicImage], partitions: Sequence[PartitionStatus]) -> dict[str, Handover]:
    """These ends are lower bounds, 0 for a partition without a leader. `EndPromotion` raises them to where the logs were sealed.

    The sides may differ from the first open transaction on: it is aborted here, and the source may still commit it.
    """

    def end(one: PartitionStatus) -> int:
        return (one.end_offset or 0) if one.open_offset is None else one.open_offset

    ends = {name: tuple(map(end, found)) for name, found in by_topic(partitions).items()}
    return {one.name: Handover(one.topic_id, one.origin.source_id, ends[one.name]) for one in copies if one.origin is not None}


def _newest_times(partitions: Sequence[PartitionStatus]) -> dict[str, int]:
    """A topic whose leaders name no time gets 0, so that its retention counts from now."""
    return {name: max(0, *(one.newest_ms for one in found)) for name, found in by_topic(partitions).items()}


def _losses(partitions: Sequence[PartitionStatus]) -> list[str]:
    """What a forced promotion may lose."""

    def missing(one: PartitionStatus) -> str:
        if one.state is State.STOPPED or one.lag is None:
            return f"how much is missing is unknown: {one.reason or 'the source has not answered'}"
        return f"{one.lag} offsets before {one.source_end_offset} are missing" if one.lag else ""

    aborted = "open transactions are aborted, even if other partitions have their commit"
    return [
        *texts_of((one, missing(one)) for one in partitions),
        *texts_of((one, aborted) for one in partitions if one.open_transactions),
        "records and offsets of groups that the source has received since the last contact are missing",
    ]
