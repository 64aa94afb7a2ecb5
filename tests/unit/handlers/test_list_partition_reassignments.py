"""ListPartitionReassignments (key 46)."""

from __future__ import annotations

from chronik._kafka.protocol._generated.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics,
)
from tests.unit.handlers.fakes import World


def test_lists_reassignments_in_progress(world: World) -> None:
    from dataclasses import replace

    topic = world.broker.image.topics["events"]
    moving = replace(topic.partitions[1], replicas=(3, 2), original=(1, 2), leaving=(1,))
    topic = replace(topic, partitions=(topic.partitions[0], moving, topic.partitions[2]))
    world.broker.change_image(topics={"events": topic}, topics_by_id={topic.topic_id: topic})
    asked = [ListPartitionReassignmentsTopics(name="events", partition_indexes=[0, 1, 9]), ListPartitionReassignmentsTopics(name="nope")]
    for topics in (None, asked):
        response = world.client().call(ListPartitionReassignmentsRequest(topics=topics), ListPartitionReassignmentsResponse, 0)
        (told,) = response.topics
        (one,) = told.partitions
        assert (told.name, one.partition_index, one.replicas, one.adding_replicas, one.removing_replicas) == ("events", 1, [3, 2, 1], [3], [1])
