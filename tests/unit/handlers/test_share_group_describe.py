"""ShareGroupDescribe (KIP-932)."""

import pytest

from broker.metadata.levels import GROUP_KINDS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.share_group_describe import ShareGroupDescribeRequest, ShareGroupDescribeResponse
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.unit.handlers.group_world import GroupWorld

pytestmark = pytest.mark.area("jobs")

RIGHTS = [({"group_ids": ["g"]}, [(Operation.DESCRIBE, Resource.GROUP)])]


async def test_members_are_shown_to_those_who_may_see_their_topics():
    world, request = GroupWorld(), ShareGroupDescribeRequest(group_ids=["g", "none"])
    world.broker.change_image(feature_level=GROUP_KINDS)
    join = ShareGroupHeartbeatRequest(group_id="g", member_id="m", rack_id="r", subscribed_topic_names=["events"])
    await world.client().acall(join, ShareGroupHeartbeatResponse, 1)
    group, missing = (await world.client().acall(request, ShareGroupDescribeResponse, 1)).groups
    (member,) = group.members
    assert (group.group_state, member.rack_id, member.assignment.topic_partitions[0].partitions) == ("Stable", "r", [0, 1, 2])
    assert missing.error_code == ErrorCode.GROUP_ID_NOT_FOUND
    world.broker.change_image(users={"ann": {}})
    world.enforce(Acl(Resource.GROUP, "g", Pattern.LITERAL, "User:ann", "*", Operation.DESCRIBE, Permission.ALLOW))
    hidden = (await world.client("ann").acall(request, ShareGroupDescribeResponse, 1)).groups[0]
    assert (hidden.error_code, hidden.members) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, [])
