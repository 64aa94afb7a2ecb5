"""ShareGroupHeartbeat (KIP-932)."""

from dataclasses import replace

import pytest

from broker.coordinator.groups.share.group import share_of
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from chronik._kafka.security.acls import Operation, Resource
from tests.unit.handlers.group_world import GroupWorld
from tests.unit.shares.bench import Bench

pytestmark = pytest.mark.area("jobs")

JOIN = {"group_id": "g", "member_id": "m", "subscribed_topic_names": ["events"]}
RIGHTS = [(JOIN, [(Operation.READ, Resource.GROUP), (Operation.DESCRIBE, Resource.TOPIC)])]


def assigned(response):
    return [topic.partitions for topic in response.assignment.topic_partitions]


def test_every_partition_and_every_member_is_served():
    for members in range(1, 20):
        for partitions in range(1, 20):
            shares = [share_of(rank, members, partitions) for rank in range(members)]
            assert all(shares) and set().union(*shares) == set(range(partitions))
            assert max(map(len, shares)) - min(map(len, shares)) <= 1


def test_members_come_and_go_and_survive_a_restart():
    bench = Bench(partitions=3, broker={"group.share.max.size": "2", "group.share.session.timeout.ms": "6000"})
    assert assigned(bench.beat("a")) == [[0, 1, 2]] and assigned(bench.beat("b")) == [[1, 2]]
    assert bench.beat("c").error_code == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert assigned(bench.beat("a", 1)) == assigned(bench.beat("a", 1)) == [[0, 1]], "also if a response is lost"
    assert bench.beat("a", 9).error_code == ErrorCode.FENCED_MEMBER_EPOCH
    bench.restart()
    bench.wait(4000)
    unchanged = bench.beat("a", 2)
    assert (unchanged.member_epoch, unchanged.assignment) == (2, None)
    bench.wait(4000)
    assert bench.beat("b", 2).error_code == ErrorCode.UNKNOWN_MEMBER_ID
    assert assigned(bench.beat("a", 2)) == [[0, 1, 2]]


def test_a_topic_is_assigned_when_it_appears():
    bench = Bench()
    assert assigned(bench.beat("a", topics=["later"])) == []
    bench.create("later")
    assert assigned(bench.beat("a", 1)) == [[0]]


def test_nothing_is_written_beside_an_older_node():
    world = GroupWorld()
    brokers = world.broker.image.brokers
    world.broker.change_image(brokers={**brokers, 2: replace(brokers[2], feature_level=6)})
    response = world.client().call(ShareGroupHeartbeatRequest(**JOIN), ShareGroupHeartbeatResponse, 1)
    assert response.error_code == ErrorCode.UNSUPPORTED_VERSION and world.log.end_offset == 0
