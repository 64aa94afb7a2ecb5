"""ShareFetch (key 78), versions 1-2: acknowledge records of a share group, then lock and return the next ones.

v2 exact record limit (KIP-1206), renewal of locks (KIP-1222). Records are locked in the turn in which the response is sent, so a request that waits
holds none. `batch_size` is ignored: locks are divided wherever acknowledgements need it. With our own field `idle_wait_ms`, a request whose queues
have no unfinished job waits so much longer, or until the next request of its session. It gets no job if its client has stopped probing.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial

from broker.io.timer_wheel import Slot
from broker.network.request import Request
from broker.serving.api import WHOLE_BYTES, Api, only_code
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from broker.serving.shares import (
    ELEMENTS_MAX,
    NO_PROBLEM,
    RESPONSE_RECORDS_MAX,
    SHARE_CONSUMER,
    Problem,
    ShareRequest,
    named_partitions,
    partition_id_of,
    problem_of,
    topic_and_index,
)
from broker.settings import int_setting
from broker.shares.delivery.dispatch import Dispatch
from broker.shares.delivery.fetch import Delivery, Demand
from broker.shares.delivery.fetched_partitions import Watch
from broker.shares.delivery.queue import Queue
from broker.shares.reading.loader import READS_MAX
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.share_fetch import (
    AcquiredRecords,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
    ShareFetchableTopicResponse,
    ShareFetchRequest,
    ShareFetchResponse,
)
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.sharing import CLOSE, OPEN, PREFETCH, RECORD_LIMIT, CallRules
from wal.entry import GroupId

RESPONSE_BYTES_MAX, SHORT_BYTES = 4 << 20, 256 << 10
"""The second limit applies while memory is short."""
TURN_NS_MAX = 2_000_000


def handle(services: Services, request: Request, body: ShareFetchRequest, reply: Reply) -> None:
    named, sessions = named_partitions(services, body.topics), services.broker.shares.sessions
    acknowledged = {partition_id: batches for partition_id, batches in named.items() if batches}
    group, member, epoch = body.group_id or "", body.member_id or "", body.share_session_epoch
    if body.is_renew_ack and (body.max_bytes or body.min_bytes or body.max_records or body.max_wait_ms):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A request that renews locks fetches nothing; set its limits and its wait to 0.")
    if epoch == OPEN and acknowledged:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The request that opens a share session cannot acknowledge records.")
    session = sessions.open(group, member, request.connection) if epoch == OPEN else sessions.resume(group, member, epoch, request.connection)
    sessions.update(session, named, [partition_id_of(topic.topic_id, index) for topic in body.forgotten_topics_data for index in topic.partitions])
    session.prefetches = body.share_acquire_mode == PREFETCH
    counts_calls = body.counts_calls and session.prefetches and services.broker.shares.context.settings(group).stores_endings
    session.calls = CallRules(counts_calls, body.call_timeout_ms, body.reports_calls)
    share = ShareRequest(services, request, session)
    if counts_calls:  # its locks can outlast its silence, but must not outlast its machine
        request.connection.close_if_unreachable(share.lock_ms)
    fetch = _PendingFetch(share, body, reply)
    share.acknowledge(acknowledged, body.is_renew_ack, fetch.respond if epoch == CLOSE or body.max_records <= 0 else fetch.start)
    if epoch == CLOSE:
        sessions.end(session)
    share.maybe_let_pass()


class _PendingFetch:
    """`_due`: partitions to look at. `_waiting`: those whose jobs it could not have; each is due again when it wakes the request. The session watches
    those without jobs.

    `_offered`: estimated bytes of each partition, while they are fewer than `_bytes_min` together. `_loading`: those that wait for a read,
    with its weight.
    """

    def __init__(self, share: ShareRequest, body: ShareFetchRequest, reply: Reply) -> None:
        self._share = share
        self._body = body
        self._reply = reply
        exact = body.share_acquire_mode in (RECORD_LIMIT, PREFETCH)
        session = share.session
        self._demand = Demand(session.member, min(body.max_records, RESPONSE_RECORDS_MAX), body.max_bytes, exact, session.prefetches, session.calls)
        self._bytes_min = body.min_bytes if body.min_bytes > 1 and body.max_wait_ms > 0 else 0
        self._offered: dict[GroupId, int] = {}
        self._due: OrderedDict[GroupId, None] = OrderedDict()
        self._waiting: dict[GroupId, Watch] = {}
        self._loading: dict[GroupId, int] = {}
        self._deliveries: dict[GroupId, Delivery] = {}
        self._problems: dict[GroupId, Problem] = {}
        self._refusals: dict[GroupId, Problem] = {}
        """These partitions have no place for the group. The request waits all the same, or its client would repeat it without a pause."""
        self._expired = body.max_wait_ms <= 0
        self._scheduled = False
        self._timer: Slot | None = None
        self._named = session.partitions.all() if body.share_session_epoch == OPEN else []
        """The partitions of a session's first request, in its order."""
        self._epoch = session.epoch
        self._may_idle = body.idle_wait_ms > 0
        """It does so at most once."""
        self._is_idle = False
        """It waits for `idle_wait_ms`. Only empty queues allow that, because some obstacles end without waking a fetch, such as a pause."""

    def start(self) -> None:
        services, request, demand = self._share.services, self._share.request, self._demand
        demand.size_bytes = min(demand.size_bytes, RESPONSE_BYTES_MAX, int_setting(services.broker.settings, "fetch.max.bytes"))
        throttle_ms = 0
        if services.throttling.active:
            throttle_ms, demand.size_bytes = services.throttling.fetch_limits(request, demand.size_bytes)
        session = self._share.session
        if throttle_ms or not session.partitions.size:
            self.respond()
            return
        request.on_end = self._release
        session.partitions.check_terms(self._terms())
        session.partitions.listeners[self._wake] = None
        self._due.update(session.partitions.due)
        first = session.take_first(self._share.shares.context.clock.now_ms())
        if first is not None and first in self._due:
            self._due.move_to_end(first, last=False)
        self._look()

    def _terms(self) -> tuple[object, ...]:
        """Return all that decides the result of an empty queue, apart from its partition. The metadata has the settings and the ACLs."""
        services = self._share.services
        rights = services.authorizer.rights(self._share.request.connection)
        return services.broker.image.version, rights, services.broker.partitions.lease_version()

    def _look(self) -> None:
        share, demand, budget = self._share, self._demand, self._share.services.budget
        self._scheduled = False
        if not self._may_read_group():  # the client's next request gets the error
            self.respond()
            return
        if share.session.ended or budget.is_nearly_used_up_without(share.shares.context.windows):
            self._due.clear()
            self._may_idle = False  # these partitions would not wake it
        elif budget.short:
            demand.size_bytes = min(demand.size_bytes, SHORT_BYTES)
        now_ns = share.request.route.now_ns
        end_ns = now_ns() + TURN_NS_MAX
        while self._due and demand.records > 0 and self._may_read():
            partition_id = self._due.popitem(last=False)[0]
            try:
                self._take(partition_id)
            except KafkaError as error:
                self._problems[partition_id] = problem_of(error)
            if now_ns() > end_ns:
                break
        if self._bytes_min and not self._due and (self._expired or self._problems or sum(self._offered.values()) >= self._bytes_min):
            self._bytes_min = 0
            self._due.update(dict.fromkeys(self._offered))
        if self._due and not self._deliveries and self._may_read():
            self._schedule()
        elif self._deliveries or self._problems or self._expired:
            self.respond()
            return
        if self._timer is None:
            self._timer = share.services.wheel.add(self._body.max_wait_ms, self._expire)

    def _may_read(self) -> bool:
        return sum(self._loading.values()) < READS_MAX

    def _take(self, partition_id: GroupId) -> None:
        share, session = self._share, self._share.session
        self._stop_waiting(partition_id)
        queues = share.queues(partition_id)
        queue = queues.queues.get(session.group)
        self._refusals.pop(partition_id, None)
        if queue is None:
            share.shares.starter.start(queues, session.group)
            if (refusal := queues.refusal()) is not None:
                self._refusals[partition_id] = problem_of(refusal)
        elif self._bytes_min:
            self._offered[partition_id] = queue.available_bytes()
        elif queue.open and (delivery := Dispatch(queue, self._demand).run()).acquired:
            self._deliveries[partition_id] = delivery
            session.holding[partition_id] = None
            session.unfinished = partition_id if queue.is_inside_large_batch() else None
            session.partitions.end_turn(partition_id)
            return
        elif queue.reads:
            self._loading[partition_id] = queue.reads
        is_quiet = _is_empty(queue) and session.partitions.maybe_rest(partition_id, queues)
        if not is_quiet:
            self._waiting[partition_id] = Watch(queues, partial(self._wake, partition_id))

    def _stop_waiting(self, partition_id: GroupId) -> None:
        if partition_id in self._waiting:
            self._waiting.pop(partition_id).cancel()

    def _wake(self, partition_id: GroupId) -> None:
        if self._is_idle:
            self._stop_idling()
            if self._share.shares.sessions.is_silent(self._share.request.connection):
                self._expire()
        if not self._expired:
            self._due[partition_id] = None
            if partition_id in self._loading:  # use what was read before reading more
                del self._loading[partition_id]
                self._due.move_to_end(partition_id, last=False)
            self._schedule()

    def _expire(self) -> None:
        if self._may_idle and self._has_nothing_to_do():
            self._begin_idling()
            return
        if self._is_idle:
            self._stop_idling()
        self._expired = True
        self._schedule()

    def _has_nothing_to_do(self) -> bool:
        session = self._share.session
        is_last_request = session.epoch == self._epoch and not session.ended
        if self._due or not is_last_request or not self._share.shares.sessions.allows_idle_waits:
            return False
        return all(_is_empty(watch.queues.queues.get(session.group)) for watch in self._waiting.values())

    def _begin_idling(self) -> None:
        self._may_idle = False
        self._is_idle = True
        self._share.session.on_change = self._expire
        self._timer = self._share.services.wheel.add(self._body.idle_wait_ms, self._expire)

    def _stop_idling(self) -> None:
        """The next look begins an ordinary wait."""
        self._is_idle = False
        self._share.session.on_change = None
        self._stop_timer()

    def _may_read_group(self) -> bool:
        """The client may have lost this right while the request was waiting."""
        rights = self._share.services.authorizer.rights(self._share.request.connection)
        return rights is None or rights.may(Operation.READ, Resource.GROUP, self._share.session.group)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.pop(self._expire, None)
            self._timer = None

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._share.soon(self._look)

    def _release(self) -> None:
        self._share.request.on_end = None
        if self._is_idle:
            self._stop_idling()
        self._stop_timer()
        self._share.session.partitions.listeners.pop(self._wake, None)
        for partition_id in list(self._waiting):
            self._stop_waiting(partition_id)

    def respond(self) -> None:
        """Only the first response of a session names the partitions without news."""
        self._release()
        self._problems = self._refusals | self._problems
        share = self._share
        is_first = self._body.share_session_epoch == OPEN
        named = self._named if is_first else {**self._deliveries, **self._problems, **share.acknowledged}
        topics: dict[bytes, list[PartitionData]] = {}
        for partition_id in named:
            topic_id, index = topic_and_index(partition_id)
            topics.setdefault(topic_id, []).append(self._result(partition_id, index))
        responses = [ShareFetchableTopicResponse(topic_id=topic_id, partitions=partitions) for topic_id, partitions in topics.items()]
        endpoints = [NodeEndpoint(**one._asdict()) for one in share.endpoints()]
        self._reply(ShareFetchResponse(acquisition_lock_timeout_ms=share.lock_ms, responses=responses, node_endpoints=endpoints))

    def _result(self, partition_id: GroupId, index: int) -> PartitionData:
        result = PartitionData(partition_index=index, records=b"")
        result.error_code, result.error_message = self._problems.get(partition_id, NO_PROBLEM)
        result.acknowledge_error_code, result.acknowledge_error_message = self._share.acknowledged.get(partition_id, NO_PROBLEM)
        leader_id, leader_epoch = self._share.hint(partition_id, result.error_code, result.acknowledge_error_code)
        result.current_leader = LeaderIdAndEpoch(leader_id=leader_id, leader_epoch=leader_epoch)
        if (delivery := self._deliveries.get(partition_id)) is not None:
            result.records = delivery.records()
            result.is_urgent = delivery.is_urgent and self._demand.prefetches
            result.is_quiet = delivery.is_quiet and self._demand.prefetches
            result.takes_starts = delivery.takes_starts
            result.acquired_records = [
                AcquiredRecords(first_offset=first, last_offset=stop - 1, delivery_count=count, ending=ending)
                for first, stop, count, ending in delivery.acquired
            ]
        return result


def _is_empty(queue: Queue | None) -> bool:
    if queue is None or not queue.open or queue.reads:
        return False
    is_busy = queue.ledger.locked_records or queue.ledger.ready_count  # much cheaper than the counts
    return not is_busy and not queue.jobs().unfinished


API = Api(
    ShareFetchRequest,
    ShareFetchResponse,
    versions=(1, 2),
    rights=SHARE_CONSUMER,
    handler=replying(handle),
    on_error=lambda body, code, message: ShareFetchResponse(error_code=code, error_message=message or None),
    error_body=only_code(ShareFetchResponse),
    steady=True,
    elements_max=ELEMENTS_MAX,
    urgent_bytes=WHOLE_BYTES,
)
