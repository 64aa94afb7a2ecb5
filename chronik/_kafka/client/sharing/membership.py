"""Keeps a member in its share group, and finds the leaders of its partitions. Its requests run in the background, so it never blocks.

The member reads all partitions of its topics, whatever the coordinator assigns. So it also works while the coordinator is away or the group is full.

A member is *settled* while its preparation has nothing left to do, and the cluster's metadata keeps its version. It then only sends rare heartbeats.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import NamedTuple

from chronik._clock import monotonic
from chronik._kafka.client.administration.topics import cached_settings
from chronik._kafka.client.connection.background import BackgroundJobs
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.setup_cache import Key, Version
from chronik._kafka.client.errors import NoBrokerError, RefusedError, UnreachableError, check
from chronik._kafka.client.retries import Backoff
from chronik._kafka.client.sharing.holdings import TopicIdPartition
from chronik._kafka.client.sharing.loop import Shared
from chronik._kafka.client.sharing.refresh import Found, Question, is_replaced
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from chronik._kafka.security.rights import on_group, on_topic

JOIN, LEAVE = 0, -1
REFRESH_S = 5.0
ROUNDS_WITH_VERSION = 6
"""While the metadata keeps its version, only one in so many rounds reads the leaders. A leader that is gone refuses a fetch, or falls silent."""
BEATS_IN_TIMEOUT = 2
"""A settled member sends so many heartbeats in the session timeout of its group."""

Prepare = Callable[[Client, Mapping[str, bytes | None]], bool | None]
"""Runs before each heartbeat, with the id of each subscribed topic, or None for a missing one. A new id is read only after it has succeeded.

