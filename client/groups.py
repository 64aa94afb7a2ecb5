"""Consumer groups: list, describe with lag, reset offsets, delete."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from broker.errors import ErrorCode
from broker.protocol._generated import delete_groups, describe_groups, list_groups, offset_commit, offset_fetch
from client.client import Client
from client.errors import RefusedError, check
from client.offsets import LATEST, Place, list_offsets

Row = dict[str, Any]

ONE_GROUP_VERSION = 7
"""Last version of OffsetFetch for a single group."""
BY_NAME_VERSION = 9
"""Last version of OffsetCommit with names of topics."""
OFFSETS_TOPIC = "__consumer_offsets"


def all_groups(client: Client) -> tuple[list[Row], list[int]]:
    """Groups with the broker that coordinates them, and the coordinators that do not respond: their groups are missing until others take over."""
    client.metadata([])
    found: list[Row] = []
    silent = []
    for node in sorted(client.brokers):
        listed = client.retry(lambda node=node: _groups_of(client, node))  # type: ignore[misc]
        if listed is None:
            silent.append(node)
            continue
        found += [
            {"group": group.group_id, "state": group.group_state or None, "type": group.group_type or "classic", "coordinator": node}
            for group in listed
        ]
    if silent:
        leaders = {partition.leader_id for partition in client.metadata([OFFSETS_TOPIC]).topics[0].partitions}
        silent = [node for node in silent if node in leaders]
    return sorted(found, key=lambda row: str(row["group"])), silent


def _groups_of(client: Client, node: int) -> list[list_groups.ListedGroup] | None:
    """The groups that a broker coordinates, None if it does not respond."""
    try:
        answer = client.broker(node).ask(list_groups.ListGroupsRequest(), list_groups.ListGroupsResponse)
    except OSError:
        client.forget()
        return None
    check(answer.error_code, f"groups of broker {node}")
    return answer.groups


def committed(client: Client, group: str, places: Iterable[Place] | None = None, node: int | None = None) -> dict[Place, int]:
    """Committed offsets of a group, of all partitions without `places`. `node`: its coordinator, if known."""
    topics: dict[str, offset_fetch.OffsetFetchRequestTopic] | None = None if places is None else {}
    for name, number in places or ():
        assert topics is not None
        topics.setdefault(name, offset_fetch.OffsetFetchRequestTopic(name=name)).partition_indexes.append(number)
    request = offset_fetch.OffsetFetchRequest(group_id=group, topics=None if topics is None else list(topics.values()))

    def attempt() -> dict[Place, int]:
        place = client.coordinator(group) if node is None else client.broker(node)
        answer = place.ask(request, offset_fetch.OffsetFetchResponse, ONE_GROUP_VERSION)
        check(answer.error_code, f"offsets of group {group}")
        found = {}
        for topic in answer.topics:
            for partition in topic.partitions:
                check(partition.error_code, f"offset of group {group} for {topic.name}-{partition.partition_index}")
                if partition.committed_offset >= 0:
                    found[topic.name, partition.partition_index] = partition.committed_offset
        return found

    return client.retry(attempt)


def _assigned(assignment: bytes) -> Iterator[Place]:
    """Partitions of a ConsumerProtocolAssignment: version, topics with partition numbers. Ends at the first invalid byte: it comes from a client."""
    try:
        _, count = struct.unpack_from(">hi", assignment)
        position = 6
        for _ in range(count):
            (length,) = struct.unpack_from(">h", assignment, position)
            name = assignment[position + 2 : position + 2 + length].decode()
            position += 2 + length
            (numbers,) = struct.unpack_from(">i", assignment, position)
            position += 4
            yield from ((name, number) for number in struct.unpack_from(f">{numbers}i", assignment, position))
            position += 4 * numbers
    except (struct.error, UnicodeDecodeError):
        return


def describe(client: Client, group: str) -> Row:
    """State, members, and the lag of each partition. Raises RefusedError if there is no such group.

    `members` is empty for groups of the new consumer protocol, which need a request that this client does not know.
    """
    request = describe_groups.DescribeGroupsRequest(groups=[group])

    def attempt() -> Row:
        found = client.coordinator(group).ask(request, describe_groups.DescribeGroupsResponse, 5).groups[0]
        check(found.error_code, f"group {group}", found.error_message)
        owners = {place: member for member in found.members for place in _assigned(member.member_assignment)}
        members = [
            {"member": member.member_id, "client": member.client_id, "host": member.client_host, "instance": member.group_instance_id}
            for member in found.members
        ]
        return {"group": group, "state": found.group_state, "type": "classic", "members": members, "owners": owners}

    row = client.retry(attempt)
    owners = row.pop("owners")
    offsets = committed(client, group)
    if row["state"] == "Dead" and not offsets:
        raise RefusedError(f"group {group}", ErrorCode.GROUP_ID_NOT_FOUND, "there is no such group; `kraft-ctl group list` shows those that exist")
    if row["state"] == "Dead":  # as groups of other types are described (KIP-848)
        listed = next((one for one in all_groups(client)[0] if one["group"] == group), {})
        row |= {"state": listed.get("state") or "Dead", "type": listed.get("type", "classic")}
    row["partitions"] = partitions = lags(client, offsets, owners)
    for partition in partitions:
        owner = owners.get((partition["topic"], partition["partition"]))
        partition["member"] = owner.member_id if owner is not None else None
        partition["client"] = owner.client_id if owner is not None else None
    row["lag"] = sum(partition["lag"] or 0 for partition in partitions)
    return row


def lags(client: Client, offsets: Mapping[Place, int], more: Iterable[Place] = ()) -> list[Row]:
    """Committed offset, end and lag of each partition. Those in `more` may have no committed offset. Partitions of deleted topics have no end."""
    places = sorted({*offsets, *more})
    existing = {
        (topic.name or "", partition.partition_index)
        for topic in (client.metadata({name for name, _ in places}).topics if places else ())
        for partition in topic.partitions
        if partition.leader_id in client.brokers
    }
    ends = list_offsets(client, {place: LATEST for place in places if place in existing})
    rows = []
    for place in places:
        offset, end = offsets.get(place), ends.get(place)
        lag = max(0, end - offset) if end is not None and offset is not None else None
        rows.append({"topic": place[0], "partition": place[1], "offset": offset, "end_offset": end, "lag": lag})
    return rows


def commit(client: Client, group: str, offsets: Mapping[Place, int]) -> None:
    """Commit offsets of a group without members."""
    topics: dict[str, offset_commit.OffsetCommitRequestTopic] = {}
    for (name, number), offset in offsets.items():
        one = offset_commit.OffsetCommitRequestPartition(partition_index=number, committed_offset=offset)
        topics.setdefault(name, offset_commit.OffsetCommitRequestTopic(name=name)).partitions.append(one)
    request = offset_commit.OffsetCommitRequest(group_id=group, topics=list(topics.values()))

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, offset_commit.OffsetCommitResponse, BY_NAME_VERSION)
        for topic in answer.topics:
            for partition in topic.partitions:
                why = "a consumer has joined the group; stop it first" if partition.error_code == ErrorCode.UNKNOWN_MEMBER_ID else None
                check(partition.error_code, f"change the offset of group {group} for {topic.name}-{partition.partition_index}", why)

    client.retry(attempt)


def delete(client: Client, group: str) -> None:
    """Delete a group with its offsets. It must have no members."""
    request = delete_groups.DeleteGroupsRequest(groups_names=[group])

    def attempt() -> None:
        answer = client.coordinator(group).ask(request, delete_groups.DeleteGroupsResponse).results[0]
        why = {
            ErrorCode.NON_EMPTY_GROUP: "it has members; stop its consumers first",
            ErrorCode.GROUP_ID_NOT_FOUND: "there is no such group; `kraft-ctl group list` shows those that exist",
        }
        check(answer.error_code, f"delete group {group}", why.get(ErrorCode(answer.error_code)) if answer.error_code in why else None)

    client.retry(attempt, repeatable=False)


def of_topic(client: Client, topic: str, partitions: list[int]) -> tuple[list[Row], list[int]]:
    """Groups with committed offsets of a topic, with their lag; and the brokers that do not respond."""
    found, silent = all_groups(client)
    places = [(topic, number) for number in partitions]
    rows = []
    for group in found:
        offsets = committed(client, group["group"], places, group["coordinator"])
        if offsets:
            lag = sum(row["lag"] or 0 for row in lags(client, offsets))
            rows.append({"group": group["group"], "state": group["state"], "lag": lag})
    return rows, silent
