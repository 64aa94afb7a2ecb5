"""StreamsGroupHeartbeat (key 88)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.streams_group_heartbeat import CopartitionGroup
from chronik._kafka.security.acls import Operation, Resource
from tests.unit.coordinator.topologies import part, topology
from tests.unit.handlers.group_world import commit, stable_member
from tests.unit.handlers.streams_groups import ann_may, beat

RIGHTS = [({"group_id": "g", "topology": topology(part(["events"]))}, [(Operation.READ, Resource.GROUP), (Operation.DESCRIBE, Resource.TOPIC)])]


@pytest.mark.parametrize("version", [0, 1])
async def test_tasks_come_when_the_internal_topics_are_created(groups, client, version):
    joined = await beat(groups, client, version=version)
    assert (joined.active_tasks, [one.status_code for one in joined.status]) == ([], [3])
    assert groups.broker.image.topics["g-counts"].configs == {"cleanup.policy": "compact"}
    ready = await beat(groups, client, joined.member_epoch, version)
    assert ([one.partitions for one in ready.active_tasks], ready.status) == ([[0, 1, 2]] * 2, [])
    assert commit(client, generation=ready.member_epoch, member_id="m") == 0


async def test_topics_are_created_with_the_rights_of_the_member(groups):
    ann = ann_may(groups, (Operation.READ, Resource.GROUP, "g"), (Operation.READ, Resource.TOPIC, "*"), (Operation.CREATE, Resource.TOPIC, "g-keys"))
    joined = await beat(groups, ann)
    for response in (joined, await beat(groups, ann, joined.member_epoch)):
        assert "g-counts (ACLs do not allow User:ann to perform CREATE" in response.status[0].status_detail
    assert groups.broker.image.topics.keys() & {"g-keys", "g-counts"} == {"g-keys"}


async def test_a_running_classic_group_is_not_converted(groups, client):
    stable_member(groups, client)
    assert (await beat(groups, client)).error_code == ErrorCode.GROUP_ID_NOT_FOUND


INVALID = [{"member_id": ""}, {"group_id": "g" * 256}, {"epoch": -2}, {"epoch": -3}, {"topology": None}, {"standby_tasks": None}]
INVALID += [{"rebalance_timeout_ms": -1}, {"topology": topology(part().replaced("source_topic_regex", [".*"]))}]
INVALID_PARTS = [
    part(),
    part("aa"),
    part(["a b"]),
    part("a", stores=["__transaction_state"]),
    part(reads={"r": 0}, writes="r"),
    part(reads={"r": -1}),
]
INVALID_PARTS += [part(list(map(str, range(5001)))), part("a").replaced("copartition_groups", [CopartitionGroup(source_topics=[1])])]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        *((fields, ErrorCode.INVALID_REQUEST) for fields in INVALID),
        *(({"topology": topology(one)}, ErrorCode.STREAMS_INVALID_TOPOLOGY) for one in INVALID_PARTS),
        ({"epoch": 4}, ErrorCode.UNKNOWN_MEMBER_ID),
    ],
)
async def test_a_bad_request_writes_nothing(groups, client, fields, code):
    response = await beat(groups, client, **fields)
    assert (response.error_code, groups.log.end_offset) == (code, 0) and response.error_message
