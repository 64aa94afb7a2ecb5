"""Consumer groups: list, describe with lag, reset offsets, delete."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets, offsets_from_time
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import Cause, ClientError, RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import delete_groups, list_groups, offset_commit, offset_delete, offset_fetch
from chronik._kafka.security.rights import on_group, on_topic

Row = dict[str, Any]

ONE_GROUP_VERSION = 7
"""Last version of OffsetFetch for a single group."""
BY_NAME_VERSION = 9
"""Last version of OffsetCommit with names of topics."""
OFFSETS_TOPIC = "__consumer_offsets"
_NO_GROUP = "there is no such group"


class Committed(NamedTuple):
    offset: int
    metadata: str = ""


class NoOffsetError(ClientError, ValueError):
    """An offset cannot be moved, because the group has none."""


def all_groups(client: Client, with_protocol: bool = False) -> tuple[list[Row], list[int]]:
    """Groups with the broker that coordinates them, and the coordinators that do not respond: their groups are missing until others take over."""
    client.metadata([])
    nodes = sorted(client.brokers)
    found, silent = _list_at(client, nodes, with_protocol)
    if silent:
        leaders = {partition.leader_id for partition in client.metadata([OFFSETS_TOPIC]).topics[0].partitions}
        others = [node for node in nodes if node not in silent]
        found, newly_silent = _list_at(client, others, with_protocol)  # they may have taken over since they were asked
        silent = [node for node in sorted(silent + newly_silent) if node in leaders]
    return sorted(found, key=lambda row: str(row["group"])), silent


def _list_at(client: Client, nodes: list[int], with_protocol: bool) -> tuple[list[Row], list[int]]:
    """Return the groups of these brokers, and the brokers that do not respond."""
    found: list[Row] = []
    silent = []
    for node in nodes:
        listed = client.retry(lambda node=node: _groups_of(client, node))  # type: ignore[misc]
        if listed is None:
            silent.append(node)
            continue
        found += [
            {"group": group.group_id, "state": group.group_state or None, "type": group.group_type or "classic", "coordinator": node}
            | ({"protocol_type": group.protocol_type} if with_protocol else {})
            for group in listed
        ]
    return found, silent


def _groups_of(client: Client, node: int) -> list[list_groups.ListedGroup] | None:
    """The groups that a broker coordinates, None if it does not respond."""
    try:
        answer = client.leader_in(node, OFFSETS_TOPIC).ask(list_groups.ListGroupsRequest(), list_groups.ListGroupsResponse)
    except OSError:
        return None
    check(answer.error_code, f"groups of broker {node}")
    return answer.groups


def committed(
    client: Client, group: str, tps: Iterable[TopicPartition] | None = None, node: int | None = None, stable: bool = False
) -> dict[TopicPartition, int]:
    """Committed offsets of a group, of all partitions without `tps`. `node`: its coordinator, if known. `stable` waits for transactions."""
    return {tp: one.offset for tp, one in committed_with_metadata(client, group, tps, node, stable).items()}


def committed_with_metadata(
    client: Client, group: str, tps: Iterable[TopicPartition] | None = None, node: int | None = None, stable: bool = False
) -> dict[TopicPartition, Committed]:
    topics: dict[str, offset_fetch.OffsetFetchRequestTopic] | None = None if tps is None else {}
    for name, number in tps or ():
        assert topics is not None
        topics.setdefault(name, offset_fetch.OffsetFetchRequestTopic(name=name)).partition_indexes.append(number)
    request = offset_fetch.OffsetFetchRequest(group_id=group, topics=None if topics is None else list(topics.values()), require_stable=stable)

    def attempt() -> dict[TopicPartition, Committed]:
        connection = client.coordinator(group) if node is None else client.broker(node)
        answer = connection.ask(request, offset_fetch.OffsetFetchResponse, ONE_GROUP_VERSION)
        check(answer.error_code, f"offsets of group {group}", needs=client.access.needs(on_group(group, "describe")))
        found = {}
        for topic in answer.topics:
            for partition in topic.partitions:
                needs = client.access.needs(on_group(group, "describe"), on_topic(topic.name, "describe"))
                check(partition.error_code, f"offset of group {group} for {topic.name}-{partition.partition_index}", needs=needs)
                if partition.committed_offset >= 0:
                    found[topic.name, partition.partition_index] = Committed(partition.committed_offset, partition.metadata or "")
        return found

    return client.retry(attempt)


def describe(client: Client, group: str) -> Row:
    """State, members, and the lag of each partition, for a group of any type. Raises RefusedError if there is no such group.

    Topics that the user may not describe are left out. If a member reads one, brokers show no member, and `members_hidden` says so.
    """
    try:
        found = describe_members(client, group) or _listed(client, group)
        found["members_hidden"] = False
    except RefusedError as error:
        if error.code != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise
        found = _listed(client, group)
        found["members_hidden"] = True
    row = {"group": group, **found}
    owners: dict[TopicPartition, list[Row]] = {}
    for member in row["members"]:
        for one in member["assignment"]:
            owners.setdefault((one["topic"], one["partition"]), []).append(member)
    partitions = _share_lags(client, group, owners) if row["type"] == "share" else lags(client, committed(client, group), owners)
    row["partitions"] = partitions
    for partition in partitions:
        members = owners.get((partition["topic"], partition["partition"]))
        partition["member"] = ",".join(member["member"] for member in members) if members else None
        partition["client"] = ",".join(sorted({member["client"] for member in members})) if members else None
    row["lag"] = sum(partition["lag"] or 0 for partition in partitions)
    return row


def _share_lags(client: Client, group: str, more: Iterable[TopicPartition]) -> list[Row]:
    """Finished records behind the start offset are no lag."""
    found = share_groups.positions(client, group)
    rows = lags(client, {tp: position.offset for tp, position in found.items()}, more)
    for row in rows:
        if (position := found.get((row["topic"], row["partition"]))) is not None:
            row["lag"] = position.lag
    return rows


def _listed(client: Client, group: str) -> Row:
    """For a group that this client or user cannot describe, and for a share group that has jobs before its first member."""
    for one in all_groups(client)[0]:
        if one["group"] == group:
            return {"state": one["state"] or "Dead", "type": one["type"], "assignor": None, "members": []}
    if share_groups.has_jobs(client, group):
        return {"state": "Empty", "type": "share", "assignor": None, "members": []}
    raise RefusedError(f"group {group}", ErrorCode.GROUP_ID_NOT_FOUND, _NO_GROUP, Cause.NO_GROUP)


def lags(client: Client, offsets: Mapping[TopicPartition, int], more: Iterable[TopicPartition] = (), isolation: int = 0) -> list[Row]:
    """Committed offset, end and lag of each partition. Those in `more` may have no committed offset. Partitions of deleted topics have no end."""
    tps = sorted({*offsets, *more})
    existing = client.snapshot({name for name, _ in tps}).leaders if tps else {}
    ends = list_offsets(client, {tp: LATEST for tp in tps if tp in existing}, isolation)
    rows = []
    for tp in tps:
        offset, end = offsets.get(tp), ends.get(tp)
        lag = max(0, end - offset) if end is not None and offset is not None else None
        rows.append({"topic": tp[0], "partition": tp[1], "offset": offset, "end_offset": end, "lag": lag})
    return rows


def new_offsets(client: Client, current: Mapping[TopicPartition, int | None], way: str, value: int = 0) -> dict[TopicPartition, int]:
    """The offsets after a reset, within what each partition has. `way`: earliest, latest, time (in ms), offset or by. Raises NoOffsetError."""
    if way == "time":
        return offsets_from_time(client, current, value)
    first, end = (list_offsets(client, dict.fromkeys(current, which)) for which in (EARLIEST, LATEST))
    if way == "earliest":
        return first
    if way == "latest":
        return end
    if way == "by":
        missing = [f"{topic}-{partition}" for (topic, partition), offset in current.items() if offset is None]
        if missing:
            raise NoOffsetError(f"the group has no offset of {', '.join(missing)} that could be moved by {value}")
    wanted = {tp: value if way == "offset" else (offset or 0) + value for tp, offset in current.items()}
    return {tp: min(max(offset, first[tp]), end[tp]) for tp, offset in wanted.items()}


def commit(client: Client, group: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Set the offsets of a group without members."""
    try:
        _commit(client, group, offsets)
    except RefusedError as error:
        if error.code != ErrorCode.GROUP_ID_NOT_FOUND or (describe_members(client, group) or {}).get("type") != "share":
            raise
        share_groups.reset(client, group, offsets)


