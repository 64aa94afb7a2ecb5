"""Consumer groups, their members, and their lag."""

from __future__ import annotations

import re
from typing import Any

from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.group_members import DEAD_VERSION, describe_members
from chronik._kafka.client.errors import RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from gateway.rest.errors import Code, RestError
from gateway.rest.v3.calls import CLUSTER, Call, Resource, only, route

_GROUP = CLUSTER + "/consumer-groups/{group}"
_ASSIGNMENTS = _GROUP + "/consumers/{consumer}/assignments"
_PLACE = "/{topic}/partitions/{partition:int}"
_TYPES = ("classic", "consumer")
_READ_COMMITTED = 1
_NOBODY = {"member": "", "instance": None, "client": ""}

Row = dict[str, Any]


def _describe(call: Call, group: str) -> Row:
    found = describe_members(call.client, group)
    if found is None or found["type"] not in _TYPES:
        raise RestError(Code.NOT_FOUND, f"Consumer group {group} not found")
    return found


def _shown(call: Call, listed: Row, found: Row) -> Resource:
    group = listed["group"]
    path = "consumer-groups", group
    return call.resource(
        "ConsumerGroup",
        path,
        f"/consumer-group={group}",
        consumer_group_id=group,
        is_simple=found["type"] == "classic" and not listed["protocol_type"],
        partition_assignor=found["assignor"] or "",
        state=re.sub(r"(?<=[a-z])(?=[A-Z])", "_", found["state"]).upper(),
        type=found["type"].upper(),
        is_mixed_consumer_group=found["type"] == "consumer" and any(one["protocol"] == "classic" for one in found["members"]),
        coordinator=call.link("brokers", listed["coordinator"]),
        consumers=call.link(*path, "consumers"),
        lag_summary=call.link(*path, "lag-summary"),
    )


def _listed(call: Call) -> list[Row]:
    """Never a part of the groups."""

    def attempt() -> list[Row]:
        rows, silent = groups.all_groups(call.client, with_protocol=True)
        if silent:
            raise RefusedError("list the groups", ErrorCode.COORDINATOR_NOT_AVAILABLE, f"the brokers {silent} do not respond")
        return [row for row in rows if row["type"].lower() in _TYPES]

    return call.client.retry(attempt)


def _list(call: Call) -> Resource:
    described = ((row, describe_members(call.client, row["group"])) for row in _listed(call))
    return call.collection("ConsumerGroup", ("consumer-groups",), (_shown(call, row, found) for row, found in described if found is not None))


def _get(call: Call, group: str) -> Resource:
    def as_listed() -> Row:
        coordinator = call.client.find_coordinator(group).node_id
        classic = call.client.broker(coordinator).ask(DescribeGroupsRequest(groups=[group]), DescribeGroupsResponse, DEAD_VERSION).groups[0]
        check(classic.error_code, f"group {group}")
        return {"group": group, "coordinator": coordinator, "protocol_type": classic.protocol_type}

    found = _describe(call, group)
    return _shown(call, call.client.retry(as_listed), found)


def _consumers(call: Call, group: str) -> Resource:
    path = "consumer-groups", group, "consumers"
    consumers = (
        call.resource(
            "Consumer",
            (*path, one["member"]),
            f"/consumer-group={group}/consumer={one['member']}",
            consumer_group_id=group,
            consumer_id=one["member"],
            instance_id=one["instance"],
            client_id=one["client"],
            assignments=call.link(*path, one["member"], "assignments"),
        )
        for one in _describe(call, group)["members"]
    )
    return call.collection("Consumer", path, consumers)


def _consumer(call: Call, group: str, consumer: str) -> Resource:
    return only(_consumers(call, group), f"Consumer {consumer}", consumer_id=consumer)


def _assignments(call: Call, group: str, consumer: str) -> Resource:
    members = {one["member"]: one for one in _describe(call, group)["members"]}
    if consumer not in members:
        raise RestError(Code.NOT_FOUND, f"Consumer {consumer} not found in the group {group}")
    path = "consumer-groups", group, "consumers", consumer, "assignments"
    assignments = (
        call.resource(
            "ConsumerAssignment",
            (*path, one["topic"], "partitions", one["partition"]),
            f"/consumer-group={group}/consumer={consumer}/assignment={one['topic']}/partition={one['partition']}",
            consumer_group_id=group,
            consumer_id=consumer,
            topic_name=one["topic"],
            partition_id=one["partition"],
            partition=call.link("topics", one["topic"], "partitions", one["partition"]),
            lag=call.link("consumer-groups", group, "lags", one["topic"], "partitions", one["partition"]),
        )
        for one in members[consumer]["assignment"]
    )
    return call.collection("ConsumerAssignment", path, assignments)


