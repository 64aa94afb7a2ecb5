"""ConsumerGroupHeartbeat (key 68)."""

from dataclasses import replace

import pytest

from broker.metadata.levels import GROUP_KINDS
from broker.settings import broker_settings
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol._generated.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from chronik._kafka.protocol._generated.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse
from chronik._kafka.protocol._generated.streams_group_heartbeat import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse
from chronik._kafka.security.acls import Operation, Resource
from tests.unit.handlers.consumer_groups import JOIN, beat
from tests.unit.handlers.group_world import EVENTS_ID, commit

RIGHTS = [({"group_id": "g", "subscribed_topic_names": ["events"]}, [(Operation.READ, Resource.GROUP), (Operation.DESCRIBE, Resource.TOPIC)])]


@pytest.mark.parametrize(("version", "member_id"), [(0, ""), (1, "m")])
def test_the_first_member_gets_all_partitions_at_once(groups, client, version, member_id):
    joined = beat(groups, client, version, member_id=member_id)
    assert [(one.topic_id, one.partitions) for one in joined.assignment.topic_partitions] == [(EVENTS_ID, [0, 1, 2])]
    assert joined.heartbeat_interval_ms == 5000
    assert commit(client, generation=joined.member_epoch, member_id=joined.member_id) == 0


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"group_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_id": "m" * 256}, ErrorCode.INVALID_REQUEST),
        ({"instance_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -2}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -3}, ErrorCode.INVALID_REQUEST),
        ({"rebalance_timeout_ms": -1}, ErrorCode.INVALID_REQUEST),
        ({"subscribed_topic_names": None}, ErrorCode.INVALID_REQUEST),
        ({"topic_partitions": None}, ErrorCode.INVALID_REQUEST),
        ({"server_assignor": "sticky"}, ErrorCode.UNSUPPORTED_ASSIGNOR),
        ({"subscribed_topic_regex": "(a"}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"subscribed_topic_regex": ".{1000}" * 3}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"member_epoch": 4}, ErrorCode.UNKNOWN_MEMBER_ID),
    ],
)
def test_a_bad_request_leaves_no_group(groups, client, fields, code):
    response = beat(groups, client, **fields)
    assert response.error_code == code and response.error_message
    assert (groups.log.end_offset, list(groups.log.shard.machine.list_groups())) == (0, [])


def is_advertised(client):
    return any(one.api_key == 68 for one in client.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys)


def test_protocols_can_be_switched_off(groups, client):
    assert is_advertised(client)
    groups.broker.settings = broker_settings({"group.coordinator.rebalance.protocols": "classic"})
    for response in (beat(groups, client), client.call(StreamsGroupHeartbeatRequest(group_id="g"), StreamsGroupHeartbeatResponse, 1)):
        assert response.error_code == ErrorCode.UNSUPPORTED_VERSION and "rebalance.protocols" in response.error_message
    assert groups.log.end_offset == 0 and not is_advertised(client)


def test_nothing_is_written_while_a_node_is_older(groups, client):
    image = groups.broker.image
    groups.broker.image = replace(image, brokers={**image.brokers, 2: replace(image.brokers[2], feature_level=GROUP_KINDS - 1)})
    response = client.call(ConsumerGroupHeartbeatRequest(**JOIN), ConsumerGroupHeartbeatResponse, 1)
    assert response.error_code == ErrorCode.UNSUPPORTED_VERSION and "Node 2" in response.error_message
    assert groups.log.end_offset == 0 and not is_advertised(client)


async def test_offsets_are_fetched_with_the_current_epoch_or_without_one(groups, client):
    epoch = beat(groups, client).member_epoch
    cases = ("m", epoch, 0), (None, -1, 0), ("m", epoch - 1, ErrorCode.STALE_MEMBER_EPOCH), ("x", epoch, ErrorCode.UNKNOWN_MEMBER_ID)
    for member_id, member_epoch, code in cases:
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", member_id=member_id, member_epoch=member_epoch)])
        assert (await client.acall(request, OffsetFetchResponse, 9)).groups[0].error_code == code