def _commit(client: Client, group: str, offsets: Mapping[TopicPartition, int]) -> None:
    topics: dict[str, offset_commit.OffsetCommitRequestTopic] = {}
    for (name, number), offset in offsets.items():
        one = offset_commit.OffsetCommitRequestPartition(partition_index=number, committed_offset=offset)
        topics.setdefault(name, offset_commit.OffsetCommitRequestTopic(name=name)).partitions.append(one)
    request = offset_commit.OffsetCommitRequest(group_id=group, topics=list(topics.values()))

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, offset_commit.OffsetCommitResponse, BY_NAME_VERSION)
        for topic in answer.topics:
            needs = client.access.needs(on_group(group, "read"), on_topic(topic.name, "read"))
            for partition in topic.partitions:
                why = "a consumer has joined the group; stop it first" if partition.error_code == ErrorCode.UNKNOWN_MEMBER_ID else None
                check(partition.error_code, f"change the offset of group {group} for {topic.name}-{partition.partition_index}", why, needs=needs)

    client.retry(attempt)


def delete(client: Client, group: str) -> None:
    """Delete a group with its offsets. It must have no members."""
    request = delete_groups.DeleteGroupsRequest(groups_names=[group])

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, delete_groups.DeleteGroupsResponse).results[0]
        if answer.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
            raise RefusedError(f"delete group {group}", answer.error_code, _NO_GROUP, Cause.NO_GROUP)
        why = "it has members; stop its consumers first" if answer.error_code == ErrorCode.NON_EMPTY_GROUP else answer.error_message
        check(answer.error_code, f"delete group {group}", why, needs=client.access.needs(on_group(group, "delete")))

    client.retry(attempt, repeatable=False)