It returns True if it has nothing to do until a topic, a setting or a right changes. It must learn that from the `SetupCache` or the controller,
because another broker may lack the last change.
"""


class Leader(NamedTuple):
    node: int
    epoch: int


class _State(NamedTuple):
    """A preparation depends on this state of the cluster."""

    ids: Mapping[str, bytes | None]
    version: Version | None


class _Settled(NamedTuple):
    """The last preparation has found nothing to do in `state`, so heartbeats may be `interval_s` apart."""

    state: _State
    interval_s: float


class ShareMembership:
    """Sends the heartbeats of one member, and follows the leaders of its partitions."""

    def __init__(
        self, shared: Shared, group: str, member: str, prepare: Prepare, wake: Callable[[], None], report: Callable[[Exception], None]
    ) -> None:
        self.leaders: dict[TopicIdPartition, Leader] = {}
        """It has the last known leader of each partition."""
        self.readable: frozenset[bytes] = frozenset()
        """The topics with these ids may be fetched."""
        self.replaced: set[TopicIdPartition] = set()
        """A restore has replaced the topics of these partitions. Their leaders are followed until `forget`, because they still have locks."""
        self.changes = 0
        """It grows when `leaders` or `readable` changes."""
        self._cache = shared.cache
        self._group = group
        self._member = member
        self._prepare = prepare
        self._report = report
        self._wake = wake
        self._refresh = shared.refresh
        self._heartbeats = BackgroundJobs(shared.heartbeat_pool.submit, wake)
        self._topics: frozenset[str] = frozenset()
        self._state = _State({}, None)
        self._is_leaving = False
        self._is_cluster_away = False
        self._has_refresh_failed = False
        self._beat_at_s = inf
        self._incomplete = Backoff()  # while a topic or a leader is missing
        # These belong to the job of `_heartbeats`, while there is one.
        self._epoch = JOIN
        self._coordinator: FindCoordinatorResponse | None = None
        """It has answered the last heartbeat."""
        self._settled: _Settled | None = None
        self._refresh.ask(self)

    def refresh_leaders(self) -> None:
        self._refresh.ask(self)

    @property
    def is_failing(self) -> bool:
        """Its last heartbeat or its last request for the leaders has failed."""
        return self._has_refresh_failed or self._heartbeats.backoff.error is not None

    @property
    def due_s(self) -> float:
        """When `step` has the next heartbeat to start. Whatever changes that time or the leaders calls `wake`."""
        return inf if self._is_cluster_away else max(self._beat_at_s, self._heartbeats.free_at_s)

    def step(self, topics: frozenset[str], now_s: float) -> None:
        """Start the requests that are due. `topics` is the subscription."""
        self._heartbeats.collect()
        if topics != self._topics:
            self._topics = topics
            self.refresh_leaders()
        if now_s >= self.due_s:
            self._beat_at_s = inf
            self._heartbeats.start(partial(self._beat, self._state), partial(self._beaten, self._state), self._not_beaten)

    # Leaders

    def forget(self, source: TopicIdPartition) -> None:
        del self.leaders[source]
        self.replaced.discard(source)

    def question(self) -> Question:
        return Question(self._topics, list(self.leaders))

    def on_found(self, question: Question, found: Found) -> None:
        before = self.changes, self.due_s, set(self.replaced), self.is_failing
        self._is_cluster_away = False
        self._has_refresh_failed = False
        self._follow_leaders(question, found)
        self._note_state(_State({name: found.metadata.topic_id(name) for name in question.topics}, found.version))
        if found.version is None:
            self._refresh.ask(self, self._refresh.next_round_s(REFRESH_S))
        else:
            self._refresh.ask(self, self._refresh.next_round_s(ROUNDS_WITH_VERSION * REFRESH_S))
            self._refresh.watch(self, found.version, REFRESH_S)
        topics = [found.metadata.topics[name] for name in question.names if name in found.metadata.topics]
        is_whole = None not in self._state.ids.values() and all(len(topic.leaders) == len(topic.partitions) for topic in topics)
        if is_whole:
            self._incomplete.reset()
        else:
            self._incomplete.fail(None, monotonic())
            self._refresh.ask(self, self._incomplete.retry_at_s)
        if (self.changes, self.due_s, self.replaced, self.is_failing) != before:
            self._wake()

    def _note_state(self, state: _State) -> None:
        if state != self._state:
            self._beat_at_s = 0.0
        self._state = state

    def _follow_leaders(self, question: Question, found: Found) -> None:
        metadata = found.metadata
        before = dict(self.leaders)
        for source in before:
            if source.topic_id in found.renamed:
                self._follow_replaced(source, found.renamed[source.topic_id])
            elif is_replaced(source, metadata):
                self.forget(source)
            elif metadata.topic_id(source.topic) == source.topic_id:
                self.replaced.discard(source)  # the restore may have been cancelled
        for name in question.names & metadata.topics.keys():
            topic = metadata.topics[name]
            for partition in topic.partitions:
                self._maybe_follow(
                    TopicIdPartition(name, topic.topic_id, partition.partition_index), Leader(partition.leader_id, partition.leader_epoch)
                )
        self.changes += self.leaders != before

    def _follow_replaced(self, source: TopicIdPartition, topic: MetadataResponseTopic) -> None:
        self.replaced.add(source)
        for partition in topic.partitions:
            if partition.partition_index == source.number:
                self._maybe_follow(source, Leader(partition.leader_id, partition.leader_epoch))

    def _maybe_follow(self, source: TopicIdPartition, leader: Leader) -> None:
        """A broker may tell of an earlier leader. Leaving the present one would end the locks."""
        known = self.leaders.get(source)
        if leader.node in self._cache.addresses and (known is None or leader.epoch >= known.epoch):
            self.leaders[source] = leader

    def on_not_found(self, error: Exception) -> None:
        self._is_cluster_away = isinstance(error, NoBrokerError)
        self._has_refresh_failed = True
        self._report(error)
        self.refresh_leaders()
        self._wake()

    # Heartbeats

    def _beat(self, state: _State, client: Client) -> Exception | None:
        """Returns the error of the heartbeat, and raises that of the preparation."""
        if self._settled is None or self._settled.state != state:
            self._run_preparation(state, client)
        is_backing_off = self._heartbeats.backoff.lasting(monotonic()) is not None
        send = client.attempt if is_backing_off else client.retry
        try:
            send(partial(self._heartbeat, client, sorted(state.ids)))
        except (RefusedError, UnreachableError, OSError) as error:
            return error
        return None

    def _run_preparation(self, state: _State, client: Client) -> None:
        self._settled = None
        has_nothing_to_do = bool(state.ids) and self._prepare(client, state.ids)
        if not has_nothing_to_do or state.version is None:
            return
        values = {row["name"]: row["value"] for row in cached_settings(client, Key("group", self._group))}
        timeout_s = int(values["share.session.timeout.ms"]) / 1000
        self._settled = _Settled(state, max(timeout_s // BEATS_IN_TIMEOUT, REFRESH_S))

    def _heartbeat(self, client: Client, topics: list[str]) -> None:
        if not topics and self._epoch == JOIN:
            return
        epoch = self._epoch if topics else LEAVE
        request = ShareGroupHeartbeatRequest(group_id=self._group, member_id=self._member, member_epoch=epoch, subscribed_topic_names=topics)
        coordinator = self._coordinator or client.find_coordinator(self._group)
        self._coordinator = None
        answer = client.found_coordinator(coordinator, self._group).ask(request, ShareGroupHeartbeatResponse)
        if answer.error_code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH) and epoch != JOIN:
            self._epoch = JOIN
            self._heartbeat(client, topics)
        elif answer.error_code != ErrorCode.GROUP_MAX_SIZE_REACHED:
            needs = client.access.needs(on_group(self._group, "read"), *(on_topic(name, "read") for name in topics))
            check(answer.error_code, f"heartbeat of group {self._group}", answer.error_message, needs)
            self._epoch = max(answer.member_epoch, JOIN)
            self._coordinator = coordinator

    def _beaten(self, state: _State, error: Exception | None) -> None:
        interval_s = REFRESH_S if self._settled is None else self._settled.interval_s
        self._beat_at_s = min(self._beat_at_s, self._refresh.next_round_s(interval_s))
        readable = frozenset(one for one in state.ids.values() if one is not None)
        self.changes += readable != self.readable
        self.readable = readable
        if error is not None:
            self._heartbeats.backoff.fail(error, monotonic())
            self._not_beaten(error)

    def _not_beaten(self, error: Exception) -> None:
        self._report(error)
        self._beat_at_s = 0.0

    def leave(self) -> bool:
        """Call it in place of `step`, until it returns True. If the request fails, the coordinator removes the member after its session timeout."""
        self._refresh.withdraw(self)
        if self._is_leaving:
            self._heartbeats.collect()
            return self._heartbeats.free_at_s < inf
        if not self._heartbeats.withdraw():
            return False
        if self._epoch == JOIN:
            return True
        self._is_leaving = True
        self._heartbeats.start(self._send_leave, lambda _: None, lambda _: None)
        return False

    def _send_leave(self, client: Client) -> None:
        self._coordinator = None  # there is only one attempt, and it may have moved
        self._heartbeat(client, [])
