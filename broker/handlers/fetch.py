"""Fetch (key 1), versions 4-18: read records below the high watermark; wait up to `max_wait_ms` for at least `min_bytes`.

v5 log start offset · v6 KAFKA_STORAGE_ERROR · v7 sessions (KIP-227) · v9 leader epoch (KIP-320) · v10 zstd · v11 rack · v12 flexible, current
leader · v13 topic ids (KIP-516) · v15 replica state as a tag · v16 endpoints (KIP-951) · v17, v18 only for followers. Followers replicate by Raft, so
the replica id is ignored. A client that names its rack may read from a follower (`broker.serving.nearest`).

While the memory budget is short, responses are small; when it is nearly used up, they are empty. Reads from disk count against the budget from their
start. A request for many partitions is handled in several turns of the event loop; what it has gathered counts, too, and so does its state.

Long before that, responses shrink as unread ones pile up (UNSENT_BYTES), so that consumers that stall hold little. Clients ask for the rest.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from broker.io.timer_wheel import Slot
from broker.network.phases import Sample
from broker.network.request import Request
from broker.partition.api import CHUNKS_MAX, SLOW, Partition, ReadResult
from broker.partition.kept import ALL_KEPT
from broker.serving.api import ANY_SIZE, Api
from broker.serving.fetch_session import FetchContext
from broker.serving.gaps import OUT_OF_RANGE, asks_for_gaps
from broker.serving.nearest import nearest_reads
from broker.serving.permissions import in_handler
from broker.serving.services import BYTES_FREE, Services
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from chronik._kafka.protocol._generated.fetch import FetchRequest as FetchMessage
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.fetch import FetchedPartition, FetchPartition, FetchRequest, decode_fetch_request, encode_fetch_response
from chronik._kafka.protocol.produce import PARTITIONS_FREE, LeaderHint, TopicKey
from chronik._kafka.security.acls import Operation, Resource

SHORT_BYTES: Final = 1024 * 1024
"""Size limit of a response while the memory budget is short."""
UNSENT_BYTES: Final = 64 * 1024 * 1024
"""Allowance for all responses that are being read from disk or wait for their clients. A new one may take half of what is left."""
GRANTED_BYTES: Final = 2 * 1024 * 1024
"""A response may have this size even if nothing is left of UNSENT_BYTES."""
PARTITIONS_PER_TURN = 200
"""Partitions read in one turn of the event loop, which takes about a millisecond."""
READING_NS_MAX: Final = 2_000_000
"""The turn also ends after this time. A read among thousands of tiny batches takes a millisecond, even if it returns only one."""
DISK_READS_MAX: Final = 8
"""Disk reads of a request that run or wait at the same time. All clients share one queue, so nobody may fill it."""
COPIED_BYTES: Final = 64 * 1024
"""A result up to this size is copied if it would keep more than this alive. While UNSENT_BYTES is used up, so is any that keeps twice its size."""
PARTITION_BYTES: Final = 400
"""Memory for each partition of an open request."""
FEW_PARTITIONS: Final = 40
"""The state of a request for no more partitions is small, like that of its connection, and is not counted."""
OPEN_BYTES = 1024 * 1024 * 1024
"""Limit of the state of all other requests. The real one is usually smaller: a part of the memory budget. Those that wait get half."""
NO_ROOM_MS: Final = 200
"""A request without room for its state gets an empty response after this time."""

_READ: Final = Operation.READ
_TOPIC: Final = Resource.TOPIC
_NOT_HERE: Final = ReadResult(ErrorCode.NOT_LEADER_OR_FOLLOWER)
_DENIED: Final = ReadResult(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
_MOVED: Final = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)


class _DeniedPartition:
    """Takes the place of a partition that the client may not read. The error ends the request, so nothing else is called."""

    kept = ALL_KEPT

    def read(self, *call: Any) -> None:
        call[-1](_DENIED)


_DENIED_PARTITION: Any = _DeniedPartition()


def error_body(version: int, code: int) -> bytes | None:
    """A response with only an error code, which exists from v7 on."""
    return b"".join(encode_fetch_response(version, code, 0, ())[0]) if version >= 7 else None


class FetchHandler:
    """Decodes the request, opens its fetch session, and starts a `_PendingFetch`."""

    __slots__ = ("_bytes_max", "_sampler", "_services")

    def __init__(self, services: Services) -> None:
        self._services = services
        self._sampler = services.sampler
        self._bytes_max = int_setting(services.broker.settings, "fetch.max.bytes")

    def handle(self, request: Request) -> None:
        version, services = request.api_version, self._services
        if request.size > BYTES_FREE:
            services.check_fetch_bytes(request.size)
        body, _ = decode_fetch_request(request.buffer, request.position, version)
        context = services.sessions.open(body, version >= 13)
        if context.error:
            parts, size = encode_fetch_response(version, context.error, 0, ())
            request.reply_parts(parts, size)
            return
        if len(context.partitions) > PARTITIONS_FREE:
            try:
                services.check_partitions(len(context.partitions))
            except ProtocolError:
                services.sessions.remove(context.session_id)
                raise
        bytes_max = self._bytes_max
        if services.throttling.active:
            throttle_ms, bytes_max = services.throttling.fetch_limits(request, bytes_max)
            if throttle_ms:
                request.reply(self._empty(request, context, throttle_ms))
                return
        if len(context.partitions) > FEW_PARTITIONS and not self._has_room(len(context.partitions)):
            services.wheel.add(NO_ROOM_MS, partial(request.reply, self._empty(request, context, 1)))
            return
        pending = _PendingFetch(services, request, body, context, bytes_max)
        sampler = self._sampler
        sampler.countdown -= 1
        if sampler.countdown < 0:
            pending.sample = sampler.take("Fetch", request)
        pending.start()

    def _has_room(self, partitions: int) -> bool:
        """For the state of a request. Beyond the limit, each connection still gets an equal share of it, so that large requests exclude no others."""
        services = self._services
        limit_bytes = services.budget.part(OPEN_BYTES)
        if services.open_fetches.used_bytes < limit_bytes:
            return True
        return partitions * PARTITION_BYTES * services.dispatcher.stats.connections <= limit_bytes and not services.budget.nearly_used_up

    def _empty(self, request: Request, context: FetchContext, throttle_ms: int) -> bytes:
        """The response to a throttled request, or to one without room for its state. It has no partitions, and the client asks again."""
        session_id = context.session_id
        if not context.incremental:
            self._services.sessions.remove(session_id)
            session_id = 0
        return b"".join(encode_fetch_response(request.api_version, 0, session_id, (), throttle_time_ms=throttle_ms)[0])


class _PendingFetch:
    """One Fetch request: reads all its partitions (a pass). Below `min_bytes` it waits for a higher high watermark and starts another pass.

    It is also its own timer: the timer wheel calls the object when `max_wait_ms` is over.
    Invariants:
    - `_budget`: bytes that the partitions which are not read yet may return in this pass.
    - `_allowed`: size limit of this pass because of UNSENT_BYTES. `_cut`: `_budget` has limited a read of this pass.
    - `_exempt`: that has kept a pass below `min_bytes`, so UNSENT_BYTES no longer applies.
    - `_chunks`: buffers in the results of this pass. From CHUNKS_MAX on the response is full, however few bytes it has.
    - `_pinned`: memory that these results keep alive beyond their own size.
    - `_min_one`: the next partition with data may exceed the limits by one batch, so that a large batch does not block its consumer (KIP-74).
    - `_outstanding`: reads of the running pass without a result, plus one while the pass is being started.
    - It is registered as a waiter of its partitions only between passes. `_interrupted`: records may have arrived during the last one.
    - `_reserved`: bytes of this pass that are counted in the memory budget. `_unreserved`: results from memory that are not counted yet.
    - `_state_bytes`: counted in the memory budget until the request ends; 0 with few partitions.
    - `_reading`: expected bytes of running disk reads, by position. `_next`: where the pass continues when one ends, -1 = it does not wait for that.
    """

    __slots__ = (
        "_allowed",
        "_budget",
        "_chunks",
        "_context",
        "_cut",
        "_expired",
        "_floor",
        "_interrupted",
        "_isolated",
        "_min_one",
        "_nearest",
        "_next",
        "_outstanding",
        "_partitions",
        "_pinned",
        "_reading",
        "_request",
        "_reserved",
        "_results",
        "_services",
        "_slot",
        "_starting",
        "_state_bytes",
        "_unreserved",
        "_wait_ms",
        "_waiting",
        "_woken",
        "bytes_max",
        "bytes_min",
        "sample",
    )

    def __init__(self, services: Services, request: Request, body: FetchRequest, context: FetchContext, limit_bytes: int) -> None:
        self._services = services
        self._request = request
        self._context = context
        self._isolated = body.isolation_level == 1
        self._nearest = nearest_reads(services, request, body.rack) if body.rack else None
        self._wait_ms = body.max_wait_ms
        self._expired = body.max_wait_ms <= 0
        self._state_bytes = 0
        self.bytes_max = max(min(body.max_bytes, limit_bytes), 0)
        self.bytes_min = min(body.min_bytes, self.bytes_max)
        get, get_by_id = services.broker.partitions.get, services.broker.partitions.get_by_id
        self._partitions: list[tuple[FetchPartition, Partition | None]] = [
            (asked, get(asked.topic, asked.partition) if isinstance(asked.topic, str) else get_by_id(asked.topic, asked.partition))
            for asked in context.partitions
        ]
        self._results: list[ReadResult | None] = []
        self._outstanding = 0
        self._starting = -1  # position of the partition whose read is being started
        self._allowed = self._budget = self._chunks = self._pinned = 0
        self._cut = False
        self._floor = GRANTED_BYTES  # rises if it is too little for `bytes_min`
        self._min_one = True
        self._interrupted = False
        self._reserved = self._unreserved = 0
        self._reading: dict[int, int] = {}
        self._next = -1
        self._waiting = False
        self._woken = False
        self._slot: Slot | None = None
        self.sample: Sample | None = None

    def start(self) -> None:
        self._request.on_end = self._cancel
        if len(self._partitions) > FEW_PARTITIONS:
            self._state_bytes = PARTITION_BYTES * len(self._partitions)
            self._services.open_fetches.add(self._state_bytes)
        self._pass()

    # One pass over all partitions

    def _pass(self, start: int = 0) -> None:
        """Read the partitions from position `start` on, at most PARTITIONS_PER_TURN; later turns read the rest."""
        partitions = self._partitions
        memory = self._services.budget
        others = self._services.dispatcher.stats.unsent_bytes + self._services.reading.used_bytes - self._reserved
        allowed = max((UNSENT_BYTES - others) // 2, self._floor)
        if start:  # other requests may have taken memory since the last turn
            if allowed < self._allowed:
                self._allowed = allowed
                self._budget = min(self._budget, allowed - self._reserved)
            self._budget = min(self._budget, SHORT_BYTES - self._reserved if memory.short else memory.free_bytes // 2)
        else:
            if self.sample is not None:
                self.sample.reached("wait")
            self._results = [None] * len(partitions)
            self._outstanding = len(partitions) + 1
            self._allowed, self._cut = allowed, False
            self._budget = min(min(self.bytes_max, allowed), SHORT_BYTES if memory.short else (memory.limit_bytes - memory.used_bytes) // 2)
            self._chunks = self._unreserved = self._pinned = 0
            self._min_one = True
            self._interrupted = False
        if memory.short and memory.nearly_used_up:
            self._budget, self._min_one = 0, False
        self._starting = start
        try:
            if self._services.authorizer.active:
                self._check_rights(start)  # each time: an ACL may have been changed while the request was waiting
            stop = self._start_reads(start, min(start + PARTITIONS_PER_TURN, len(partitions)))
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)
            self._skip(self._starting + (self._results[self._starting] is not None))
            return
        self._starting = -1
        if self._unreserved and self._outstanding > 1:  # the results stay until a later turn
            self._reserve(self._unreserved)
            self._unreserved = 0
        if stop < len(partitions):
            self._interrupted = True
            if len(self._reading) < DISK_READS_MAX:
                self._request.later(partial(self._continue_pass, stop))
            else:
                self._next = stop
            return
        self._outstanding -= 1
        if not self._outstanding:
            self._end_pass()

    def _check_rights(self, start: int) -> None:
        """Of the partitions that are read in this turn."""
        services = self._services
        rights = services.authorizer.rights(self._request.connection)
        if rights is None:
            return
        allowed: TopicKey | None = None  # The partitions of a topic follow each other.
        for place in range(start, min(start + PARTITIONS_PER_TURN, len(self._partitions))):
            asked = self._partitions[place][0]
            if asked.topic == allowed:
                continue
            name = asked.topic if isinstance(asked.topic, str) else services.topic_name(asked.topic)
            if name is None or rights.may(_READ, _TOPIC, name):
                allowed = asked.topic
            else:
                services.authorizer.refuse(rights, _READ, _TOPIC, name)
                self._partitions[place] = (asked, _DENIED_PARTITION)

    def _start_reads(self, start: int, stop: int) -> int:
        """Returns the position of the first partition whose read was not started."""
        partitions, isolated = self._partitions, self._isolated
        now_ns = self._request.route.now_ns
        end_ns = now_ns() + READING_NS_MAX
        for place in range(start, stop):
            asked, partition = partitions[place]
            self._starting = place
            done = partial(self._take, place)
            if partition is None:
                done(_NOT_HERE)
                continue
            if asked.fetch_offset < partition.kept.deleted_end and asks_for_gaps(self._request.client_id):
                done(OUT_OF_RANGE)
                continue
            limit = max(min(asked.max_bytes, self._budget), 0)
            self._cut |= limit < asked.max_bytes
            if self._nearest is None or partition is _DENIED_PARTITION:
                partition.read(asked.fetch_offset, limit, asked.current_leader_epoch, isolated, self._min_one, done)
            else:
                self._nearest.read(partition, asked, limit, isolated, self._min_one, done)
            if self._results[place] is None:
                # It reads from disk. Reserve the expected size, so that other partitions do not use it.
                self._interrupted, self._min_one = True, False
                expected = min(limit, max(partition.available_bytes(asked.fetch_offset), 0))
                self._budget -= expected
                self._reserve(expected)
                self._reading[place] = expected
                if len(self._reading) >= DISK_READS_MAX:
                    return place + 1
            if place + 1 < stop and now_ns() > end_ns:
                return place + 1
        return stop

    def _reserve(self, size_bytes: int) -> None:
        self._reserved += size_bytes
        self._services.reading.add(size_bytes)

    def _continue_pass(self, start: int) -> None:
        try:
            if self._request.done:  # the client has disconnected
                self._skip(start)
            else:
                self._pass(start)
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)

    def _skip(self, start: int) -> None:
        """The request is done: start no reads from position `start` on. The running ones end the pass, which releases their memory."""
        self._outstanding -= len(self._results) - start + 1
        if not self._outstanding:
            self._end_pass()

    def _take(self, place: int, result: ReadResult) -> None:
        if self._results[place] is not None:
            return
        if result.error is SLOW:
            result = result._replace(error=ErrorCode.NONE)
        pinned = _pinned_bytes(result) if result.size else 0
        if pinned > COPIED_BYTES and (result.size <= COPIED_BYTES or (self._allowed == GRANTED_BYTES and result.size < pinned)):
            result, pinned = result._replace(chunks=(b"".join(result.chunks),)), 0
        self._pinned += pinned
        self._results[place] = result
        if result.size and place == self._starting:
            self._min_one = False
            self._budget -= result.size
            self._unreserved += result.size + pinned
        if result.size:
            self._chunks += len(result.chunks)
            if self._chunks >= CHUNKS_MAX:
                self._budget = 0
        if place != self._starting:  # it was read from disk
            unexpected = max(result.size - self._reading.pop(place, 0), 0)
            self._budget -= unexpected
            self._reserve(unexpected + pinned)
            if self._next >= 0:
                self._request.later(partial(self._continue_pass, self._next))
                self._next = -1
        self._outstanding -= 1
        if not self._outstanding:
            try:
                self._end_pass()
            except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
                self._request.fail(error)

    def _end_pass(self) -> None:
        if self._reserved:
            self._services.reading.add(-self._reserved)
            self._reserved = 0
        if self._request.done:
            return
        size = 0
        urgent = False
        for result in self._results:
            if result is not None:
                size += result.size
                urgent |= result.error != 0 or result.preferred_replica >= 0
        full = 2 * self._chunks >= CHUNKS_MAX  # a read that was cut short may have fewer: not all entries have records
        if size >= self.bytes_min or full or urgent or self._expired or not self._partitions:
            self._respond()
            return
        if size and self._cut and self._allowed < self.bytes_max:
            self._floor = max(2 * self._allowed, self.bytes_min + GRANTED_BYTES)
            self._pass()
            return
        if self._state_bytes and 2 * self._services.open_fetches.used_bytes > self._services.budget.part(OPEN_BYTES):
            self._respond(0 if size else min(self._wait_ms, NO_ROOM_MS))  # the other half is for requests that find records
            return
        if self._slot is None:
            self._slot = self._services.wheel.add(self._wait_ms, self)
        moved = self._interrupted and self._has_moved()
        if moved and self._available() >= self.bytes_min:
            self._wake()
        else:
            self._wait()
        if size or moved:
            self._results = []  # release the memory; they are read again when there is enough

    # Waiting

    def _wait(self) -> None:
        self._waiting = True
        for _, partition in self._partitions:
            if partition is not None:
                partition.add_waiter(self._wake)

    def _stop_waiting(self) -> None:
        if self._waiting:
            self._waiting = False
            for _, partition in self._partitions:
                if partition is not None:
                    partition.remove_waiter(self._wake)

    def _has_moved(self) -> bool:
        """Whether a high watermark or last stable offset is larger than in the results of the last pass."""
        return any(
            partition is not None
            and result is not None
            and (partition.high_watermark > result.high_watermark or partition.last_stable_offset > result.last_stable_offset)
            for (_, partition), result in zip(self._partitions, self._results, strict=True)
        )

    def _available(self) -> int:
        total = 0
        for asked, partition in self._partitions:
            if partition is None:
                continue
            available = partition.available_bytes(asked.fetch_offset)
            if self._isolated:
                available -= partition.available_bytes(max(asked.fetch_offset, partition.last_stable_offset))
            total += min(available, asked.max_bytes)
        return total

    def _wake(self) -> None:
        """A high watermark or a leader changed. Reads again after this turn of the loop, to include all its changes in one response."""
        if not self._woken:
            self._woken = True
            self._services.broker.clock.call_soon(partial(self._request.resume, self._read_again))

    def _read_again(self) -> None:
        self._woken = False
        if not self._request.done and not self._outstanding:
            try:
                self._stop_waiting()
                self._pass()
            except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
                self._request.fail(error)

    def __call__(self) -> None:
        """Timeout: respond with the available records."""
        self._slot = None
        self._expired = True
        self._request.resume(self._end_waiting)

    def _end_waiting(self) -> None:
        if self._request.done or self._outstanding:
            return
        try:
            self._stop_waiting()
            if self._results and not self._woken:
                if self.sample is not None:
                    self.sample.reached("wait")
                self._respond()  # the last pass found nothing, and nothing has changed since
            else:
                self._pass()
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)

    def _release(self) -> None:
        if self._slot is not None:
            self._slot.pop(self, None)
            self._slot = None
        if self._state_bytes:
            self._services.open_fetches.add(-self._state_bytes)
            self._state_bytes = 0

    def _cancel(self) -> None:
        self._release()
        self._stop_waiting()
        self._partitions = []

    # The response

    def _respond(self, delay_ms: int = 0) -> None:
        self._release()
        request = self._request
        if self.sample is not None:
            self.sample.reached("read")
        version = request.api_version
        leaders: set[int] = set()
        results = [
            self._fetched(asked, result if result is not None else _NOT_HERE, leaders)
            for (asked, _), result in zip(self._partitions, self._results, strict=True)
        ]
        topics = self._context.select(results)
        endpoints = self._services.endpoints(leaders, request) if leaders and version >= 16 else ()
        parts, size = encode_fetch_response(version, 0, self._context.session_id, topics, endpoints)
        request.pinned_bytes = self._pinned
        if delay_ms:
            request.on_end = None  # it would keep this object
            self._services.wheel.add(delay_ms, partial(request.reply_parts, parts, size))
        else:
            request.reply_parts(parts, size)

    def _fetched(self, asked: FetchPartition, result: ReadResult, leaders: set[int]) -> FetchedPartition:
        error = result.error
        if not error:
            return FetchedPartition(
                asked.partition,
                0,
                result.high_watermark,
                result.last_stable_offset,
                result.log_start_offset,
                result.aborted_transactions if self._isolated else None,
                result.chunks,
                result.size,
                None,
                result.preferred_replica,
            )
        leader: LeaderHint | None = None
        if error in _MOVED:
            why, leader = self._services.not_here(asked.topic, asked.partition)
            if error == ErrorCode.NOT_LEADER_OR_FOLLOWER:
                error = why
            if self._request.api_version < 12:
                leader = None
            elif leader is not None:
                leaders.add(leader.leader_id)
        elif error == ErrorCode.KAFKA_STORAGE_ERROR and self._request.api_version < 6:
            error = ErrorCode.NOT_LEADER_OR_FOLLOWER  # the retriable error that older clients know
        back = self._nearest.way_back(asked) if self._nearest is not None and error == ErrorCode.NOT_LEADER_OR_FOLLOWER else -1
        aborted = () if self._isolated else None
        return FetchedPartition(
            asked.partition,
            error,
            result.high_watermark,
            result.last_stable_offset,
            result.log_start_offset,
            aborted,
            leader=leader,
            preferred_replica=back,
        )


def _pinned_bytes(result: ReadResult) -> int:
    """Memory that a result with records keeps alive beyond its own size: a slice keeps the whole buffer that it was taken from, up to 16 MiB.

    Only the first and the last chunk are checked. Those between them are whole entries.
    """
    first, last = result.chunks[0], result.chunks[-1]
    head = first.obj if isinstance(first, memoryview) else first
    tail = last.obj if isinstance(last, memoryview) else last
    return max(memoryview(head).nbytes + (0 if tail is head else memoryview(tail).nbytes) - result.size, 0)


def _injected(body: FetchMessage, code: int, version: int) -> FetchResponse:
    """Since version 7 the error is in the top-level field, because an incremental request names only some partitions."""
    if version >= 7:
        return FetchResponse(error_code=code)
    return FetchResponse(
        responses=[
            FetchableTopicResponse(
                topic=topic.topic,
                partitions=[PartitionData(partition_index=part.partition, error_code=code, high_watermark=-1) for part in topic.partitions],
            )
            for topic in body.topics
        ]
    )


API = Api(
    FetchMessage,
    FetchResponse,
    versions=(4, 18),
    rights=in_handler("READ on each topic"),
    handler=lambda services, api: FetchHandler(services).handle,
    error_body=error_body,
    steady=True,
    injected=_injected,
    urgent_bytes=ANY_SIZE,
)
