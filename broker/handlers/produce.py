"""Produce (key 0), versions 3-13: append record batches; respond when a majority has fsynced them, also with `acks=1`.

v3 transactional id · v5 log start offset · v7 zstd · v8 error message and errors of records (KIP-467) · v9 flexible · v10 new leader in the response
(KIP-951) · v11 TRANSACTION_ABORTABLE (KIP-890) · v13 topic ids (KIP-516). Versions 0-2 are advertised and refused (KAFKA-18659).

acks: -1 = fsynced on a majority, 1 = fsynced on the leader, 0 = no response; an error then closes the connection. After REQUEST_TIMED_OUT the records
may still be committed. With a transactional id, the transaction coordinator confirms that the partition belongs to the transaction (KIP-890).

A partition gets a view of the request's buffer. Records that are less than half of the request are copied, so that a small batch does not keep a
large request in memory. A request for many partitions is handled in several turns of the event loop; later requests of the connection wait.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from broker.coordinator.transactions.survivors import MUST_ABORT
from broker.io.timer_wheel import Slot
from broker.metadata.builder import INTERNAL_TOPICS
from broker.network.request import Request
from broker.partition.api import AppendResult, Partition
from broker.serving.api import ANY_SIZE, Api
from broker.serving.permissions import in_handler
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.produce import PartitionProduceResponse, ProduceResponse, TopicProduceResponse
from chronik._kafka.protocol._generated.produce import ProduceRequest as ProduceMessage
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.produce import LeaderHint, ProducedPartition, ProduceRequest, TopicKey, decode_produce_request, encode_produce_response
from chronik._kafka.records.batch import has_transactional
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_ABORTABLE: Final = 11
FIRST_VERSION_ADDS: Final = 12  # adds the partition to the transaction if it is not part of it yet (KIP-890 part 2)

PARTITIONS_PER_TURN = 50
"""Partitions appended to in one turn of the event loop, which takes some milliseconds."""
TRANSACTIONAL_ID_BYTES_MAX: Final = 1 << 20
"""Limit for the length of the transactional id, times the partitions of the request: the coordinator is asked about each of them."""

_ATTRIBUTES_LOW_BYTE: Final = 22  # position in a record batch, magic 2; the three lowest bits are the compression codec
_ZSTD: Final = 4
_WRITE: Final = Operation.WRITE
_TOPIC: Final = Resource.TOPIC
_TIMED_OUT: Final = AppendResult(ErrorCode.REQUEST_TIMED_OUT, message="The outcome is unknown: the records may still be committed.")
_NO_PARTITION: Final = AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER)


Done = Callable[[AppendResult], None]
Finish = Callable[[int, int, AppendResult], None]


class ProduceHandler:
    """Passes record batches to their partitions. Stateless: a `_Pending` keeps the results of each request."""

    __slots__ = ("_authorizer", "_partitions_max", "_sampler", "_services")

    def __init__(self, services: Services) -> None:
        self._services = services
        self._authorizer = services.authorizer
        self._sampler = services.sampler
        self._partitions_max = services.partitions_max

    def handle(self, request: Request) -> None:
        buffer = request.buffer
        view = buffer if isinstance(buffer, memoryview) else memoryview(bytearray(buffer))
        body, _ = decode_produce_request(view, request.position, request.api_version, self._partitions_max)
        if not -1 <= body.acks <= 1:
            self._refuse(request, body)
            return
        if body.acks == 0:
            self._append_unacknowledged(request, body)
            return
        pending = _Pending(self._services, request, body)
        sampler = self._sampler
        sampler.countdown -= 1
        sample = sampler.take("Produce", request, body.topics) if sampler.countdown < 0 else None
        if pending.is_single:
            key, parts = body.topics[0]
            self._append(request, key, parts[0], body, pending.finish_only if sample is None else sample.stored(pending.finish_only))
            pending.begin_waiting(body.timeout_ms)
        else:
            finish = pending.finish if sample is None else sample.stored(pending.finish)
            self._append_some(request, body, finish, pending.begin_waiting, self._places(body))

    def _places(self, body: ProduceRequest) -> Sequence[tuple[int, int]]:
        """(position of the topic, position of the partition) for all partitions of a request."""
        places = [(topic_place, place) for topic_place, (_, parts) in enumerate(body.topics) for place in range(len(parts))]
        if len(body.transactional_id or "") * len(places) > TRANSACTIONAL_ID_BYTES_MAX:
            raise ProtocolError(f"the transactional id is too long for a request with {len(places)} partitions; send smaller requests")
        return places

    def _append_some(
        self, request: Request, body: ProduceRequest, finish: Finish, end: Callable[[int], None], places: Sequence[tuple[int, int]], start: int = 0
    ) -> None:
        """Append to PARTITIONS_PER_TURN partitions from `places[start:]`; later turns do the rest. The last one calls `end(timeout_ms)`."""
        stop = start + PARTITIONS_PER_TURN
        for topic_place, place in places[start:stop]:
            key, parts = body.topics[topic_place]
            self._append(request, key, parts[place], body, partial(finish, topic_place, place))
        if stop < len(places):
            request.exclusive = True
            request.later(partial(self._append_more, request, body, finish, end, places, stop))
            return
        if request.exclusive:
            request.connection.resume(request)
        end(body.timeout_ms)

    def _append_more(
        self, request: Request, body: ProduceRequest, finish: Finish, end: Callable[[int], None], places: Sequence[tuple[int, int]], start: int
    ) -> None:
        if not request.done:
            try:
                self._append_some(request, body, finish, end, places, start)
            except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
                request.fail(error)

    def _append(self, request: Request, key: TopicKey, part: tuple[int, memoryview | None], body: ProduceRequest, done: Done) -> None:
        index, records = part
        version, transactional_id = request.api_version, body.transactional_id
        if self._authorizer.active:
            refusal = self._refusal(request, key, records, transactional_id)
            if refusal is not None:
                done(AppendResult(refusal.code, message=refusal.message))
                return
        if records is not None and 2 * len(records) < request.size:
            records = memoryview(bytearray(records))
        connection = request.connection
        is_first = request.frame_number == connection.first_produce_frame
        found = self._find(key, index)
        if found is None:
            done(_NO_PARTITION)
        elif found.topic in INTERNAL_TOPICS:
            done(AppendResult(ErrorCode.INVALID_TOPIC_EXCEPTION, message="Only coordinators write to the internal topics."))
        elif records is None or len(records) <= _ATTRIBUTES_LOW_BYTE:
            done(AppendResult(ErrorCode.INVALID_RECORD, message="The request holds no record batch for the partition."))
        elif version < 7 and records[_ATTRIBUTES_LOW_BYTE] & 7 == _ZSTD:
            done(AppendResult(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, message="zstd needs Produce version 7 or later (KIP-110)."))
        elif transactional_id:
            found.append_transactional(records, body.acks, transactional_id, version >= FIRST_VERSION_ADDS, done, connection.peer, is_first)
        else:
            found.append(records, body.acks, done, connection.peer, is_first)

    def _refusal(self, request: Request, key: TopicKey, records: memoryview | None, transactional_id: str | None) -> KafkaError | None:
        """The error if ACLs do not allow the client to write these records."""
        rights = self._authorizer.rights(request.connection)
        if rights is None:
            return None
        if transactional_id or (records is not None and has_transactional(records)):
            name = transactional_id or ""
            if not name or not rights.may(Operation.WRITE, Resource.TRANSACTIONAL_ID, name):
                return self._authorizer.refuse(rights, Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
        topic = key if isinstance(key, str) else self._services.topic_name(key)
        if topic is None or rights.may(_WRITE, _TOPIC, topic):
            return None
        return self._authorizer.refuse(rights, _WRITE, _TOPIC, topic)

    def _find(self, key: TopicKey, index: int) -> Partition | None:
        partitions = self._services.broker.partitions
        return partitions.get(key, index) if isinstance(key, str) else partitions.get_by_id(key, index)

    def _append_unacknowledged(self, request: Request, body: ProduceRequest) -> None:
        errors: list[AppendResult] = []

        def finish(topic_place: int, place: int, result: AppendResult) -> None:
            if result.error:
                errors.append(result)
                request.refused_bytes = request.size

        def end(timeout_ms: int) -> None:
            if errors:
                request.close()
            else:
                request.reply_nothing()

        self._append_some(request, body, finish, end, self._places(body))

    def _refuse(self, request: Request, body: ProduceRequest) -> None:
        """Respond to an invalid `acks`. Nothing is appended."""
        code, message = ErrorCode.INVALID_REQUIRED_ACKS, f"acks is {body.acks}; -1, 0 and 1 are allowed."
        topics = [
            (key, [ProducedPartition(index, code, -1, -1, -1, message if request.api_version >= 8 else None) for index, _ in parts])
            for key, parts in body.topics
        ]
        request.refused_bytes = request.size
        request.reply(encode_produce_response(request.api_version, topics))


class _Pending:
    """Collects the results of one request. The timer wheel calls the object itself when the request times out.

    Invariant: `_remaining` = number of missing results. The response is sent when it reaches 0 or at the timeout.
    """

    __slots__ = ("_keys", "_remaining", "_request", "_results", "_services", "_single", "_sizes", "_slot", "is_single")

    def __init__(self, services: Services, request: Request, body: ProduceRequest) -> None:
        self._services = services
        self._request = request
        # Only the partition numbers: the partitions own the records.
        self._keys = [(key, [index for index, _ in parts]) for key, parts in body.topics]
        self._remaining = sum(len(indexes) for _, indexes in self._keys)
        self._single: AppendResult | None = None
        self.is_single = len(self._keys) == 1 and self._remaining == 1
        self._results: list[list[AppendResult | None]] = [] if self.is_single else [[None] * len(indexes) for _, indexes in self._keys]
        self._sizes = [] if self.is_single else [0 if records is None else len(records) for _, parts in body.topics for _, records in parts]
        self._slot: Slot | None = None

    def begin_waiting(self, timeout_ms: int) -> None:
        """Called when all records are passed on: start the timeout, unless the response is sent already."""
        request = self._request
        if request.done:
            return
        if not self._remaining:
            self._respond()
            return
        self._slot = self._services.wheel.add(timeout_ms, self)
        request.on_end = self._cancel

    def finish_only(self, result: AppendResult) -> None:
        """Result of a request for a single partition."""
        if self._remaining:
            self._single = result
            self._remaining = 0
            self._respond()

    def finish(self, topic_place: int, place: int, result: AppendResult) -> None:
        results = self._results[topic_place]
        if results[place] is None and not self._request.done:
            results[place] = result
            self._remaining -= 1
            if not self._remaining:
                self._respond()

    def __call__(self) -> None:
        self._slot = None
        if self._remaining:
            self._remaining = 0
            self._respond()

    def _cancel(self) -> None:
        if self._slot is not None:
            self._slot.pop(self, None)
            self._slot = None
        self._remaining = 0

    def _respond(self) -> None:
        if self._slot is not None:
            self._slot.pop(self, None)
            self._slot = None
        request = self._request
        version = request.api_version
        single = self._single
        try:
            if single is not None and not single.error:
                key, indexes = self._keys[0]
                produced = ProducedPartition(indexes[0], 0, single.base_offset, single.log_append_time_ms, single.log_start_offset)
                request.reply(encode_produce_response(version, ((key, (produced,)),)))
            else:
                request.reply(self._all_results(version))
        except Exception as error:  # noqa: BLE001 - logged by `fail`; must not reach the partition or timer that called
            request.fail(error)

    def _all_results(self, version: int) -> bytes:
        single = self._single
        leaders: set[int] = set()
        topics: list[tuple[TopicKey, list[ProducedPartition]]] = []
        places = self._results or [[single] * len(indexes) for _, indexes in self._keys]
        for (key, indexes), results in zip(self._keys, places, strict=True):
            topics.append(
                (key, [self._produced(key, index, result or _TIMED_OUT, version, leaders) for index, result in zip(indexes, results, strict=True)])
            )
        self._request.refused_bytes = self._refused_bytes(places)
        return encode_produce_response(version, topics, self._services.endpoints(leaders, self._request) if leaders else ())

    def _refused_bytes(self, places: list[list[AppendResult | None]]) -> int:
        """Return the size of the records with an error, or of the whole request if no partition has succeeded."""
        has_failed = [result is None or result.error != 0 for results in places for result in results]
        if all(has_failed):
            return self._request.size
        return sum([size for size, failed in zip(self._sizes, has_failed, strict=True) if failed])

    def _produced(self, key: TopicKey, index: int, result: AppendResult, version: int, leaders: set[int]) -> ProducedPartition:
        if not result.error:
            return ProducedPartition(index, 0, result.base_offset, result.log_append_time_ms, result.log_start_offset)
        error = result.error
        if error == ErrorCode.TRANSACTION_ABORTABLE and version < FIRST_VERSION_ABORTABLE:
            error = ErrorCode.INVALID_TXN_STATE
        elif error == MUST_ABORT:
            error = ErrorCode.TRANSACTION_ABORTABLE  # in all versions: clients abort after an unknown code, but some end after INVALID_TXN_STATE
        leader: LeaderHint | None = None
        if error == ErrorCode.NOT_LEADER_OR_FOLLOWER:
            error, leader = self._services.not_here(key, index)
            if version < 10:
                leader = None
            elif leader is not None:
                leaders.add(leader.leader_id)
        message = result.message or None if version >= 8 else None
        return ProducedPartition(index, error, -1, -1, result.log_start_offset, message, leader, result.problems if version >= 8 else ())


def on_error(body: ProduceMessage, code: int, message: str) -> ProduceResponse:
    return ProduceResponse(
        responses=[
            TopicProduceResponse(
                name=topic.name,
                topic_id=topic.topic_id,
                partition_responses=[
                    PartitionProduceResponse(index=part.index, error_code=code, base_offset=-1, error_message=message)
                    for part in topic.partition_data
                ],
            )
            for topic in body.topic_data
        ]
    )


API: Final = Api(
    ProduceMessage,
    ProduceResponse,
    versions=(3, 13),
    rights=in_handler("WRITE on each topic; WRITE on the transactional id"),
    handler=lambda services, api: ProduceHandler(services).handle,
    on_error=on_error,
    steady=True,
    pipelined=True,
    advertised=(0, 13),
    urgent_bytes=ANY_SIZE,
    request_bytes_max=ANY_SIZE,  # limited by the connection: most of it is records, which are not decoded
)