def delete_offsets(client: Client, group: str, topic: str, numbers: Iterable[int]) -> None:
    """For a consumer group. No member may read the topic."""
    partitions = [offset_delete.OffsetDeleteRequestPartition(partition_index=number) for number in numbers]
    request = offset_delete.OffsetDeleteRequest(group_id=group, topics=[offset_delete.OffsetDeleteRequestTopic(name=topic, partitions=partitions)])
    what = f"take topic {topic} out of group {group}"
    needs = client.access.needs(on_group(group, "delete"), on_topic(topic, "read"))

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, offset_delete.OffsetDeleteResponse)
        check(answer.error_code, what, needs=needs)
        for one in answer.topics[0].partitions:
            check(one.error_code, what, needs=needs)

    client.retry(attempt)


def of_topic(client: Client, topic: str, partitions: list[int]) -> tuple[list[Row], list[int]]:
    """Groups with committed offsets of a topic, with their lag; and the brokers that do not respond."""
    found, silent = all_groups(client)
    tps = [(topic, number) for number in partitions]
    rows = []
    for group in found:
        if group["type"] == "share":
            behind = [position.lag for tp, position in share_groups.positions(client, group["group"]).items() if tp[0] == topic]
        else:
            offsets = committed(client, group["group"], tps, group["coordinator"])
            behind = [row["lag"] for row in lags(client, offsets)] if offsets else []
        if behind:
            lag = sum(filter(None, behind))
            rows.append({"group": group["group"], "state": group["state"], "lag": lag})
    return rows, silent
