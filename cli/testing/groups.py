"""Settings, lag and assignment of the groups of a test cluster."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Any

from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.administration.group_members import DEAD_VERSION, describe_members
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from cli.testing.attempts import Attempt, retry
from cli.testing.clusters import Cluster

COMPLETE_ASSIGNORS = ("range", "roundrobin", "sticky", "cooperative-sticky")
"""Assignors of classic groups that give each subscribed partition to a member."""


def configure_group(cluster: Cluster, group: str, config: Mapping[str, str]) -> None:
    retry(cluster, f"settings of group {group!r}", lambda client: topics.change_settings(client, "group", group, config))


def group_lag(cluster: Cluster, group: str) -> int | None:
    def attempt(client: Attempt) -> int | None:
        try:
            partitions = groups.describe(client, group)["partitions"]
        except RefusedError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
                raise
            return None
        lags = [one["lag"] for one in partitions if one["end_offset"] != 0]
        return sum(lags) if partitions and None not in lags else None

    return retry(cluster, f"lag of group {group!r}", attempt)


def group_assignment(cluster: Cluster, group: str) -> dict[str, Any]:
    """`members`: the partitions of each, by member id. While the assignment is not complete, it is empty, and `reason` says why."""

    def attempt(client: Attempt) -> dict[str, Any]:
        found = describe_members(client, group)
        if found is None:
            return _incomplete("there is no such group")
        if found["state"] != "Stable":
            return _incomplete(f"its state is {found['state']}")
        members = {one["member"]: [(place["topic"], place["partition"]) for place in one["assignment"]] for one in found["members"]}
        assigned = {place for places in members.values() for place in places}
        if not assigned:
            return _incomplete("its members have no partitions; do their topics exist?")
        # A cooperative group is also stable between its two rounds, while the partitions that move have no owner.
        if found["type"] == "classic" and found["assignor"] in COMPLETE_ASSIGNORS:
            missing = _subscribed_partitions(client, group) - assigned
            if missing:
                return _incomplete(f"{len(missing)} partitions have no member, such as {min(missing)}")
        return {"members": members, "reason": ""}

    return retry(cluster, f"assignment of group {group!r}", attempt)


def _incomplete(reason: str) -> dict[str, Any]:
    return {"members": {}, "reason": reason}


def _subscribed_partitions(client: Attempt, group: str) -> set[TopicPartition]:
    found = client.coordinator(group).ask(DescribeGroupsRequest(groups=[group]), DescribeGroupsResponse, DEAD_VERSION).groups[0]
    if found.group_state != "Stable":
        raise RefusedError(f"group {group} has changed since it was described", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    names = {name for member in found.members for name in _subscribed_topics(member.member_metadata)}
    return {(topic.name or "", one.partition_index) for topic in client.metadata(names).topics for one in topic.partitions}


def _subscribed_topics(subscription: bytes) -> Iterator[str]:
    """The topics of a ConsumerProtocolSubscription. Ends at the first invalid byte: it comes from a client."""
    try:
        _, count = struct.unpack_from(">hi", subscription)
        position = 6
        for _ in range(count):
            (length,) = struct.unpack_from(">H", subscription, position)
            yield subscription[position + 2 : position + 2 + length].decode()
            position += 2 + length
    except struct.error, UnicodeDecodeError:
        return
