"""State and members of a group. Each type of group has a request of its own for that."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from chronik._kafka.client.assignors import read_assignment
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import consumer_group_describe, describe_groups, metadata, share_group_describe, streams_group_describe
from chronik._kafka.security.rights import UNKNOWN_TOPIC, Needs, on_group, on_topic

Row = dict[str, Any]

DEAD_VERSION = 5
"""Last version of DescribeGroups that describes an unknown group, or one of another type, as Dead."""


def describe_members(client: Client, group: str) -> Row | None:
    """Return `type`, `state`, `assignor` and `members` of a group of any type. None if it does not exist."""

    def attempt() -> Row | None:
        coordinator = client.coordinator(group)
        served = coordinator.versions()
        described = (describe(coordinator, group) for key, describe in _DESCRIBERS.items() if key in served)
        # A consumer group becomes a classic one when its last new member leaves, also between two of these requests.
        return next(filter(None, described), None) or _classic(coordinator, group)

    return client.retry(attempt)


def describe_share_members(client: Client, group: str) -> Row | None:
    """Do the same for a share group, with one request in place of three."""
    return client.retry(lambda: _share(client.coordinator(group), group))


def _member(member: Any, instance: str | None, protocol: str, tps: Iterable[TopicPartition]) -> Row:
    return {
        "member": member.member_id,
        "client": member.client_id,
        "host": member.client_host,
        "instance": instance,
        "protocol": protocol,
        "assignment": [{"topic": topic, "partition": number} for topic, number in sorted(tps)],
    }


def _needs(coordinator: Connection, group: str) -> Needs:
    """A broker also refuses a group whose members read a topic that the user may not describe."""
    return coordinator.access.needs(on_group(group, "describe"), on_topic(UNKNOWN_TOPIC, "describe"))


def _classic(coordinator: Connection, group: str) -> Row | None:
    found = coordinator.ask(describe_groups.DescribeGroupsRequest(groups=[group]), describe_groups.DescribeGroupsResponse, DEAD_VERSION).groups[0]
    check(found.error_code, f"group {group}", found.error_message, _needs(coordinator, group))
    if found.group_state == "Dead":
        return None
    members = [_member(one, one.group_instance_id, "classic", read_assignment(one.member_assignment)) for one in found.members]
    return {"state": found.group_state, "type": "classic", "assignor": found.protocol_data or None, "members": members}


def _consumer(coordinator: Connection, group: str) -> Row | None:
    request = consumer_group_describe.ConsumerGroupDescribeRequest(group_ids=[group])
    found = coordinator.ask(request, consumer_group_describe.ConsumerGroupDescribeResponse).groups[0]
    if found.error_code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
        return None
    check(found.error_code, f"group {group}", found.error_message, _needs(coordinator, group))
    members = [_member(one, one.instance_id, "consumer" if one.member_type else "classic", _places(one.assignment)) for one in found.members]
    return {"state": found.group_state, "type": "consumer", "assignor": found.assignor_name, "members": members}


def _share(coordinator: Connection, group: str) -> Row | None:
    request = share_group_describe.ShareGroupDescribeRequest(group_ids=[group])
    found = coordinator.ask(request, share_group_describe.ShareGroupDescribeResponse).groups[0]
    if found.error_code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
        return None
    check(found.error_code, f"group {group}", found.error_message, _needs(coordinator, group))
    members = [_member(one, None, "share", _places(one.assignment)) for one in found.members]
    return {"state": found.group_state, "type": "share", "assignor": found.assignor_name, "members": members}


def _streams(coordinator: Connection, group: str) -> Row | None:
    """A member's `assignment` has the input partitions of its active tasks."""
    request = streams_group_describe.StreamsGroupDescribeRequest(group_ids=[group])
    found = coordinator.ask(request, streams_group_describe.StreamsGroupDescribeResponse).groups[0]
    if found.error_code in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
        return None
    check(found.error_code, f"group {group}", found.error_message, _needs(coordinator, group))
    inputs = _task_inputs(coordinator, (found.topology.subtopologies or []) if found.topology is not None else [])
    members = []
    for one in found.members:
        active, standby = _task_names(one.assignment.active_tasks), _task_names(one.assignment.standby_tasks)
        endpoint = f"{one.user_endpoint.host}:{one.user_endpoint.port}" if one.user_endpoint is not None else None
        row = _member(one, one.instance_id, "streams", (tp for task in active for tp in inputs.get(task, ())))
        members.append(row | {"process": one.process_id, "endpoint": endpoint, "active_tasks": active, "standby_tasks": standby})
    return {"state": found.group_state, "type": "streams", "assignor": found.assignor_name, "members": members}


def _task_names(tasks: Iterable[streams_group_describe.TaskIds]) -> list[str]:
    return [f"{part.subtopology_id}_{number}" for part in tasks for number in part.partitions]


def _task_inputs(broker: Connection, parts: Iterable[streams_group_describe.Subtopology]) -> dict[str, list[TopicPartition]]:
    """Partitions by task name. The topics of a subtopology may differ in size."""
    readers = {name: part.subtopology_id for part in parts for name in (*part.source_topics, *(one.name for one in part.repartition_source_topics))}
    request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=name) for name in readers], allow_auto_topic_creation=False)
    inputs: dict[str, list[TopicPartition]] = {}
    for topic in broker.ask(request, metadata.MetadataResponse).topics:
        name = topic.name or ""
        for number in range(len(topic.partitions)):
            inputs.setdefault(f"{readers[name]}_{number}", []).append((name, number))
    return inputs


def _places(assignment: Any) -> list[TopicPartition]:
    return [(topic.topic_name, number) for topic in assignment.topic_partitions for number in topic.partitions]


_DESCRIBERS: dict[int, Callable[[Connection, str], Row | None]] = {
    describe_groups.DescribeGroupsRequest.api_key: _classic,
    consumer_group_describe.ConsumerGroupDescribeRequest.api_key: _consumer,
    share_group_describe.ShareGroupDescribeRequest.api_key: _share,
    streams_group_describe.StreamsGroupDescribeRequest.api_key: _streams,
}
