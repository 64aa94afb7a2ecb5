"""Changes of single partitions."""

from __future__ import annotations

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check, check_leader
from chronik._kafka.protocol._generated import alter_partition_reassignments as reassignments
from chronik._kafka.protocol._generated import delete_records as deletion
from chronik._kafka.security.rights import on_cluster, on_topic


def delete_records(client: Client, topic: str, offsets: dict[int, int]) -> None:
    """Delete the records before an offset of each partition."""
    left = dict(offsets)

    def attempt() -> None:
        for leader, tps in client.leaders([(topic, number) for number in left]).items():
            own = [deletion.DeleteRecordsPartition(partition_index=number, offset=left[number]) for _, number in tps]
            request = deletion.DeleteRecordsRequest(topics=[deletion.DeleteRecordsTopic(name=topic, partitions=own)], timeout_ms=client.timeout_ms)
            for found in client.broker(leader, tps).ask(request, deletion.DeleteRecordsResponse).topics[0].partitions:
                needs = client.access.needs(on_topic(topic, "delete"))
                check_leader(found.error_code, f"delete records of {topic}-{found.partition_index}", needs=needs)
                del left[found.partition_index]

    client.retry(attempt)


def move(client: Client, topic: str, partition: int, replicas: list[int]) -> None:
    """Begin to move a partition to these nodes. The first is its preferred leader."""
    wanted = reassignments.ReassignableTopic(
        name=topic, partitions=[reassignments.ReassignablePartition(partition_index=partition, replicas=replicas)]
    )
    request = reassignments.AlterPartitionReassignmentsRequest(timeout_ms=client.timeout_ms, topics=[wanted])

    def attempt() -> None:
        response = client.controller().ask(request, reassignments.AlterPartitionReassignmentsResponse)
        check(response.error_code, f"move {topic}-{partition}", response.error_message, client.access.needs(on_cluster("alter")))
        found = response.responses[0].partitions[0]
        check(found.error_code, f"move {topic}-{partition}", found.error_message, client.access.needs(on_cluster("alter")))

    client.retry(attempt)
