"""Keeps a member in its share group, and finds the leaders of its partitions. Its requests run in the background, so it never blocks.

The member reads all partitions of its topics, whatever the coordinator assigns. So it also works while the coordinator is away or the group is full.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from math import inf
from typing import NamedTuple

from chronik._clock import monotonic
from chronik._kafka.client.connection.background import BackgroundJobs
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import MetadataSnapshot
from chronik._kafka.client.errors import NoBrokerError, RefusedError, UnreachableError, check
from chronik._kafka.client.retries import Backoff
from chronik._kafka.client.sharing.holdings import TopicIdPartition
from chronik._kafka.client.sharing.loop import Shared
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse

JOIN, LEAVE = 0, -1
REFRESH_S = 5.0

Prepare = Callable[[Client, Mapping[str, bytes | None]], None]
"""Runs before each heartbeat, with the id of each subscribed topic, or None for a missing one. A new id is read only after it has succeeded."""


class Leader(NamedTuple):
    node: int
    epoch: int


class _Found(NamedTuple):
    metadata: MetadataSnapshot
    renamed: Mapping[bytes, MetadataResponseTopic]
    """These topics have lost their names to others, and still exist."""


def _look_up(topics: frozenset[str], sources: Collection[TopicIdPartition], client: Client) -> _Found:
    metadata = client.snapshot(topics | {source.topic for source in sources})
    former_ids = {source.topic_id for source in sources if _is_replaced(source, metadata)}
    return _Found(metadata, client.topics_by_id(former_ids))


def _is_replaced(source: TopicIdPartition, metadata: MetadataSnapshot) -> bool:
    return metadata.topic_id(source.topic) not in (None, source.topic_id)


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
        self._metadata_requests = BackgroundJobs(shared.metadata_pool.submit, wake)
        self._heartbeats = BackgroundJobs(shared.heartbeat_pool.submit, wake)
        self._topics: frozenset[str] = frozenset()
        self._ids: dict[str, bytes | None] = {}
        self._epoch = JOIN  # it belongs to the job of `_heartbeats`, while there is one
        self._is_leaving = False
        self._find_at_s = 0.0
        self._beat_at_s = 0.0
        self._incomplete = Backoff()  # while a topic or a leader is missing

    def refresh_leaders(self) -> None:
        self._find_at_s = 0.0

    @property
    def due_s(self) -> float:
        """When `step` has the next request to start. The end of a request calls `wake`."""
        return min(self._find_due_s, self._beat_due_s)

    @property
    def _find_due_s(self) -> float:
        return max(self._find_at_s, self._metadata_requests.free_at_s)

    @property
    def _beat_due_s(self) -> float:
        is_cluster_away = isinstance(self._metadata_requests.backoff.error, NoBrokerError)
        return inf if is_cluster_away else max(self._beat_at_s, self._heartbeats.free_at_s)

    def step(self, topics: frozenset[str], now_s: float) -> None:
        """Start the requests that are due. `topics` is the subscription."""
        self._metadata_requests.collect()
        self._heartbeats.collect()
        if topics != self._topics:
            self._topics = topics
            self._find_at_s = 0.0
        if now_s >= self._find_due_s:
            self._find_at_s = now_s + REFRESH_S
            self._metadata_requests.start(partial(_look_up, topics, list(self.leaders)), partial(self._found, topics), self._not_found)
        if now_s >= self._beat_due_s:
            self._beat_at_s = now_s + REFRESH_S
            self._heartbeats.start(partial(self._beat, self._ids), partial(self._beaten, self._ids), self._not_beaten)

    # Leaders

    def forget(self, source: TopicIdPartition) -> None:
        del self.leaders[source]
        self.replaced.discard(source)

    def _found(self, topics: frozenset[str], found: _Found) -> None:
        metadata = found.metadata
        before = dict(self.leaders)
        for source in before:
            if source.topic_id in found.renamed:
                self._follow_replaced(source, found.renamed[source.topic_id])
            elif _is_replaced(source, metadata):
                self.forget(source)
            elif metadata.topic_id(source.topic) == source.topic_id:
                self.replaced.discard(source)  # the restore may have been cancelled
        for name, topic in metadata.topics.items():
            for partition in topic.partitions:
                self._maybe_follow(
                    TopicIdPartition(name, topic.topic_id, partition.partition_index), Leader(partition.leader_id, partition.leader_epoch)
                )
        self.changes += self.leaders != before
        ids = {name: metadata.topic_id(name) for name in topics}
        if ids != self._ids:
            self._ids = ids
            self._beat_at_s = 0.0
        is_whole = None not in ids.values() and len(metadata.leaders) == sum(map(metadata.count, metadata.topics))
        if is_whole:
            self._incomplete.reset()
        else:
            self._incomplete.fail(None, monotonic())
            self._find_at_s = min(self._find_at_s, self._incomplete.retry_at_s)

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

    def _not_found(self, error: Exception) -> None:
        self._report(error)
        self._find_at_s = 0.0

    # Heartbeats

    def _beat(self, ids: Mapping[str, bytes | None], client: Client) -> Exception | None:
        """Returns the error of the heartbeat, and raises that of the preparation."""
        if ids:
            self._prepare(client, ids)
        is_backing_off = self._heartbeats.backoff.lasting(monotonic()) is not None
        send = client.attempt if is_backing_off else client.retry
        try:
            send(partial(self._heartbeat, client, sorted(ids)))
        except (RefusedError, UnreachableError, OSError) as error:
            return error
        return None

    def _heartbeat(self, client: Client, topics: list[str]) -> None:
        if not topics and self._epoch == JOIN:
            return
        epoch = self._epoch if topics else LEAVE
        request = ShareGroupHeartbeatRequest(group_id=self._group, member_id=self._member, member_epoch=epoch, subscribed_topic_names=topics)
        answer = client.coordinator(self._group).ask(request, ShareGroupHeartbeatResponse)
        if answer.error_code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH) and epoch != JOIN:
            self._epoch = JOIN
            self._heartbeat(client, topics)
        elif answer.error_code != ErrorCode.GROUP_MAX_SIZE_REACHED:
            check(answer.error_code, f"heartbeat of group {self._group}", answer.error_message)
            self._epoch = max(answer.member_epoch, JOIN)

    def _beaten(self, ids: Mapping[str, bytes | None], error: Exception | None) -> None:
        readable = frozenset(one for one in ids.values() if one is not None)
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
        self._metadata_requests.withdraw()
        if self._is_leaving:
            self._heartbeats.collect()
            return self._heartbeats.free_at_s < inf
        if not self._heartbeats.withdraw():
            return False
        if self._epoch == JOIN:
            return True
        self._is_leaving = True
        self._heartbeats.start(partial(self._heartbeat, topics=[]), lambda _: None, lambda _: None)
        return False
