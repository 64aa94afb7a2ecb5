"""Builds topologies and heartbeats of streams groups."""

from broker.coordinator.groups.streams.heartbeat import task_ids
from broker.coordinator.groups.streams.member import Role
from chronik._kafka.protocol._generated.streams_group_heartbeat import (
    CopartitionGroup,
    KeyValue,
    StreamsGroupHeartbeatRequest,
    Subtopology,
    TopicInfo,
    Topology,
)


def part(sources=(), reads=None, writes=(), stores=(), joined=False):
    """`reads`: repartition topics with their fixed size, or 0."""
    reads = reads or {}
    together = CopartitionGroup(source_topics=list(range(len(sources))), repartition_source_topics=list(range(len(reads))))
    return Subtopology(
        source_topics=list(sources),
        repartition_source_topics=[TopicInfo(name=name, partitions=size) for name, size in reads.items()],
        repartition_sink_topics=list(writes),
        state_changelog_topics=[TopicInfo(name=name, topic_configs=[KeyValue(key="cleanup.policy", value="compact")]) for name in stores],
        copartition_groups=[together] if joined else [],
    )


def topology(*parts):
    return Topology(subtopologies=[one.replaced("subtopology_id", str(number)) for number, one in enumerate(parts)])


def heartbeat_request(member, epoch, runs, owned=None, **fields):
    defaults = {"group_id": "g", "member_id": member, "member_epoch": epoch}
    if epoch == 0:
        defaults |= {"topology": runs, "rebalance_timeout_ms": 20_000}
    if epoch == 0 or owned is not None:
        defaults |= {f"{role.name.lower()}_tasks": task_ids(owned or (), role) for role in Role}
    return StreamsGroupHeartbeatRequest(**defaults | fields)
