"""Requests to the source of a mirror. None of them changes anything there. All methods raise SourceError, and none retries."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Self, TypeVar

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.builder import RESOURCE_TOPIC
from broker.metadata.mirrors import Mirror
from broker.metadata.operations.acls import AT_ONCE_MAX
from broker.mirror.bearer import BearerTokens
from broker.mirror.connection import Connection, SourceError, UnsupportedError, check_code
from chronik._base.address import split_address
from chronik._kafka.errors import ErrorCode
from chronik._kafka.gaps import Retained
from chronik._kafka.protocol._generated import describe_acls, describe_configs, describe_log_dirs, fetch, list_groups, list_offsets, offset_fetch
from chronik._kafka.protocol._generated import describe_share_group_offsets as shares
from chronik._kafka.protocol._generated import offset_for_leader_epoch as epochs
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from chronik._kafka.security.client_access import client_context

EARLIEST, LATEST = -2, -1
NO_TOPIC_ID = bytes(16)
TOPICS_PER_REQUEST = 50
SHARE = "share"
DETACHED = "the mirror was restored from a backup, and does not contact its source until: chronik mirror resume {}"
_CHECKS = (
    (MetadataRequest, 10, "has no topic ids, so a topic that is created again may go unnoticed"),
    (MetadataRequest, 7, "has no leader epochs, so a truncation is noticed only while the source is shorter than the copy"),
    (epochs.OffsetForLeaderEpochRequest, 2, "does not say where leader epochs end, so a truncation may go unnoticed"),
    (list_groups.ListGroupsRequest, 4, "does not list the states of groups, so running consumers are noticed only by their commits"),
    (offset_fetch.OffsetFetchRequest, 7, "does not show offsets that open transactions are about to commit"),
    (describe_configs.DescribeConfigsRequest, 1, "does not show the settings of topics, so the retention of this cluster applies after a promotion"),
)

Place = tuple[str, int]
"""A topic and the number of a partition."""
Topics = Mapping[str, MetadataResponseTopic]
Settings = Sequence[describe_configs.DescribeConfigsResourceResult]
_Item = TypeVar("_Item")


class Leader(NamedTuple):
    """Of a partition in the source. A broker refuses requests with another `epoch` or `topic_id` than its own."""

    broker: int
    epoch: int
    topic_id: bytes


class Committed(NamedTuple):
    """A group's offset in a partition, or -1. For a share group it is the first unfinished record."""

    offset: int
    metadata: str = ""
    error_code: int = 0
    lag: int = -1
    """A share group has so many unfinished records. It is -1 if the source does not tell."""


def leaders_of(topics: Iterable[MetadataResponseTopic]) -> dict[Place, Leader]:
    """`broker` is -1 for a partition without a leader."""
    return {
        (topic.name or "", partition.partition_index): Leader(partition.leader_id, partition.leader_epoch, bytes(topic.topic_id))
        for topic in topics
        for partition in topic.partitions
    }


def grouped_by_topic(items: Iterable[tuple[str, _Item]]) -> list[tuple[str, list[_Item]]]:
    """Keeps the order, in which a broker fills a fetch response."""
    found: list[tuple[str, list[_Item]]] = []
    for topic, item in items:
        if not found or found[-1][0] != topic:
            found.append((topic, []))
        found[-1][1].append(item)
    return found


