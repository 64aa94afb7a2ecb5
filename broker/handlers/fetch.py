"""Fetch (key 1), versions 4-18: read records below the high watermark; wait up to `max_wait_ms` for at least `min_bytes`.

v5 log start offset · v6 KAFKA_STORAGE_ERROR · v7 sessions (KIP-227) · v9 leader epoch (KIP-320) · v10 zstd · v11 rack · v12 flexible, current
leader · v13 topic ids (KIP-516) · v15 replica state as a tag · v16 endpoints (KIP-951) · v17, v18 only for followers. Followers replicate by Raft, so
their replica ids are ignored. A client that names its rack may read from a follower, and so may a debugging tool (`broker.serving.nearest`).

Each request has a session (`broker.serving.fetch_sessions`), and reads only the partitions that are due in it (`broker.serving.fetch_pass`).

Records are committed, so a former leader returns no wrong ones. But its log may end too early. So these wait until the leases are confirmed
(`raft.confirmations`): the first request of a session, one that does not want to wait, and a response without records or with OFFSET_OUT_OF_RANGE.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from broker.io.timer_wheel import Slot
from broker.network.phases import Sample
from broker.network.request import Request
from broker.partition.api import ReadResult
from broker.serving.api import ANY_SIZE, Api
from broker.serving.fetch_pass import GRANTED_BYTES, FetchPass
from broker.serving.fetch_session import FetchSession
from broker.serving.nearest import nearest_reads, own_reads
from broker.serving.permissions import in_handler
from broker.serving.services import BYTES_FREE, Services
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from chronik._kafka.protocol._generated.fetch import FetchRequest as FetchMessage
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.fetch import (
    FetchedPartition,
    FetchPartition,
    FetchRequest,
    decode_fetch_request,
    encode_fetch_response,
    encode_quiet_partition,
)
from chronik._kafka.protocol.produce import PARTITIONS_FREE, LeaderHint, TopicKey

NO_ROOM_MS: Final = 200
"""A request without memory for its session gets an empty response after this time."""

_MOVED: Final = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)

Topics = list[tuple[TopicKey, list[FetchedPartition | bytes]]]


def error_body(version: int, code: int) -> bytes | None:
    """A response with only an error code, which exists from v7 on."""
    return _without_partitions(version, code, 0, 0) if version >= 7 else None


def _without_partitions(version: int, code: int, session_id: int, throttle_ms: int) -> bytes:
    return b"".join(encode_fetch_response(version, code, session_id, (), throttle_time_ms=throttle_ms)[0])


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
        session = services.sessions.open(body, version >= 13, request.connection)
        if not isinstance(session, FetchSession):
            request.reply(_without_partitions(version, session, 0, 0))
            return
        if session.size > max(PARTITIONS_FREE, session.checked_size):
            self._check_size(session)
        bytes_max = self._bytes_max
        if services.throttling.active:
            throttle_ms, bytes_max = services.throttling.fetch_limits(request, bytes_max)
            if throttle_ms:
                request.reply(self._empty(request, session, throttle_ms))
                return
        if not session.is_kept and not services.sessions.admit(session, services.dispatcher.stats.connections):
            services.wheel.add(NO_ROOM_MS, partial(request.reply, self._empty(request, session, 1)))
            return
        pending = _PendingFetch(services, request, body, session, bytes_max)
        sampler = self._sampler
        sampler.countdown -= 1
        if sampler.countdown < 0:
            pending.sample = sampler.take("Fetch", request)
        pending.start()

    def _check_size(self, session: FetchSession) -> None:
        try:
            self._services.check_partitions(session.size)
        except ProtocolError:
            self._services.sessions.end(session)
            raise
        session.checked_size = session.size

    def _empty(self, request: Request, session: FetchSession, throttle_ms: int) -> bytes:
        """The response to a throttled request, or to one without memory for its session. It has no partitions, and the client asks again."""
        is_incremental = session.listed is None and session.is_kept
        if not is_incremental:
            self._services.sessions.end(session)
        return _without_partitions(request.api_version, 0, session.session_id, throttle_ms)


class _PendingFetch:
    """One Fetch request. It reads the due partitions of its session; below `min_bytes` it waits for a change, and reads again.

    It is also its own timer: the timer wheel calls the object when `max_wait_ms` is over.
    """

    __slots__ = (
        "_bytes_max",
        "_bytes_min",
        "_floor_bytes",
        "_has_changed",
        "_is_confirmed",
        "_is_confirming",
        "_is_expired",
        "_lease_version",
        "_leases",
        "_mark",
        "_nearest",
        "_pass",
        "_read_committed",
        "_request",
        "_services",
        "_session",
        "_slot",
        "_wait_ms",
        "sample",
    )

    def __init__(self, services: Services, request: Request, body: FetchRequest, session: FetchSession, limit_bytes: int) -> None:
        self._services = services
        self._request = request
        self._session = session
        self._read_committed = body.isolation_level == 1
        self._nearest = nearest_reads(services, request, body.rack) if body.rack else None
        if body.is_debugging:
            self._nearest = own_reads(services, request)
        self._bytes_max = max(min(body.max_bytes, limit_bytes), 0)
        self._bytes_min = min(body.min_bytes, self._bytes_max)
        self._floor_bytes = GRANTED_BYTES
        self._wait_ms = body.max_wait_ms
        self._is_expired = body.max_wait_ms <= 0
        self._pass: FetchPass | None = None
        """The running pass, or the last one if it has found nothing."""
        self._has_changed = False
        """Whether it was woken since the last pass began."""
        self._leases = services.broker.partitions.leases
        self._mark = self._leases.mark()
        self._is_confirming = False
        self._is_confirmed = False
        """Whether the leases were confirmed before the last pass began."""
        self._lease_version = 0
        """The version of the leases when the last pass began."""
        self._slot: Slot | None = None
        self.sample: Sample | None = None

    def start(self) -> None:
        self._request.on_end = self._cancel
        self._session.fetch = self
        asks_for_the_end = self._is_expired or self._bytes_min <= 0 or self._session.is_unread
        if asks_for_the_end and not self._leases.is_confirmed(self._mark):
            self._confirm()
        else:
            self._read()

    def _read(self) -> None:
        if self.sample is not None:
            self.sample.reached("wait")
        self._has_changed = False
        self._lease_version = self._services.broker.partitions.lease_version()
        self._session.check_terms(self._terms())
        started = FetchPass(self._services, self._request, list(self._session.due), self._read_committed, self._nearest, self._end_pass)
        self._pass = started
        started.start(self._bytes_max, self._floor_bytes)

    def _terms(self) -> tuple[object, ...]:
        """Return all that decides the result of a quiet partition, apart from its replica and its part of the request."""
        authorizer = self._services.authorizer
        request = self._request
        return (
            request.api_version,
            request.client_id,
            self._read_committed,
            authorizer.version,
            authorizer.rights(request.connection),
            self._lease_version,
            None if self._nearest is None else self._nearest.terms(),
        )

    def _end_pass(self) -> None:
        found = self._pass
        if found is None or self._request.done:
            return
        if found.size >= self._bytes_min or found.is_urgent or self._is_expired or not self._session.size:
            self._conclude(found)
        elif found.size and found.was_cut and found.allowed_bytes < self._bytes_max:
            self._floor_bytes = max(2 * found.allowed_bytes, self._bytes_min + GRANTED_BYTES)  # it was too little for `min_bytes`
            self._read()
        elif not self._services.sessions.may_wait(self._session):
            self._conclude(found, 0 if found.size else min(self._wait_ms, NO_ROOM_MS))
        else:
            self._wait(found)

    # Waiting

    def _wait(self, found: FetchPass) -> None:
        if self._slot is None:
            self._slot = self._services.wheel.add(self._wait_ms, self)
        if found.size:
            self._pass = None  # release the memory; the records are read again when there are enough
        if self._has_changed:
            self._resume_soon()

    def wake(self) -> None:
        if not self._has_changed:
            self._has_changed = True
            if self._pass is None or not self._pass.is_running:
                self._resume_soon()

    def _resume_soon(self) -> None:
        """Go on after this turn of the loop, to include all its changes in one response."""
        self._services.broker.clock.call_soon(partial(self._request.resume, self._resume))

    def __call__(self) -> None:
        """Timeout: respond with the available records."""
        self._slot = None
        self._is_expired = True
        self._request.resume(self._resume)

    def _resume(self) -> None:
        last = self._pass
        if self._session.fetch is not self or self._is_confirming or (last is not None and last.is_running):
            return
        try:
            if last is None or self._has_changed:
                self._read()
            elif self._is_expired:
                if self.sample is not None:
                    self.sample.reached("wait")
                self._conclude(last)
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)

    # Confirmation

    def _conclude(self, found: FetchPass, delay_ms: int = 0) -> None:
        """Respond, unless a former leader would give a stale answer. Then read again when the leases are confirmed."""
        if self._is_confirmed or not _tells_the_end(found) or self._is_current():
            self._respond(found, delay_ms)
        else:
            self._confirm()

    def _is_current(self) -> bool:
        """Whether regular heartbeats have confirmed the leases of the last pass, as they do during a wait."""
        has_same_leases = not self._has_changed and self._lease_version == self._services.broker.partitions.lease_version()
        return has_same_leases and self._leases.is_confirmed(self._mark)

    def _confirm(self) -> None:
        self._pass = None
        self._is_confirming = True
        self._leases.confirm(self._mark, self._on_confirmed)

    def _on_confirmed(self) -> None:
        self._is_confirming = False
        self._is_confirmed = True
        self._resume_soon()

    # The end

    def _release(self) -> None:
        self._request.on_end = None
        self._pass = None
        if self._slot is not None:
            self._slot.pop(self, None)
            self._slot = None
        self._services.sessions.release(self._session)

    def _cancel(self) -> None:
        """End the session, too: the client has missed a response, so it must begin with a full request."""
        self._release()
        self._services.sessions.end(self._session)

    def refuse(self, error: ErrorCode) -> None:
        self._release()
        self._request.reply(_without_partitions(self._request.api_version, error, 0, 0))

    def _respond(self, found: FetchPass, delay_ms: int = 0) -> None:
        request = self._request
        if self.sample is not None:
            self.sample.reached("read")
        leaders: set[int] = set()
        topics = self._all_results(found, leaders) if self._session.listed is not None else self._new_results(found, leaders)
        endpoints = self._services.endpoints(leaders, request) if leaders and request.api_version >= 16 else ()
        parts, size = encode_fetch_response(request.api_version, 0, self._session.session_id, topics, endpoints)
        request.pinned_bytes = found.pinned_bytes
        if self._nearest is not None and self._nearest.has_kept_client:
            self._session.forget_terms()
        self._release()
        if delay_ms:
            self._services.wheel.add(delay_ms, partial(request.reply_parts, parts, size))
        else:
            request.reply_parts(parts, size)

    def _new_results(self, found: FetchPass, leaders: set[int]) -> Topics:
        """Return the results for an incremental request: those that the client does not know yet."""
        topics: Topics = []
        for cached, result in zip(found.partitions, found.results, strict=True):
            self._session.settle(cached, result, self._read_committed)
            if cached.note_result(result):
                _add(topics, cached.asked.topic, self._fetched(cached.asked, result, leaders))
        return topics

    def _all_results(self, found: FetchPass, leaders: set[int]) -> Topics:
        """Return the results for a full request, in its order."""
        for cached, result in zip(found.partitions, found.results, strict=True):
            cached.note_result(result)
            cached.response = self._fetched(cached.asked, result, leaders)
            if self._session.settle(cached, result, self._read_committed):
                cached.response = encode_quiet_partition(self._request.api_version, cached.response)
        topics: Topics = []
        for cached in self._session.listed or ():
            _add(topics, cached.asked.topic, cached.response)
            if not isinstance(cached.response, bytes):
                cached.response = b""  # the session must not keep records alive
        return topics

    def _fetched(self, asked: FetchPartition, result: ReadResult, leaders: set[int]) -> FetchedPartition:
        error = result.error
        if not error:
            return FetchedPartition(
                asked.partition,
                0,
                result.high_watermark,
                result.last_stable_offset,
                result.log_start_offset,
                result.aborted_transactions if self._read_committed else None,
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
        aborted = () if self._read_committed else None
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


def _tells_the_end(found: FetchPass) -> bool:
    """Whether the client would conclude that there are no further records."""
    if not found.size:
        return True
    return found.is_urgent and any(result.error == ErrorCode.OFFSET_OUT_OF_RANGE for result in found.results)


def _add(topics: Topics, topic: TopicKey, result: FetchedPartition | bytes) -> None:
    if not topics or topics[-1][0] != topic:
        topics.append((topic, []))
    topics[-1][1].append(result)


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
