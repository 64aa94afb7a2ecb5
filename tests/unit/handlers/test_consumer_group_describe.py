"""ConsumerGroupDescribe (key 69)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.consumer_group_describe import ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse
from chronik._kafka.protocol._generated.list_groups import ListGroupsRequest, ListGroupsResponse
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from tests.unit.handlers.consumer_groups import beat
from tests.unit.handlers.group_world import stable_member

RIGHTS = [({"group_ids": ["g"]}, [(Operation.DESCRIBE, Resource.GROUP)])]


@pytest.mark.parametrize("version", [0, 1])
async def test_describes_only_consumer_groups(groups, client, version):
    stable_member(groups, client)
    epoch = beat(groups, client, group_id="new", server_assignor="range", rack_id="a").member_epoch
    request = ConsumerGroupDescribeRequest(group_ids=["new", "g", "none", ""])
    found, classic, missing, unnamed = (await client.acall(request, ConsumerGroupDescribeResponse, version)).groups
    assert (found.group_state, found.group_epoch, found.assignment_epoch, found.assignor_name) == ("Stable", epoch, epoch, "range")
    (member,) = found.members
    assert (member.member_id, member.rack_id, member.client_host, member.subscribed_topic_names) == ("m", "a", "/10.0.0.9", ["events"])
    assert [(one.topic_name, one.partitions) for one in member.assignment.topic_partitions] == [("events", [0, 1, 2])]
    assert classic.error_code == missing.error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert unnamed.error_code == ErrorCode.INVALID_GROUP_ID
    assert member.subscribed_topic_regex == ""


async def test_acls_hide_topics_from_patterns_and_descriptions(groups):
    groups.broker.change_image(users={"ann": {}})
    groups.enforce(Acl(Resource.GROUP, "g", Pattern.LITERAL, "User:ann", "*", Operation.READ, Permission.ALLOW))
    ann = groups.client("ann")
    assert beat(groups, ann, subscribed_topic_names=[], subscribed_topic_regex=".*").assignment.topic_partitions == []
    groups.clock.advance(1_000)
    assert beat(groups, groups.client("admin"), member_id="other").assignment.topic_partitions
    (found,) = (await ann.acall(ConsumerGroupDescribeRequest(group_ids=["g"]), ConsumerGroupDescribeResponse, 1)).groups
    assert (found.error_code, found.members) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, [])


async def test_groups_are_listed_by_type(groups, client):
    stable_member(groups, client)
    beat(groups, client, group_id="new")
    for kind, name in (("Classic", "g"), ("Consumer", "new")):
        listed = (await client.acall(ListGroupsRequest(types_filter=[kind]), ListGroupsResponse, 5)).groups
        assert [(one.group_id, one.group_type, one.protocol_type) for one in listed] == [(name, kind.lower(), "consumer")]
