"""WriteTxnMarkers (key 27)."""

from __future__ import annotations

from typing import Any

from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from chronik._kafka.records.control import Marker
from tests.unit.handlers.fakes import World


def test_markers_are_appended_to_local_partitions(world: World) -> None:
    written: list[Marker] = []
    partition: Any = world.broker.partitions.get("events", 0)

    def append_marker(marker: Marker, done: Any) -> None:
        written.append(marker)
        done(AppendResult(ErrorCode.NONE, 7))

    partition.append_marker = append_marker
    topics = [WritableTxnMarkerTopic(name="events", partition_indexes=[0]), WritableTxnMarkerTopic(name="nowhere", partition_indexes=[0])]
    marker = WritableTxnMarker(producer_id=5, producer_epoch=1, transaction_result=False, topics=topics, coordinator_epoch=3)
    for version in (1, 2):
        answer = world.client().call(WriteTxnMarkersRequest(markers=[marker]), WriteTxnMarkersResponse, version)
        found = [one.error_code for topic in answer.markers[0].topics for one in topic.partitions]
        assert found == [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert written == [Marker(5, 1, 3, False)] * 2
