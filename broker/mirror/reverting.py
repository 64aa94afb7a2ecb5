"""One attempt to give promoted topics back to the source. It works for some seconds, and is repeated until it is done.

The order is: check, close the topics in `__meta` and then in their logs, append records, set the groups whose offsets were passed, store the
cursors. So a stored cursor is never ahead of the source's records or groups, and any node can continue after a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec
from msgspec.structs import replace

from broker.metadata.levels import RELEASE_0_3, check_finalized
from broker.metadata.mirrors import Cursor, Handover, Mirror, selects
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, sleep
from broker.metadata.operations.mirrors import RevertTopics, closed_topics, is_promoting
from broker.mirror.closing import Door
from broker.mirror.connection import SourceError
from broker.mirror.copy import is_another_topic
from broker.mirror.following import BROKERS_TOPICS
from broker.mirror.positions import GroupOffsets, Offset, letter_places, offset_of, source_groups, still_committing
from broker.mirror.preview import SCHEMAS_TOPIC
from broker.mirror.promotion import refuse_if
from broker.mirror.repeats import ONLY_OFFSETS, Repeats, finished_after_offset
from broker.mirror.returning import Returned, ReturnRequest, deleted_text
from broker.mirror.returning_queues import ReturningQueues
from broker.mirror.service import Mirrors
from broker.mirror.source import LATEST, TOPICS_PER_REQUEST, Place, Source, leaders_of
from broker.mirror.topic_patterns import notes_on
from broker.mirror.translating import Passage
from broker.mirror.writing import has_share_groups, new_producer_id, set_offsets
from broker.partition.config import TopicConfig
from broker.settings.groups import GroupSettings
from broker.settings.share_groups import groups_with_letters_in
from chronik._jobs.expiry import AgeLimit, age_limit, oldest_kept
from chronik._kafka.errors import ErrorCode, KafkaError

ATTEMPT_MS, PAUSE_MS = 4_000, 300
DOORS_MS, POLL_MS = 3_000, 50
REPARTITION = "-repartition"
"""Kafka Streams deletes the records of the topics with this suffix when it has processed them."""
CANCELLED = "a revert that was cancelled has given their records other offsets in the source"
DIVERGED = "they follow records that only the source has, and which are still to be read there"
TOO_OLD = "the source may delete records within minutes, because they are older than its retention.ms={}; to keep them, raise that there"
BARE_LETTERS = (
    "name their jobs only by offset; if transactions or compaction have left gaps here, resend them first, or they will not find their jobs"
)

Groups = Mapping[str, GroupOffsets]


class RevertRequest(msgspec.Struct, frozen=True):
    """`topics` is a pattern. No group must commit here for `quiet_ms`."""

    topics: str = ""
    quiet_ms: int = 3_000
    keep_diverged: bool = False
    accept_loss: bool = False
    cancel: bool = False
    dry_run: bool = False


class Reverted(msgspec.Struct):
    """Unless `done`, try again: `lag` offsets are left, and `waiting` has other reasons. `records` counts those of all attempts.

    `left_behind`: the warnings about topics and queues that do not go back.
    """

    topics: list[str]
    done: bool = False
    lag: int = 0
    records: int = 0
    groups: list[str] = []
    waiting: list[str] = []
    warnings: list[str] = []
    left_behind: list[str] = []
    repeated_jobs: int = 0
    """At most so many jobs that are finished here will run again in the source."""
    reopened_letters: int = 0


class Revert:
    def __init__(self, mirrors: Mirrors, mirror: Mirror, source: Source, request: RevertRequest) -> None:
        self._mirrors = mirrors
        self._context = mirrors.context
        self._mirror = mirror
        self._source = source
        self._request = request
        image = self._context.image()
        self._closed = set(closed_topics(image, mirror.name))
        names = [name for name in mirror.promoted if selects(request.topics, name) and (name in self._closed or not request.cancel)]
        self._outcome = Reverted(names)
        self._topics = {name: image.topics[name] for name in names if name in image.topics}
        self._partitions = {(name, one.partition): one.group_id for name, topic in self._topics.items() for one in topic.partitions}
        self._cursors: dict[Place, Cursor] = {}
        self._queues = ReturningQueues(self._context, source, self._partitions)

    async def attempt(self) -> Reverted:
        """Raises KafkaError if waiting does not help, and SourceError."""
        request, outcome = self._request, self._outcome
        self._check_topics()
        outcome.warnings += notes_on(request.topics, self._topics)
        self._cursors = {(name, number): self._mirror.handovers[name].cursor(number) for name, number in self._partitions}
        if not request.cancel:
            await self._revert()
        elif not request.dry_run:
            await self._cancel()
        if outcome.waiting:
            await sleep(self._context.clock, PAUSE_MS)
        return outcome

    async def _revert(self) -> None:
        outcome, source_ends = self._outcome, await self._source_ends()
        closed = all(self._mirror.handovers[name].closed for name in self._topics) and not self._request.dry_run
        doors = await self._doors(self._is_final if closed else lambda *_: True)
        self._check_losses(doors)
        try:
            ours, theirs = await self._idle_groups()
            await self._queues.choose({name: ours[name] for name in outcome.groups})
            self._count_repeats(ours, doors, source_ends)
            await (self._continue(doors, source_ends, ours, theirs) if closed else self._begin(source_ends, ours))
        except KafkaError as error:
            if error.code != ErrorCode.COORDINATOR_NOT_AVAILABLE:
                raise
            outcome.waiting.append(error.message)
        outcome.lag = sum(max(0, door.end_offset - self._cursors[place].own) for place, door in doors.items())
        outcome.records = sum(cursor.sent for cursor in self._cursors.values())

    def _count_repeats(self, groups: Groups, doors: Mapping[Place, Door], source_ends: Mapping[Place, int]) -> None:
        outcome = self._outcome
        repeats = Repeats()
        ends = {place: door.end_offset for place, door in doors.items()}
        cancelled = {place: end - self._passage(place).same_end for place, end in ends.items() if self._was_cancelled(place)}
        diverged = {place: end for place, end in ends.items() if self._has_diverged(place, source_ends[place])}
        for name in outcome.groups:
            if name in self._queues.groups:
                repeats.add_jobs(name, finished_after_offset(groups[name], diverged), DIVERGED)
                repeats.add_jobs(name, sum(cancelled.get(place, 0) for place in groups[name].offsets), CANCELLED)
            elif groups[name].share:
                repeats.add_jobs(name, finished_after_offset(groups[name], ends), ONLY_OFFSETS)
        repeats.add_letters({place: cancelled.get(place, 0) for place in self._queues.letters}, CANCELLED)
        mixed_letters = diverged.keys() & self._queues.letters.keys()
        repeats.add_letters({place: ends[place] - self._passage(place).promoted_end for place in mixed_letters}, DIVERGED)
        letters = [place for place in letter_places(self._context.image(), self._topics) if place in doors and place not in self._queues.letters]
        repeats.add_letters({place: ends[place] - doors[place].start_offset for place in letters}, "the source does not learn which were closed here")
        outcome.warnings += repeats.warnings
        self._warn_of_bare_letters(ends)
        outcome.repeated_jobs = repeats.jobs
        outcome.reopened_letters = repeats.letters

    def _warn_of_bare_letters(self, ends: Mapping[Place, int]) -> None:
        """A letter without a copy of its job has only the job's offset, and a revert changes no record."""
        context = self._context
        configs = context.image().group_configs
        for topic in sorted({name for name, _ in letter_places(context.image(), self._topics)}):
            groups = (GroupSettings(configs[name], context.settings) for name in groups_with_letters_in(topic, configs))
            has_copies = all(group.flag("errors.deadletterqueue.copy.record.enable") for group in groups)
            has_new_letters = any(end > self._mirror.handovers[name].end(number) for (name, number), end in ends.items() if name == topic)
            if has_new_letters and not has_copies:
                self._outcome.warnings.append(f"the new dead letters of {topic} {BARE_LETTERS}")

    def _passage(self, place: Place) -> Passage:
        """Return the passage of an attempt that has passed nothing yet."""
        cursor = self._cursors[place]
        return Passage(self._mirror.handovers[place[0]].end(place[1]), cursor, cursor)

    def _has_diverged(self, place: Place, source_end: int) -> bool:
        """Whether the source has offsets that no record here has. While the topic is closed, those beyond the cursor may be from a lost attempt."""
        cursor = self._cursors[place]
        handover = self._mirror.handovers[place[0]]
        return (cursor.source if handover.closed else source_end) > handover.end(place[1]) + cursor.sent

    def _was_cancelled(self, place: Place) -> bool:
        """Whether the source may have records at unknown offsets, whose jobs were finished here after it got their position."""
        return self._mirror.handovers[place[0]].closings > 1 and self._passage(place).needs_source

    async def _cancel(self) -> None:
        """The revert stays unfinished in `__meta` until all logs are open, so a cancel that is interrupted can be repeated."""
        outcome, handovers = self._outcome, self._handovers()
        if any(one.closed for one in handovers.values()):
            await self._store({name: replace(one, producer_id=-1, closings=one.closings + 1) for name, one in handovers.items() if one.closed})
            outcome.waiting.append("the topics are being opened")
            return
        doors = await self._doors(self._has_moved)
        left = [place for place in self._partitions if place not in doors or not self._has_moved(place, doors[place])]
        outcome.waiting += [f"{name}-{number} has no leader here" for name, number in left]
        if not left:
            await self._store(handovers, closed=False)
            await self._doors(lambda _, door: door.open)  # producers do not retry a refusal by a leader whose metadata is late
            outcome.done = True

    async def _doors(self, ready: Callable[[Place, Door], bool]) -> dict[Place, Door]:
        """Pass the wishes of `__meta` to the leaders, and wait up to DOORS_MS until all partitions are `ready`."""
        clock = self._context.clock
        wishes: dict[bytes, int] = {key: self._mirror.handovers[name].closings for (name, _), key in self._partitions.items()}
        stop_ms = clock.now_ms() + DOORS_MS
        while True:
            found = await self._mirrors.doors(wishes)
            doors = {place: found[key] for place, key in self._partitions.items() if key in found}
            if clock.now_ms() >= stop_ms or all(place in doors and ready(place, doors[place]) for place in self._partitions):
                return doors
            await sleep(clock, POLL_MS)

    def _has_moved(self, place: Place, door: Door) -> bool:
        return door.closings == self._mirror.handovers[place[0]].closings

    def _is_final(self, place: Place, door: Door) -> bool:
        """Whether no leader can add a record to a partition that should be closed."""
        return self._has_moved(place, door) and door.settled

    def _check_losses(self, doors: Mapping[Place, Door]) -> None:
        spans = ((place, self._cursors[place].own, door.start_offset) for place, door in doors.items())
        self._lose({place: deleted_text(offset, start) for place, offset, start in spans if offset < start})

    async def _check_source_retention(self) -> None:
        """Records keep their timestamps, so a source with a shorter retention deletes what is still kept here."""
        context, names = self._context, sorted(self._topics)
        now_ms = context.wall_time_ms()
        limits: dict[str, AgeLimit] = {}
        for start in range(0, len(names), TOPICS_PER_REQUEST):
            for result in await self._source.settings(names[start : start + TOPICS_PER_REQUEST]):
                limit = age_limit({one.name: one.value or "" for one in result.configs}, now_ms)
                if limit is not None:
                    limits[result.resource_name] = limit
        firsts = {place: (key, self._cursors[place].own) for place, key in self._partitions.items() if place[0] in limits}
        found = await context.ends.find(list(firsts.values()))
        losses = {}
        for (name, number), first in firsts.items():
            time_ms = found[first].time_ms if first in found else -1
            config = TopicConfig.parse(self._topics[name].configs, context.settings)
            expires_here = config.deletes and config.retention_ms >= 0 and time_ms < oldest_kept(config.retention_ms, config.pause, now_ms)
            if limits[name].expires(time_ms) and not expires_here:
                losses[name, number] = TOO_OLD.format(limits[name].retention_ms)
        self._lose(losses)

    def _lose(self, losses: Mapping[Place, str]) -> None:
        texts = [f"{name}-{number}: {text}" for (name, number), text in losses.items() if not name.endswith(REPARTITION)]
        refuse_if([] if self._request.accept_loss else texts, "revert the other records with --accept-loss, which lists all such partitions first")
        self._outcome.warnings += texts

    def _leave(self, texts: list[str]) -> None:
        self._outcome.warnings += texts
        self._outcome.left_behind += texts

    def _check_topics(self) -> None:
        image, mirror, outcome = self._context.image(), self._mirror, self._outcome
        check_finalized(image, RELEASE_0_3, "A revert")
        if not outcome.topics:
            kind = "unfinished revert" if self._request.cancel else "promoted topic"
            back = "".join(f"; topic {name} is back in the source" for name in sorted(self._closed) if selects(self._request.topics, name))
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, f"mirror {mirror.name} has no such {kind}{back}")
        for name, topic in self._topics.items():
            if name not in mirror.handovers:
                refuse_if([f"topic {name} was promoted before the upgrade to 0.3.0 was finalized"], "where its new records begin is unknown")
            if topic.topic_id != mirror.handovers[name].topic_id:
                refuse_if([f"topic {name} was deleted and created again here"], "delete it, or leave it out with --topics")
            if is_promoting(image, topic):
                refuse_if([f"topic {name} is still being promoted"], "try again when it is open")
        outcome.warnings += [f"topic {name} was deleted here; it is only copied again" for name in outcome.topics if name not in self._topics]
        if not self._request.cancel and SCHEMAS_TOPIC in mirror.promoted and SCHEMAS_TOPIC not in outcome.topics:
            refuse_if(["the source's registry may lack the schemas of the new records"], f"revert {SCHEMAS_TOPIC} with the first topics")

    async def _source_ends(self) -> dict[Place, int]:
        topics = await self._source.topics()
        leaders = {place: leader for place, leader in leaders_of(topics.values()).items() if place in self._partitions}
        absent = [f"the source has no partition {name}-{number}" for name, number in self._partitions if (name, number) not in leaders]
        refuse_if(absent, "add it there, or leave the topic out with --topics")
        ends = await self._source.offsets(leaders, LATEST)
        changed = {place[0] for place, end in ends.items() if end < self._cursors[place].source}
        changed |= {name for name in self._topics if is_another_topic(bytes(topics[name].topic_id), self._mirror.handovers[name].source_id)}
        refuse_if([f"topic {name} was truncated or created again in the source" for name in sorted(changed)], "leave it out with --topics")
        only_here = sorted(name for name in self._context.image().topics if name not in topics and not selects(BROKERS_TOPICS, name))
        if only_here and not self._request.topics:
            self._leave([f"topics that the source lacks stay here: {', '.join(only_here)}"])
        return ends

    async def _idle_groups(self) -> tuple[dict[str, GroupOffsets], dict[str, GroupOffsets]]:
        """The groups that have read these topics here, and those of the source."""
        ours, theirs = await self._own_groups(), await source_groups(self._source, self._topics.keys())
        busy = [f"group {name} still has members here" for name, group in ours.items() if group.active]
        busy += [f"group {name} has members in the source" for name, group in theirs.items() if group.active and name in ours]
        refuse_if(busy, "stop the consumers first")
        staying = [] if has_share_groups(self._source) else sorted(name for name, group in ours.items() if group.share)
        self._leave([f"share group {name} stays here, because the source has no share groups" for name in staying])
        self._outcome.groups = sorted(ours.keys() - staying)
        return ours, theirs

    async def _own_groups(self) -> dict[str, GroupOffsets]:
        groups = await self._mirrors.group_offsets(list(self._topics))
        return {name: group for name, group in groups.items() if group.active or not all(one.copied for one in group.offsets.values())}

    async def _check_quiet(self, before: Mapping[str, GroupOffsets]) -> None:
        moving = still_committing(before, await self._own_groups())
        refuse_if([f"group {name} still commits offsets here" for name in moving], "stop the consumers first")

    async def _begin(self, source_ends: Mapping[Place, int], groups: Mapping[str, GroupOffsets]) -> None:
        """Close the topics, unless the source has diverged or would delete the records, or consumers run."""
        await self._check_source_retention()
        for place, end in source_ends.items():
            if end != self._cursors[place].source:
                await self._return(place)
        if self._request.dry_run or self._outcome.waiting:
            return
        await sleep(self._context.clock, self._request.quiet_ms)
        await self._check_quiet(groups)
        try:
            producer_id = await new_producer_id(self._source)
        except SourceError as error:
            self._outcome.waiting.append(str(error))
            return
        opened = {name: one for name, one in self._handovers().items() if not one.closed}
        await self._store({name: replace(one, producer_id=producer_id, closings=one.closings + 1) for name, one in opened.items()})
        self._outcome.waiting.append("the topics are being closed")

    async def _continue(self, doors: Mapping[Place, Door], source_ends: Mapping[Place, int], ours: Groups, theirs: Groups) -> None:
        outcome, clock = self._outcome, self._context.clock
        readers: dict[Place, dict[str, int]] = {}
        for name in sorted(set(outcome.groups) - self._queues.groups.keys()):
            for place, one in ours[name].offsets.items():
                if not one.copied or offset_of(theirs, name, place) < 0:  # the source lets the offsets of a group that has left expire
                    readers.setdefault(place, {})[name] = one.offset
        changes: dict[str, dict[Place, Offset]] = {}
        passages: dict[Place, Passage] = {}
        stop_ms, settled = clock.now_ms() + ATTEMPT_MS, True
        for place in self._partitions:
            if place not in doors or not self._is_final(place, doors[place]):
                outcome.waiting.append(f"{place[0]}-{place[1]} has an open transaction, or no leader here")
                continue
            cursor, handover, end = self._cursors[place], self._mirror.handovers[place[0]], doors[place].end_offset
            marks = {name: min(offset, end) for name, offset in readers.get(place, {}).items()}
            translated = {cursor.own: cursor.source}
            passages[place] = self._passage(place)
            if (cursor.own, cursor.source) != (end, source_ends[place]):
                settled = False
                if clock.now_ms() < stop_ms:
                    returned = await self._return(place, handover.producer_id, tuple(marks.values()))
                    self._cursors[place] = returned.cursor
                    translated |= returned.marks
                    passages[place] = passages[place]._replace(after=returned.cursor, ranges=returned.stretches)
            for name, mark in marks.items():
                offset = mark if mark <= handover.end(place[1]) else translated.get(mark)
                if offset is not None and offset != offset_of(theirs, name, place):
                    changes.setdefault(name, {})[place] = replace(ours[name].offsets[place], offset=offset)
        await self._check_quiet(ours)
        try:
            for name, offsets in changes.items():
                await set_offsets(self._source, name, ours[name].share, offsets)
            for place, passage in passages.items():
                await self._queues.give_back(place, passage)
        except (SourceError, KafkaError) as error:
            outcome.waiting.append(str(error))
            return
        outcome.done = settled and not outcome.waiting
        gone: dict[str, Handover | None] = dict.fromkeys(outcome.topics)
        await self._store({**gone, **self._handovers()} if outcome.done else self._handovers(), finished=outcome.done)

    async def _return(self, place: Place, producer_id: int = -1, marks: tuple[int, ...] = ()) -> Returned:
        keep, outcome, name = self._request.keep_diverged, self._outcome, f"{place[0]}-{place[1]}"
        closings = self._mirror.handovers[place[0]].closings
        request = ReturnRequest(self._mirror.name, self._partitions[place], self._cursors[place], keep, producer_id, marks, closings)
        found = await self._mirrors.return_records(request)
        if found.diverged is not None:
            text = f"{name} has changed in the source: its records from offset {found.diverged} on are not here"
            refuse_if([] if keep else [text], "stop its producers there, and append behind these records with --keep-diverged")
            outcome.warnings.append(f"{text}; they stay there, but groups that have read newer records here skip them")
        outcome.waiting += [f"{name}: {found.error}"] if found.error else []
        self._lose({place: found.warning} if found.warning else {})
        return found

    def _handovers(self) -> dict[str, Handover]:
        return {
            name: replace(self._mirror.handovers[name], cursors={one.partition: self._cursors[name, one.partition] for one in topic.partitions})
            for name, topic in self._topics.items()
        }

    async def _store(self, handovers: Mapping[str, Handover | None], closed: bool = True, finished: bool = False) -> None:
        changes = tuple((name, self._mirror.handovers.get(name), after) for name, after in handovers.items())
        await self._context.controller.submit(RevertTopics(self._mirror.name, changes, closed, finished), INTERNAL_TIMEOUT_MS)
