"""The start offsets and the lag of share groups."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import UnsupportedApiError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.protocol._generated import delete_share_group_offsets as delete
from chronik._kafka.protocol._generated import describe_share_group_offsets as describe
from chronik._kafka.security.rights import on_group, on_topic


class Position(NamedTuple):
    """`offset`: of the first unfinished record. `lag`: the number of unfinished ones, None if the broker does not tell.

    `due`: those of them that wait for a member, and are neither delayed nor locked. Only Chronik tells, from 0.5.0 on.
    """

    offset: int
    lag: int | None
    due: int | None = None


def positions(client: Client, group: str) -> dict[TopicPartition, Position]:
    """Of the partitions that the group has begun to read, and of those whose records are its jobs before that."""
    request = describe.DescribeShareGroupOffsetsRequest(groups=[describe.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=None)])
    request.include_due = True

    def attempt() -> dict[TopicPartition, Position]:
        answer = client.coordinator(group).ask(request, describe.DescribeShareGroupOffsetsResponse).groups[0]
        check(answer.error_code, f"offsets of group {group}", answer.error_message, client.access.needs(on_group(group, "describe")))
        found = {}
        for topic in answer.topics:
            for one in topic.partitions:
                check(one.error_code, f"offset of group {group} for {topic.topic_name}-{one.partition_index}", one.error_message)
                if one.start_offset >= 0:
                    lag, due = (count if count >= 0 else None for count in (one.lag, one.due))
                    found[topic.topic_name, one.partition_index] = Position(one.start_offset, lag, due)
        return found

    return client.retry(attempt)


def has_jobs(client: Client, group: str) -> bool:
    """Whether any partition has jobs for the group, or may get some. The group need not exist."""
    try:
        return bool(positions(client, group))
    except UnsupportedApiError:
        return False


def forget_topic(client: Client, group: str, topic: str) -> bool:
    """Drop the group's jobs of a topic that no member reads. Returns whether the group has had the topic."""
    request = delete.DeleteShareGroupOffsetsRequest(group_id=group, topics=[delete.DeleteShareGroupOffsetsRequestTopic(topic_name=topic)])

    def attempt() -> bool:
        answer = client.coordinator(group).ask(request, delete.DeleteShareGroupOffsetsResponse)
        result = answer if answer.error_code else answer.responses[0]
        if result.error_code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
            return False
        needs = client.access.needs(on_group(group, "delete"), on_topic(topic, "read"))
        check(result.error_code, f"take topic {topic} out of group {group}", result.error_message, needs)
        return True

    return client.retry(attempt, repeatable=False)


def reset(client: Client, group: str, offsets: Mapping[TopicPartition, int], keeps_unfinished: bool = False) -> None:
    """Let a group without members begin again at these offsets. Creates a missing group.

    `keeps_unfinished`: its jobs before them stay. Brokers other than Chronik 0.7.0 or later ignore that.
    """
    topics: dict[str, alter.AlterShareGroupOffsetsRequestTopic] = {}
    for (name, number), offset in offsets.items():
        topic = topics.setdefault(name, alter.AlterShareGroupOffsetsRequestTopic(topic_name=name))
        topic.partitions.append(alter.AlterShareGroupOffsetsRequestPartition(partition_index=number, start_offset=offset))
    request = alter.AlterShareGroupOffsetsRequest(group_id=group, topics=list(topics.values()), keeps_unfinished=keeps_unfinished)

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, alter.AlterShareGroupOffsetsResponse)
        check(answer.error_code, f"change the offsets of group {group}", answer.error_message, client.access.needs(on_group(group, "read")))
        for result in answer.responses:
            needs = client.access.needs(on_topic(result.topic_name, "read"))
            for one in result.partitions:
                check(one.error_code, f"change the offset of group {group} for {result.topic_name}-{one.partition_index}", one.error_message, needs)

    client.retry(attempt)