def _assignment(call: Call, group: str, consumer: str, topic: str, partition: int) -> Resource:
    return only(_assignments(call, group, consumer), f"Assignment {topic}-{partition}", topic_name=topic, partition_id=partition)


def _lags(call: Call, group: str) -> Resource:
    """Of the partitions with a committed offset, the largest first. Records of open transactions are no lag."""
    owners = {(one["topic"], one["partition"]): member for member in _describe(call, group)["members"] for one in member["assignment"]}
    rows = groups.lags(call.client, _offsets(call, group), isolation=_READ_COMMITTED)
    if not rows:
        raise RestError(Code.NOT_FOUND, f"Consumer group {group} has no committed offsets")
    lags = [_shown_lag(call, group, row, owners.get((row["topic"], row["partition"]), _NOBODY)) for row in rows]
    lags.sort(key=lambda one: (-one["lag"], one["topic_name"], one["partition_id"]))
    return call.collection("ConsumerLag", ("consumer-groups", group, "lags"), lags)


def _offsets(call: Call, group: str) -> dict[TopicPartition, int]:
    """Without those of deleted topics, which a coordinator keeps for a while."""
    offsets = groups.committed(call.client, group)
    topics = call.client.metadata({topic for topic, _ in offsets}).topics if offsets else []
    deleted = {topic.name for topic in topics if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    return {tp: offset for tp, offset in offsets.items() if tp[0] not in deleted}


def _shown_lag(call: Call, group: str, row: Row, owner: Row) -> Resource:
    topic = row["topic"]
    number = row["partition"]
    if row["lag"] is None:
        raise RestError(Code.RETRIABLE, f"The lag is not known, because {topic}-{number} has no leader; try again")
    return call.resource(
        "ConsumerLag",
        ("consumer-groups", group, "lags", topic, "partitions", number),
        f"/consumer-group={group}/lag={topic}/partition={number}",
        consumer_group_id=group,
        topic_name=topic,
        partition_id=number,
        consumer_id=owner["member"],
        instance_id=owner["instance"],
        client_id=owner["client"],
        current_offset=row["offset"],
        log_end_offset=row["end_offset"],
        lag=row["lag"],
    )


def _lag(call: Call, group: str, topic: str, partition: int) -> Resource:
    return only(_lags(call, group), f"Lag of {topic}-{partition}", topic_name=topic, partition_id=partition)


def _lag_summary(call: Call, group: str) -> Resource:
    lags = _lags(call, group)["data"]
    worst = max(lags, key=lambda one: one["lag"])
    return call.resource(
        "ConsumerGroupLagSummary",
        ("consumer-groups", group, "lag-summary"),
        f"/consumer-group={group}/lag-summary",
        consumer_group_id=group,
        **{f"max_lag_{name}": worst[name] for name in ("consumer_id", "instance_id", "client_id", "topic_name", "partition_id")},
        max_lag=worst["lag"],
        total_lag=sum(one["lag"] for one in lags),
        max_lag_consumer=call.link("consumer-groups", group, "consumers", worst["consumer_id"]),
        max_lag_partition=call.link("topics", worst["topic_name"], "partitions", worst["partition_id"]),
    )


routes = [
    route("GET", CLUSTER + "/consumer-groups", _list),
    route("GET", _GROUP, _get),
    route("GET", _GROUP + "/consumers", _consumers),
    route("GET", _GROUP + "/consumers/{consumer}", _consumer),
    route("GET", _ASSIGNMENTS, _assignments),
    route("GET", _ASSIGNMENTS + _PLACE, _assignment),
    route("GET", _GROUP + "/lags", _lags),
    route("GET", _GROUP + "/lags" + _PLACE, _lag),
    route("GET", _GROUP + "/lag-summary", _lag_summary),
]
