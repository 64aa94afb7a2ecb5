"""Requests about a streams group."""

from dataclasses import replace

from broker.metadata.levels import GROUP_KINDS
from chronik._kafka.protocol._generated.streams_group_describe import StreamsGroupDescribeRequest, StreamsGroupDescribeResponse
from chronik._kafka.protocol._generated.streams_group_heartbeat import StreamsGroupHeartbeatResponse
from chronik._kafka.security.acls import Acl, Pattern, Permission
from tests.unit.coordinator.topologies import heartbeat_request, part, topology

COUNTING = topology(part(["events"], writes=["g-keys"]), part(reads={"g-keys": 0}, stores=["g-counts"]))


async def beat(groups, client, epoch=0, version=1, **fields):
    groups.broker.image = replace(groups.broker.image, feature_level=GROUP_KINDS, group_configs={"g": {"streams.initial.rebalance.delay.ms": "0"}})
    return await client.acall(heartbeat_request("m", epoch, COUNTING, **fields), StreamsGroupHeartbeatResponse, version)


def ann_may(groups, *rights):
    groups.broker.change_image(users={"ann": {}})
    groups.enforce(*(Acl(resource, name, Pattern.LITERAL, "User:ann", "*", operation, Permission.ALLOW) for operation, resource, name in rights))
    return groups.client("ann")


async def describe(client, version=1):
    request = StreamsGroupDescribeRequest(group_ids=["g"], include_topology_description=True)
    return (await client.acall(request, StreamsGroupDescribeResponse, version)).groups[0]