class Source:
    """A context manager. Has up to two connections to each broker, so that other requests do not wait behind a fetch."""

    def __init__(self, mirror: Mirror) -> None:
        self._servers = [split_address(server) for server in mirror.servers]
        self._access = mirror.access
        self._refusal = DETACHED.format(mirror.name) if mirror.detached else ""
        self._tokens = BearerTokens(mirror.access)
        self._tls: ssl.SSLContext | None = None
        self._connections: dict[tuple[tuple[str, int], bool], Connection] = {}
        self._brokers: dict[int, tuple[str, int]] = {}
        self._answering = self._servers[0]
        self.cluster_id = mirror.cluster_id
        self.closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.closed = True
        while self._connections:
            self._connections.popitem()[1].close()

    def _at(self, address: tuple[str, int], fetching: bool = False) -> Connection:
        if self.closed:
            raise SourceError("the mirror was changed")
        if self._refusal:
            raise SourceError(self._refusal)
        if self._access.tls and self._tls is None:
            try:
                self._tls = client_context(self._access)
            except (OSError, ValueError) as error:
                raise SourceError(f"the certificates for the source cannot be used: {error}; check the stores and ssl.key.password") from error
        if (address, fetching) not in self._connections:
            self._connections[address, fetching] = Connection(address, self._access, self._tls, self._tokens)
        return self._connections[address, fetching]

    def broker(self, broker: int, fetching: bool = False) -> Connection:
        if broker not in self._brokers:
            raise SourceError("a partition has no leader in the source")
        return self._at(self._brokers[broker], fetching)

    def any_broker(self) -> Connection:
        return self._at(self._answering)

    def weaker_checks(self) -> list[str]:
        """Call it after `topics`."""
        return [f"the source {text}" for request, version, text in _CHECKS if not self.any_broker().knows(request, version)]

    async def topics(self, names: Iterable[str] | None = None) -> Topics:
        """These topics, or all, from the first broker that responds. Also updates the addresses of the brokers."""
        wanted = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        request = MetadataRequest(topics=wanted, allow_auto_topic_creation=False)
        reasons = []
        for address in dict.fromkeys((self._answering, *self._servers, *self._brokers.values())):
            try:
                found = await self._at(address).ask(request, MetadataResponse, 5, 12)
            except SourceError as error:
                reasons.append(str(error))
                continue
            if self.cluster_id and found.cluster_id != self.cluster_id:
                reasons.append(f"{address[0]}:{address[1]} belongs to cluster {found.cluster_id}, but the source is {self.cluster_id}")
                continue
            self.cluster_id, self._answering = found.cluster_id or "", address
            self._brokers = {broker.node_id: (broker.host, broker.port) for broker in found.brokers}
            return {topic.name or "": topic for topic in found.topics}
        raise SourceError("; ".join(dict.fromkeys(reasons[:3])))

    async def fetch(
        self, broker: int, wanted: Sequence[tuple[Place, Leader, int]], max_bytes: int, wait_ms: int, committed: bool = False
    ) -> dict[Place, fetch.PartitionData]:
        """Read from these offsets on, including transactions that are open or aborted. With `committed`, like such a consumer."""
        ids = {topic: leader.topic_id for (topic, _), leader, _ in wanted}
        partitions = (
            (topic, fetch.FetchPartition(partition=number, current_leader_epoch=leader.epoch, fetch_offset=offset, partition_max_bytes=max_bytes))
            for (topic, number), leader, offset in wanted
        )
        topics = [fetch.FetchTopic(topic=topic, topic_id=ids[topic], partitions=items) for topic, items in grouped_by_topic(partitions)]
        request = fetch.FetchRequest(max_wait_ms=wait_ms, min_bytes=1, isolation_level=int(committed), max_bytes=max_bytes, topics=topics)
        names = {topic_id: topic for topic, topic_id in ids.items()}
        found = await self.broker(broker, fetching=True).ask(request, fetch.FetchResponse, 6, 12 if NO_TOPIC_ID in names else 13)
        check_code(found.error_code, "a fetch")
        return {
            (topic.topic or names.get(bytes(topic.topic_id), ""), one.partition_index): one for topic in found.responses for one in topic.partitions
        }

    async def epoch_ends(self, broker: int, wanted: Sequence[tuple[Place, Leader, int]]) -> dict[Place, epochs.EpochEndOffset]:
        """Where these leader epochs end (KIP-320)."""
        partitions = (
            (topic, epochs.OffsetForLeaderPartition(partition=number, current_leader_epoch=leader.epoch, leader_epoch=epoch))
            for (topic, number), leader, epoch in sorted(wanted)
        )
        topics = [epochs.OffsetForLeaderTopic(topic=topic, partitions=items) for topic, items in grouped_by_topic(partitions)]
        request = epochs.OffsetForLeaderEpochRequest(replica_id=-1, topics=topics)
        found = await self.broker(broker).ask(request, epochs.OffsetForLeaderEpochResponse, 2, 4)
        return {(topic.topic, one.partition): one for topic in found.topics for one in topic.partitions}

    async def offsets(self, leaders: Mapping[Place, Leader], which: int) -> dict[Place, int]:
        """The log starts (EARLIEST) or the high watermarks (LATEST) of all these partitions."""
        return {place: one.offset for place, one in (await self._list_offsets(leaders, which)).items()}

    async def retained(self, leaders: Mapping[Place, Leader]) -> dict[Place, Retained]:
        """What retention has left of all these partitions."""
        return {place: Retained.of(one) for place, one in (await self._list_offsets(leaders, EARLIEST, include_intact=True)).items()}

    async def _list_offsets(
        self, leaders: Mapping[Place, Leader], which: int, include_intact: bool = False
    ) -> dict[Place, list_offsets.ListOffsetsPartitionResponse]:
        asked: dict[int, list[tuple[str, list_offsets.ListOffsetsPartition]]] = {}
        for (name, number), leader in sorted(leaders.items()):
            partition = list_offsets.ListOffsetsPartition(partition_index=number, current_leader_epoch=leader.epoch, timestamp=which)
            asked.setdefault(leader.broker, []).append((name, partition))
        offsets = {}
        for broker, partitions in asked.items():
            topics = [list_offsets.ListOffsetsTopic(name=name, partitions=items) for name, items in grouped_by_topic(partitions)]
            request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=topics, include_intact=include_intact)
            for topic in (await self.broker(broker).ask(request, list_offsets.ListOffsetsResponse, 1, 6)).topics:
                for one in topic.partitions:
                    check_code(one.error_code, f"the offsets of {topic.name}-{one.partition_index}")
                    offsets[topic.name, one.partition_index] = one
        if offsets.keys() != leaders.keys():
            raise SourceError("the source has returned the offsets of other partitions than the requested ones")
        return offsets

    async def settings(self, names: Sequence[str], kind: int = RESOURCE_TOPIC) -> list[describe_configs.DescribeConfigsResult]:
        """Of at most TOPICS_PER_REQUEST topics. Each result has its own error code."""
        resources = [describe_configs.DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None) for name in names]
        request = describe_configs.DescribeConfigsRequest(resources=resources)
        try:
            return (await self.any_broker().ask(request, describe_configs.DescribeConfigsResponse, 1, 4)).results
        except UnsupportedError:
            return [describe_configs.DescribeConfigsResult(resource_name=name) for name in names]

    async def sizes(self) -> dict[Place, int]:
        """Bytes of the largest replica of each partition."""
        sizes: dict[Place, int] = {}
        request = describe_log_dirs.DescribeLogDirsRequest(topics=None)
        for broker in list(self._brokers):
            found = await self.broker(broker).ask(request, describe_log_dirs.DescribeLogDirsResponse, 1, 4)
            check_code(found.error_code, "the sizes of partitions")
            for topic in (topic for directory in found.results for topic in directory.topics):
                for one in topic.partitions:
                    place = topic.name, one.partition_index
                    sizes[place] = max(sizes.get(place, 0), one.partition_size)
        return sizes

    async def groups(self, failures: list[str] | None = None) -> list[tuple[int, list_groups.ListedGroup]]:
        """All groups, each with its coordinator. If `failures` is given, it gets the errors of single brokers, and the others are still asked."""
        leaders = leaders_of((await self.topics([GROUPS_TOPIC])).values())  # none if this user may not see the topic
        groups = []
        for broker in sorted({leader.broker for leader in leaders.values()} or self._brokers):
            try:
                found = await self.broker(broker).ask(list_groups.ListGroupsRequest(), list_groups.ListGroupsResponse, 0, 5)
                check_code(found.error_code, "the list of groups")
                groups += [(broker, group) for group in found.groups]
            except SourceError as error:
                if failures is None:
                    raise
                failures.append(str(error))
        return groups

    async def committed(self, broker: int, group: list_groups.ListedGroup, stable: bool = False) -> dict[Place, Committed]:
        """The offsets of a group. With `stable`, one that an open transaction may change has the error UNSTABLE_OFFSET_COMMIT."""
        connection, what = self.broker(broker), f"the offsets of group {group.group_id}"
        if group.protocol_type == SHARE:
            asked = [shares.DescribeShareGroupOffsetsRequestGroup(group_id=group.group_id, topics=None)]
            response = await connection.ask(shares.DescribeShareGroupOffsetsRequest(groups=asked), shares.DescribeShareGroupOffsetsResponse, 0, 1)
            check_code(response.groups[0].error_code, what)
            starts = ((topic.topic_name, one) for topic in response.groups[0].topics for one in topic.partitions)
            return {(name, one.partition_index): Committed(one.start_offset, "", one.error_code, one.lag) for name, one in starts}
        request = offset_fetch.OffsetFetchRequest(group_id=group.group_id, topics=None, require_stable=stable)
        found = await connection.ask(request, offset_fetch.OffsetFetchResponse, 2, 7)
        if found.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
            check_code(found.error_code, what)
        offsets = ((topic.name, one) for topic in found.topics for one in topic.partitions)
        return {(name, one.partition_index): Committed(one.committed_offset, one.metadata or "", one.error_code) for name, one in offsets}

    async def coordinator(self, group: str) -> int:
        found = await self.any_broker().ask(FindCoordinatorRequest(key=group), FindCoordinatorResponse, 0, 3)
        check_code(found.error_code, f"the coordinator of group {group}")
        return found.node_id

    async def acls(self) -> tuple[Acl, ...]:
        request = describe_acls.DescribeAclsRequest(
            resource_type_filter=Resource.ANY,
            resource_name_filter=None,
            pattern_type_filter=Pattern.ANY,
            principal_filter=None,
            host_filter=None,
            operation=Operation.ANY,
            permission_type=Permission.ANY,
        )
        found = await self.any_broker().ask(request, describe_acls.DescribeAclsResponse, 1, 3)
        check_code(found.error_code, "its ACLs", found.error_message)
        if sum(len(resource.acls) for resource in found.resources) > AT_ONCE_MAX:
            raise SourceError(f"the source has more than {AT_ONCE_MAX} ACLs; omit --acls (or alter --no-acls), and add them with chronik acl")
        return tuple(
            Acl(on.resource_type, on.resource_name, on.pattern_type, acl.principal, acl.host, acl.operation, acl.permission_type)
            for on in found.resources
            for acl in on.acls
        )
