"""Single Kafka requests to one node, without the retries of a client library."""

from __future__ import annotations

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated import describe_producers, fetch, list_offsets, metadata
from cli.testing.kafka_client import CLIENT_ID
from tests.support.conditions import WAIT_S

EARLIEST = -2

# Versions used by librdkafka 2.0.2 and kcat 1.7.1.
METADATA_VERSION, LIST_OFFSETS_VERSION, FETCH_VERSION = 9, 5, 11


class Wire(Connection):
    """One connection to 127.0.0.1:`port`; a context manager."""

    def __init__(self, port: int, seconds: float = WAIT_S) -> None:
        super().__init__("127.0.0.1", port, seconds, CLIENT_ID.decode())

    def topic(self, name: str) -> metadata.MetadataResponseTopic:
        """Metadata of a topic from this node; never creates the topic."""
        request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=name)], allow_auto_topic_creation=False)
        return self.send(request, metadata.MetadataResponse, METADATA_VERSION).topics[0]

    def earliest(self, topic: str, partition: int = 0) -> tuple[int, int]:
        """(error, offset) of ListOffsets."""
        asked = list_offsets.ListOffsetsPartition(partition_index=partition, timestamp=EARLIEST)
        request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=[list_offsets.ListOffsetsTopic(name=topic, partitions=[asked])])
        found = self.send(request, list_offsets.ListOffsetsResponse, LIST_OFFSETS_VERSION).topics[0].partitions[0]
        return found.error_code, found.offset

    def producers(self, topic: str, partition: int = 0) -> dict[int, tuple[int, int, int]]:
        """The active producers of a partition, from its leader: (epoch, last sequence, first offset of the open transaction) by producer id."""
        asked = describe_producers.TopicRequest(name=topic, partition_indexes=[partition])
        request = describe_producers.DescribeProducersRequest(topics=[asked])
        found = self.send(request, describe_producers.DescribeProducersResponse, 0).topics[0].partitions[0]
        assert found.error_code == 0, found.error_message
        return {one.producer_id: (one.producer_epoch, one.last_sequence, one.current_txn_start_offset) for one in found.active_producers}

    def fetch(self, topic: str, offset: int = 0, partition: int = 0) -> tuple[int, bytes]:
        """(error, records) of a Fetch that does not wait."""
        asked = fetch.FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = fetch.FetchRequest(
            max_wait_ms=0, min_bytes=1, max_bytes=1 << 20, session_epoch=-1, topics=[fetch.FetchTopic(topic=topic, partitions=[asked])]
        )
        answer = self.send(request, fetch.FetchResponse, FETCH_VERSION)
        if answer.error_code:
            return answer.error_code, b""
        found = answer.responses[0].partitions[0]
        return found.error_code, bytes(found.records or b"")
