"""The assignors and formats of our consumer, against those of aiokafka, which follows Java's."""

from random import Random
from types import SimpleNamespace

import pytest
from aiokafka.coordinator.assignors.range import RangePartitionAssignor
from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from aiokafka.coordinator.protocol import ConsumerProtocolMemberAssignment, ConsumerProtocolMemberMetadata

from chronik._kafka.client import assignors


@pytest.mark.parametrize("theirs", [RangePartitionAssignor, RoundRobinPartitionAssignor])
def test_assignments_equal_those_of_another_client(theirs):
    chance = Random(1)
    for _ in range(200):
        counts = {name: chance.randint(0, 7) for name in ("a", "b", "c", "ä")}
        subscriptions = {f"m{number}": chance.sample(sorted(counts), chance.randint(0, 3)) for number in range(chance.randint(1, 5))}
        members = {member: ConsumerProtocolMemberMetadata.decode(assignors.write_subscription(topics)) for member, topics in subscriptions.items()}
        expected = theirs.assign(SimpleNamespace(partitions_for_topic={name: set(range(count)) for name, count in counts.items()}.get), members)
        for member, places in assignors.ASSIGNORS[theirs.name](subscriptions, counts).items():
            assert places == list(assignors.read_assignment(expected[member].encode()))
            assert places == ConsumerProtocolMemberAssignment.decode(assignors.write_assignment(places)).partitions()
            assert list(assignors.read_subscription(members[member].encode())) == sorted(subscriptions[member])


def test_truncated_data_of_another_client_gives_its_whole_topics():
    subscription, assignment = assignors.write_subscription(["aa", "bb"]), assignors.write_assignment([("aa", 0), ("bb", 1)])
    assert {tuple(assignors.read_subscription(subscription[:end])) for end in range(len(subscription))} == {(), ("aa",), ("aa", "bb")}
    assert {len(list(assignors.read_assignment(assignment[:end]))) for end in range(len(assignment))} == {0, 1, 2}
