"""Watches how far the consumer groups of this node's coordinators are behind, for metrics and the admin API.

Every few seconds it compares the committed offsets with the ends of their partitions. After a change of coordinator, the new one knows only the last
commit of each partition, so `stalled` and `warning` take some commits to appear again. Loop thread only.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from broker.coordinator.groups.lag import Commit, History, LagStatus
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.share.group import ShareGroup
from broker.io.links import Links
from broker.io.steps import LOOK, Steps, await_steps
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_6, is_finalized
from broker.metadata.operations.controller import sleep
from broker.replicas.ends import End, PartitionEnds
from broker.shares.base.problems import GroupProblem
from broker.shares.base.topics import takes_letters
from broker.shares.delivery.counts import JobCounts
from broker.shares.reports.failing_tasks import FailingTask, failing_tasks
from broker.shares.reports.position import Position
from broker.shares.reports.runnable import runnable_jobs
from broker.shares.reports.status import is_topic_of_schedule, status_of
from broker.shares.reports.trend import Point, Trend
from broker.shares.reports.unread import topics_by_named_group, topics_of, with_unread
from broker.shares.service import ShareService
from chronik._jobs.dead_letters import PROGRESS_SUFFIX
from chronik._jobs.obstacles import Obstacle
from chronik._jobs.schedules import State, notices_of
from chronik._kafka.errors import KafkaError
from raft.api import Clock
from wal.entry import GroupId

METHOD_LAG = "group.lag"
INTERVAL_MS = 5_000
"""Consumers commit every five seconds by default."""
OFFSETS_PER_SECOND = 500
"""With more than 2,500 offsets, there is more time between two rounds."""
OFFSETS_MAX = 20_000
"""Committed offsets that a node watches. Each takes up to 2 KB."""
CALL_TIMEOUT_MS = 3_000


class PartitionLag(msgspec.Struct, frozen=True, omit_defaults=True):
    """`lag_ms`: age of the oldest unread record by its timestamp, 0 if there is none, None if unknown."""

    topic: str
    partition: int
    offset: int
    end_offset: int
    lag: int
    lag_ms: int | None
    status: str
    jobs: JobCounts | None = None


class Waiting(msgspec.Struct, frozen=True):
    """Jobs of a share group that something keeps waiting. `reason`: a `chronik._jobs.obstacles.Obstacle`.

    `partition`, `offset`: of the oldest job that runs for long, otherwise -1.
    """

    topic: str
    reason: str
    records: int
    partition: int = -1
    offset: int = -1


class GroupLag(msgspec.Struct, frozen=True):
    """`state`: that of the group's members, as in Kafka. `lag`: sum, `lag_ms`: maximum, `status`: the worst of all partitions.

    A share group with `open_letters`, `failing_topics` or `problems` is not ok. Only the answer about one group has its `history`.
    """

    group: str
    state: str
    status: str
    lag: int
    lag_ms: int
    partitions: tuple[PartitionLag, ...] = ()
    waiting: tuple[Waiting, ...] = ()
    open_letters: int = 0
    paused_topics: tuple[str, ...] = ()
    failing_topics: tuple[str, ...] = ()
    problems: tuple[GroupProblem, ...] = ()
    history: tuple[Point, ...] = ()
    failing_tasks: tuple[FailingTask, ...] = ()
    """Each is also among the `problems`."""


class _Watched(msgspec.Struct):
    """A committed offset of this round."""

    group: str
    topic: str
    partition: int
    id: GroupId
    value: StoredOffset


_decoder = msgspec.msgpack.Decoder(list[GroupLag])
_Key = tuple[str, str, int]


class ConsumerLag:
    """`groups`: those that this node coordinates, as of the last round. `group_counts` and `member_counts`: by type and state."""

    def __init__(
        self,
        coordinators: Callable[[], Sequence[GroupsMachine]],
        ends: PartitionEnds,
        image: Callable[[], MetadataImage],
        clock: Clock,
        wall_time_ms: Callable[[], int],
        tasks: Tasks,
        shares: ShareService | None = None,
    ) -> None:
        self._shares = shares
        self._coordinators = coordinators
        self._ends = ends
        self._image = image
        self._clock = clock
        self._wall_time_ms = wall_time_ms
        self._histories: dict[_Key, History] = {}
        self._times: dict[_Key, tuple[int, int]] = {}  # committed offset, timestamp of the record there
        self._trends: dict[str, Trend] = {}
        self._next_ms = 0
        self._refreshing = OneAtATime(tasks.spawn)
        self.groups: Mapping[str, GroupLag] = {}
        self.runnable: dict[str, Mapping[str, int]] = {}
        """This has `runnable_jobs` by share group and topic."""
        self.schedules: Mapping[str, State] = {}
        """This has the state of each schedule, by its group."""
        self.group_counts: Counter[tuple[str, str]] = Counter()
        self.member_counts: Counter[tuple[str, str]] = Counter()

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        if now_ms >= self._next_ms:
            self._refreshing.maybe_start(self._round)

    async def _round(self) -> None:
        try:
            await self.refresh()
        finally:
            self._next_ms = self._clock.now_ms() + max(INTERVAL_MS, 1000 * len(self._histories) // OFFSETS_PER_SECOND)

    async def refresh(self) -> None:
        """Look at all groups once."""
        pause = partial(sleep, self._clock, 0)
        watched, states = await await_steps(self._collect(), pause)
        wanted = {(one.id, one.value.offset if self._time_of(one) is None else -1) for one in watched}
        found = await self._ends.find(sorted(wanted))
        queues = await self._share_groups(self._shares) if self._shares is not None else {}
        self.groups = await await_steps(self._judge_all(watched, states, found), pause) | queues

    async def ages_ms(self, records: Sequence[tuple[str, int, int]]) -> list[int | None]:
        """The age of each record, given as topic, partition and offset. None if it is unknown."""
        topics = self._image().topics
        places = {
            index: (topics[name].partitions[number].group_id, offset)
            for index, (name, number, offset) in enumerate(records)
            if name in topics and number < len(topics[name].partitions)
        }
        found = await self._ends.find(list(places.values()))
        times_ms = (found[places[index]].time_ms if places.get(index) in found else -1 for index in range(len(records)))
        return [max(0, self._wall_time_ms() - time_ms) if time_ms >= 0 else None for time_ms in times_ms]

    async def _share_groups(self, shares: ShareService) -> dict[str, GroupLag]:
        """Also those that do not exist yet, if a topic names them."""
        named = topics_by_named_group(self._image())
        machines = self._coordinators()
        groups: dict[str, ShareGroup | None] = {}
        for name, topics in named.items():
            if shares.reports(name, topics[0]) and not any(name in machine.state.entries for machine in machines):
                groups[name] = None
        groups |= {one.group_id: one for machine in machines for one in machine.managed.groups.values() if isinstance(one, ShareGroup)}
        self._trends = {name: self._trends.get(name) or Trend() for name in groups}
        self.runnable = {name: jobs for name, jobs in self.runnable.items() if name in groups}
        lags = {name: await self._share_group(shares, name, group, topics_of(group, named.get(name, ()))) for name, group in groups.items()}
        self.schedules = shares.schedules.keep_only(groups)
        return lags

    async def _share_group(self, shares: ShareService, name: str, group: ShareGroup | None, topics: Sequence[TopicImage]) -> GroupLag:
        """Its lag is the number of unfinished records. Status and age leave out those that are delayed on purpose."""
        places = {one.group_id: (topic, one.partition) for topic in topics for one in topic.partitions}
        found = await shares.positions.read(name, places)
        positions = {one: with_unread(position, name, group, *places[one]) for one, position in found.items()}
        due = {one: (places[one][0].name, places[one][1], position.due_offset) for one, position in positions.items() if position.due_offset >= 0}
        ages_ms = dict(zip(due, await self.ages_ms(list(due.values())), strict=True))
        paused = tuple(sorted(topic.name for topic in topics if shares.context.settings(name).pauses(topic.name)))
        partitions, worst = [], LagStatus.OK
        waiting: Counter[tuple[str, str]] = Counter()
        oldest: dict[tuple[str, str], tuple[int, int]] = {}
        by_topic: dict[str, list[Position]] = {}
        for partition_id, position in positions.items():
            topic, index = places[partition_id]
            status, reason, records = status_of(position, group, topic, topic.name in paused)
            worst = max(worst, status)
            if reason:
                waiting[topic.name, str(reason)] += records
            if reason == Obstacle.LONG_RUNNING:
                oldest.setdefault((topic.name, str(reason)), (index, position.long_running_offset))
            if position.lag >= 0:
                age_ms = ages_ms.get(partition_id, 0 if position.jobs or not position.lag else None)
                age_ms = max(position.overdue_ms, age_ms or 0) or age_ms
                offsets = position.start_offset, position.end_offset, position.lag
                partitions.append(PartitionLag(topic.name, index, *offsets, age_ms, status.name.lower(), position.jobs))
                by_topic.setdefault(topic.name, []).append(position)
        limits = shares.context.settings(name).limits
        self.runnable[name] = {topic: runnable_jobs(own, limits.of(topic).rate, topic in paused) for topic, own in by_topic.items()}
        summary = _summary(name, "Empty" if group is None else group.state_name(), worst, partitions)
        reasons = tuple(Waiting(*key, records, *oldest.get(key, (-1, -1))) for key, records in sorted(waiting.items()))
        summary = await self._with_letters(shares, msgspec.structs.replace(summary, waiting=reasons, paused_topics=paused))
        by_place = {(topic.name, index): positions[one] for one, (topic, index) in places.items()}
        for topic in topics:
            if is_topic_of_schedule(topic, name):
                summary = _with_notices(summary, await shares.schedules.refresh(topic, by_place[name, 0].end_offset), group)
        return self._with_failures(summary, by_place)

    async def _with_letters(self, shares: ShareService, lag: GroupLag) -> GroupLag:
        """While they cannot be counted, the last count stands, and the group is not ok."""
        try:
            return msgspec.structs.replace(lag, open_letters=await shares.letters.count(lag.group))
        except KafkaError as error:
            problem = GroupProblem("letters_unknown", f"its dead letters cannot be counted: {error}", "if this lasts, see chronik health")
            return msgspec.structs.replace(lag, open_letters=self.groups.get(lag.group, lag).open_letters, problems=(problem,))

    def _with_failures(self, lag: GroupLag, positions: Mapping[tuple[str, int], Position]) -> GroupLag:
        now_ms = self._clock.now_ms()
        trend = self._trends.get(lag.group) or Trend()
        trend.observe(positions, now_ms, self._wall_time_ms())
        failing = tuple(sorted({topic for topic, _ in positions if trend.is_failing(topic, now_ms)}))
        by_code = {one.code: one for position in positions.values() for one in position.problems}
        tasks = failing_tasks(positions, self._wall_time_ms())
        problems = (*(one.problem(lag.group) for one in tasks), *lag.problems, *by_code.values())
        lag = msgspec.structs.replace(lag, failing_topics=failing, failing_tasks=tasks, problems=problems, history=trend.points())
        if not (lag.open_letters or failing or lag.problems):
            return lag
        status = "failing" if is_finalized(self._image(), RELEASE_0_6) else "warning"  # the console of 0.5.0 knows no further status
        topics = {*failing, *(one.topic for one in tasks)}
        partitions = (msgspec.structs.replace(one, status=status) if one.status == "ok" and one.topic in topics else one for one in lag.partitions)
        return msgspec.structs.replace(lag, status=status if lag.status == "ok" else lag.status, partitions=tuple(partitions))

    def _judge_all(self, watched: list[_Watched], states: dict[str, str], found: Mapping[tuple[GroupId, int], End]) -> Steps[dict[str, GroupLag]]:
        ends = {group: end.high_watermark for (group, _), end in found.items()}
        by_group: dict[str, list[PartitionLag]] = {group: [] for group in states}
        worst = dict.fromkeys(states, LagStatus.OK)
        histories, times = {}, {}
        for one in watched:
            yield LOOK
            key = one.group, one.topic, one.partition
            history = histories[key] = self._histories.get(key) or History()
            time_ms = self._time_of(one)
            if time_ms is None:
                time_ms = found.get((one.id, one.value.offset), End(-1, -1)).time_ms
            if time_ms >= 0:
                times[key] = one.value.offset, time_ms
            if one.id in ends:
                status, lag = self._judge(one, history, ends[one.id], time_ms)
                by_group[one.group].append(lag)
                worst[one.group] = max(worst[one.group], status)
        self._histories, self._times = histories, times
        return {group: _summary(group, states[group], worst[group], partitions) for group, partitions in by_group.items()}

    def _time_of(self, one: _Watched) -> int | None:
        """Timestamp of the oldest unread record, if it is known from an earlier round."""
        offset, time_ms = self._times.get((one.group, one.topic, one.partition), (-1, -1))
        return time_ms if offset == one.value.offset else None

    def _collect(self) -> Steps[tuple[list[_Watched], dict[str, str]]]:
        """The committed offsets of existing topics, and the state of each group."""
        watched: list[_Watched] = []
        states: dict[str, str] = {}
        group_counts: Counter[tuple[str, str]] = Counter()
        member_counts: Counter[tuple[str, str]] = Counter()
        for machine in self._coordinators():
            for group, entry in list(machine.state.entries.items()):
                before = len(watched)
                members = machine.find(group)
                states[group] = members.state_name() if members is not None else "Empty"
                kind, size = (members.group_type, members.member_count()) if members is not None else ("classic", 0)
                group_counts[kind, states[group]] += 1
                member_counts[kind, states[group]] += size
                topics = self._image().topics
                for name, number, value in entry.all_offsets():
                    topic = topics.get(name)
                    if self._is_bookkeeping(group, name) and is_finalized(self._image(), RELEASE_0_6):
                        continue  # these offsets are no longer updated
                    if topic is not None and 0 <= number < len(topic.partitions) and value.topic_id in (b"", topic.topic_id):
                        watched.append(_Watched(group, name, number, topic.partitions[number].group_id, value))
                yield LOOK * (len(watched) - before)
        self.group_counts, self.member_counts = group_counts, member_counts
        return watched[:OFFSETS_MAX], states

    def _is_bookkeeping(self, group: str, topic: str) -> bool:
        """Whether the offset only says how far dead letters were resent."""
        return group.endswith(PROGRESS_SUFFIX) and takes_letters(self._image().topics.get(topic))

    def _judge(self, one: _Watched, history: History, end_offset: int, time_ms: int) -> tuple[LagStatus, PartitionLag]:
        now_ms, wall_ms, value = self._clock.now_ms(), self._wall_time_ms(), one.value
        lag = max(0, end_offset - value.offset)
        committed_ms = now_ms - max(0, wall_ms - value.commit_timestamp_ms)
        history.observe(value.record_offset, Commit(committed_ms, value.offset, lag), now_ms)
        status = LagStatus.OK if self._is_bookkeeping(one.group, one.topic) else history.status(now_ms)
        lag_ms = 0 if not lag else max(0, wall_ms - time_ms) if time_ms >= 0 else None
        return status, PartitionLag(one.topic, one.partition, value.offset, end_offset, lag, lag_ms, status.name.lower())


def _with_notices(lag: GroupLag, state: State | None, group: ShareGroup | None) -> GroupLag:
    """Add the notices of a schedule to the problems of its group."""
    if state is None or group is None:
        return lag
    problems = (GroupProblem(*notice, topic=lag.group) for notice in notices_of(state, group.members))
    return msgspec.structs.replace(lag, problems=(*lag.problems, *problems))


def _summary(group: str, state: str, status: LagStatus, partitions: Sequence[PartitionLag]) -> GroupLag:
    partitions = sorted(partitions, key=lambda one: (one.topic, one.partition))
    lag, lag_ms = sum(one.lag for one in partitions), max((one.lag_ms or 0 for one in partitions), default=0)
    return GroupLag(group, state, status.name.lower(), lag, lag_ms, tuple(partitions))


class GroupLags:
    """The lag of all groups of the cluster, from the nodes that coordinate them. `alive()`: this node and those that respond."""

    def __init__(self, node_id: int, own: Callable[[], Mapping[str, GroupLag]], links: Links, alive: Callable[[], frozenset[int]]) -> None:
        self._node_id = node_id
        self._own = own
        self._links = links
        self._alive = alive
        links.serve(METHOD_LAG, self._serve)

    async def _serve(self, _sender: int, payload: bytes) -> bytes:
        return msgspec.msgpack.encode(self._find(payload.decode()))

    def _find(self, group: str) -> list[GroupLag]:
        """One group with its partitions, or for "" all groups without them."""
        groups = self._own()
        if not group:
            return [msgspec.structs.replace(one, partitions=(), history=()) for one in groups.values()]
        return [groups[group]] if group in groups else []

    async def find(self, group: str = "") -> list[GroupLag]:
        """One group with its partitions, or for "" all groups without them. Groups of nodes that do not respond are missing."""
        found = self._find(group)
        for node in sorted(self._alive() - {self._node_id}):
            try:
                found += _decoder.decode(await self._links.call(node, METHOD_LAG, group.encode(), CALL_TIMEOUT_MS))
            except OSError, msgspec.MsgspecError:
                continue  # it has just stopped, or has another version
        return sorted(found, key=lambda one: one.group)
