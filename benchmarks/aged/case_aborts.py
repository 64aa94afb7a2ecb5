"""A compacted topic after a million aborted transactions of 500 producers. The benchmark writes the markers itself, without a coordinator."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from benchmarks.aged.case import Row
from benchmarks.aged.history import AT_ONCE, LIVE, TOPIC, compact, compare, expect_success, produce, record
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik.testing import Cluster

_MARKERS = 50
"""In one request. The broker handles larger ones in parts, which is slower."""
_REMEMBERED_ROUNDS = 5
"""The last batches of a producer are live data, so the young log has them too."""


def _fill(cluster: Cluster, connection: Connection, rounds: int) -> None:
    topics = [WritableTxnMarkerTopic(name=TOPIC, partition_indexes=[0])]
    markers = [WritableTxnMarker(producer_id=one, transaction_result=False, topics=topics) for one in range(AT_ONCE)]
    for sequence in range(rounds + _REMEMBERED_ROUNDS):
        batches = (build_batch([record(LIVE)], producer=(one, 0, sequence), attributes=TRANSACTIONAL_BIT) for one in range(AT_ONCE))
        produce(connection, batches, "aged")
        for first in range(0, AT_ONCE, _MARKERS):
            aborts = WriteTxnMarkersRequest(markers=markers[first : first + _MARKERS])
            expect_success(one.topics[0].partitions[0].error_code for one in connection.send(aborts, WriteTxnMarkersResponse, 1).markers)
    compact(cluster, connection)


def run(directory: Path, scale: float) -> Iterator[Row]:
    return compare(TOPIC, {"transaction.partition.verification.enable": False}, _fill, scale)
