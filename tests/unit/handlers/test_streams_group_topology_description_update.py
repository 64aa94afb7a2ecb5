"""StreamsGroupTopologyDescriptionUpdate (key 93)."""

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import streams_group_topology_description_update as wire
from chronik._kafka.security.acls import Operation, Resource
from tests.unit.handlers.streams_groups import beat, describe

RIGHTS = [({"group_id": "g"}, [(Operation.READ, Resource.GROUP)])]
NODE = wire.TopologyDescriptionNode(name="source", node_type=1, source_topics=["events"])
DESCRIPTION = wire.TopologyDescription(subtopologies=[wire.TopologyDescriptionSubtopology(subtopology_id="0", nodes=[NODE])])


async def test_one_member_is_asked_until_the_description_has_come(groups, client):
    async def send(**fields):
        request = wire.StreamsGroupTopologyDescriptionUpdateRequest(group_id="g", topology_description=DESCRIPTION, **fields)
        return (await client.acall(request, wire.StreamsGroupTopologyDescriptionUpdateResponse, 0)).error_code

    async def is_asked(after_ms):
        groups.clock.advance(after_ms)
        return (await beat(groups, client)).topology_description_required

    assert [await is_asked(0), await is_asked(0), await is_asked(30_000)] == [True, False, True]
    assert [await send(member_id="x"), await send(member_id="m", topology_epoch=1)] == [ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.INVALID_REQUEST]
    assert (await describe(client)).topology_description_status == 1
    assert await send(member_id="m") == 0 and not await is_asked(30_000)
    assert repr((await describe(client)).topology_description) == repr(DESCRIPTION)
