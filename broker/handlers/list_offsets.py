"""ListOffsets (key 2), versions 1-11: return the offset for a timestamp, or the earliest or latest offset of partitions.

v2 isolation level · v4 leader epoch · v5 OFFSET_NOT_AVAILABLE (KIP-207) · v6 flexible · v7 -3 = record with the largest timestamp (KIP-734) · v8 -4 =
earliest local (KIP-405) · v9 -5 = latest tiered (KIP-1005) · v10 timeout · v11 -6 = earliest pending upload (KIP-1023).

Chronik's own clients also ask for the intact offset, which tells them whether thinning has deleted records inside the log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from broker.network.request import Request
from broker.partition.api import Partition
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.gaps import asks_for_gaps
from broker.serving.permissions import Rule, each_topic
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.list_offsets import (
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from chronik._kafka.security.acls import Operation

LATEST_TIERED = -5
EARLIEST_PENDING_UPLOAD = -6
LOOKUPS_MAX = 8

_Lookup = tuple[ListOffsetsPartitionResponse, Partition, int, int]
"""(answer to fill in, partition, timestamp, leader epoch that the client knows)"""


def _lowest_timestamp(version: int) -> int:
    """The lowest special timestamp that a version knows."""
    if version >= 11:
        return EARLIEST_PENDING_UPLOAD
    return {7: -3, 8: -4, 9: LATEST_TIERED, 10: LATEST_TIERED}.get(version, -2)


def handle(services: Services, request: Request, body: ListOffsetsRequest, reply: Reply) -> None:
    """Query all partitions. The response is sent with the last result, because lookups by time may read from disk."""
    version = request.api_version
    lowest = _lowest_timestamp(version)
    response = ListOffsetsResponse(topics=[])
    lookups: list[_Lookup] = []
    for topic in body.topics:
        answers: list[ListOffsetsPartitionResponse] = []
        response.topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=answers))
        for asked in topic.partitions:
            answer = ListOffsetsPartitionResponse(partition_index=asked.partition_index)
            answers.append(answer)
            found = services.broker.partitions.get(topic.name, asked.partition_index)
            if found is None:
                answer.error_code = services.not_here(topic.name, asked.partition_index)[0]
            elif asked.timestamp < lowest:
                answer.error_code = ErrorCode.UNSUPPORTED_VERSION
            else:
                if body.include_intact:
                    answer.intact_offset = found.intact_offset
                lookups.append((answer, found, asked.timestamp, asked.current_leader_epoch))
    _Lookups(request, partial(reply, response), lookups, body.isolation_level == 1).start()


def on_error(body: ListOffsetsRequest, code: int, message: str) -> ListOffsetsResponse:
    return ListOffsetsResponse(
        topics=[
            ListOffsetsTopicResponse(
                name=topic.name,
                partitions=[ListOffsetsPartitionResponse(partition_index=one.partition_index, error_code=code) for one in topic.partitions],
            )
            for topic in body.topics
        ]
    )


class _Lookups:
    """Runs the lookups of a request, at most LOOKUPS_MAX at the same time. All clients share one queue for disk reads, so nobody may fill it."""

    __slots__ = ("_finish", "_isolated", "_lookups", "_request", "_running", "_starting")

    def __init__(self, request: Request, finish: Callable[[], None], lookups: Sequence[_Lookup], isolated: bool) -> None:
        self._request = request
        self._finish = finish
        self._lookups = iter(lookups)
        self._isolated = isolated
        self._running = 0
        self._starting = False

    def start(self) -> None:
        """Start lookups until LOOKUPS_MAX wait for the disk. After the last result, send the response."""
        if self._starting or self._request.done:
            return
        self._starting = True
        for lookup in self._lookups:
            _, partition, timestamp_ms, leader_epoch = lookup
            self._running += 1
            partition.list_offset(timestamp_ms, leader_epoch, self._isolated, partial(self._done, lookup))
            if self._running >= LOOKUPS_MAX:
                break
        self._starting = False
        if not self._running:
            self._finish()

    def _done(self, lookup: _Lookup, error: ErrorCode, timestamp_ms: int, offset: int, leader_epoch: int) -> None:
        answer, partition, _, _ = lookup
        early = error is ErrorCode.OFFSET_NOT_AVAILABLE and self._request.api_version < 5
        answer.error_code = ErrorCode.LEADER_NOT_AVAILABLE if early else error
        if not error:
            answer.timestamp = timestamp_ms
            answer.offset = offset
            answer.leader_epoch = leader_epoch
            if 0 <= offset < partition.kept.deleted_end and asks_for_gaps(self._request.client_id):
                answer.offset = partition.intact_offset  # its fetches below that are refused
                answer.leader_epoch = -1
        self._running -= 1
        try:
            self.start()
        except Exception as unexpected:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(unexpected)


API = Api(
    ListOffsetsRequest,
    ListOffsetsResponse,
    versions=(1, 11),
    rights=Rule(each=each_topic(Operation.DESCRIBE)),
    handler=replying(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(PARTITIONS, PARTITIONS, elements=100)],
)
