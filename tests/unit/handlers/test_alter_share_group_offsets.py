"""AlterShareGroupOffsets (KIP-932)."""

from dataclasses import replace

import pytest

from broker.metadata.levels import RELEASE_0_7
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as messages
from chronik._kafka.security.acls import Acl, Operation, Pattern, Permission, Resource
from chronik._kafka.sharing import Verdict
from tests.unit.handlers.group_world import GroupWorld
from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")

_BODY = {"group_id": "g", "topics": [{"topic_name": "events", "partitions": [{"partition_index": 0}]}]}
RIGHTS = [(_BODY, [(Operation.READ, Resource.GROUP), (Operation.READ, Resource.TOPIC)])]


def alter(bench, offset, index=0):
    part = messages.AlterShareGroupOffsetsRequestPartition(partition_index=index, start_offset=offset)
    topic = messages.AlterShareGroupOffsetsRequestTopic(topic_name="jobs", partitions=[part])
    response = bench.call(messages.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic]))
    return response.error_code or response.responses[0].partitions[0].error_code


def test_a_new_or_empty_group_begins_at_the_offset():
    bench = Bench()
    bench.produce(4)
    assert [alter(bench, 2), alter(bench, -1), alter(bench, 0, 5)] == [0, ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    member = bench.join()
    assert member.fetch() == {2: 1, 3: 1}
    member.acknowledge((2, 3, Verdict.ACCEPT, Verdict.RELEASE))
    assert alter(bench, 1) == ErrorCode.NON_EMPTY_GROUP
    bench.beat("a", -1)
    assert not alter(bench, 1)
    bench.restart()
    assert bench.join().fetch() == {1: 1, 2: 1, 3: 1}


async def test_an_index_of_letters_needs_the_rights_for_all_its_groups():
    world = GroupWorld()
    events = world.broker.image.topics["events"]
    letters = {"errors.deadletterqueue.topic.name": "events"}
    world.broker.change_image(
        feature_level=RELEASE_0_7,
        users={"ann": {}},
        topics={**world.broker.image.topics, "events": replace(events, configs={"errors.deadletterqueue.group.enable": "true"})},
        group_configs={"g": letters, "other": letters},
    )
    place = messages.AlterShareGroupOffsetsRequestPartition(partition_index=0, position=b"no position")
    topic = messages.AlterShareGroupOffsetsRequestTopic(topic_name="events", partitions=[place])
    request = messages.AlterShareGroupOffsetsRequest(group_id="g", topics=[topic], of_letters=True)
    acls, codes = [], []
    for operation, resource, name in (
        (Operation.READ, Resource.GROUP, "g"),
        (Operation.READ, Resource.TOPIC, "events"),
        (Operation.WRITE, Resource.TOPIC, "events"),
        (Operation.READ, Resource.GROUP, "other"),
    ):
        acls.append(Acl(resource, name, Pattern.LITERAL, "User:ann", "*", operation, Permission.ALLOW))
        world.enforce(*acls)
        response = await world.client("ann").acall(request, messages.AlterShareGroupOffsetsResponse, 0)
        codes.append(response.error_code or response.responses[0].partitions[0].error_code)
    assert codes == [*[ErrorCode.TOPIC_AUTHORIZATION_FAILED] * 2, ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.INVALID_REQUEST]
