"""StreamsGroupDescribe (key 89)."""

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.streams_group_heartbeat import TaskOffset
from chronik._kafka.security.acls import Operation, Resource
from tests.unit.handlers.streams_groups import ann_may, beat, describe

RIGHTS = [({"group_ids": ["g"]}, [(Operation.DESCRIBE, Resource.GROUP)])]


@pytest.mark.parametrize("version", [0, 1])
async def test_shows_sizes_tasks_and_their_offsets(groups, client, version):
    assert (await describe(client, version)).error_code == ErrorCode.GROUP_ID_NOT_FOUND
    joined = await beat(groups, client, process_id="p")
    await beat(groups, client, joined.member_epoch, task_offsets=[TaskOffset(subtopology_id=name, offset=7) for name in ("1", "unknown")])
    found = await describe(client, version)
    assert (found.group_state, found.topology.subtopologies[1].state_changelog_topics[0].partitions) == ("Stable", 3)
    (member,) = found.members
    assert (member.process_id, len(member.assignment.active_tasks), [one.offset for one in member.task_offsets]) == ("p", 2, [7])
    await beat(groups, client, -1)
    assert groups.log.shard.machine.find("g").memory_bytes() < 200
    assert (await describe(client, version)).topology == found.topology


async def test_acls_hide_a_topology_with_other_topics(groups, client):
    await beat(groups, client)
    found = await describe(ann_may(groups, (Operation.READ, Resource.GROUP, "g"), (Operation.READ, Resource.TOPIC, "events")))
    assert (found.error_code, found.topology) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, None)
