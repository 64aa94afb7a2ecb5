"""Reads the due partitions of a Fetch request once, within the limits of size, memory and time.

While the memory budget is short, results are small; when it is nearly used up, they are empty. Reads from disk count against the budget from their
start. A pass over many partitions takes several turns of the event loop; what it has gathered counts, too.

Long before that, results shrink as unread responses pile up (UNSENT_BYTES), so that consumers that stall hold little. Clients ask for the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from broker.network.request import Request
from broker.partition.api import CHUNKS_MAX, SLOW, Partition, ReadResult
from broker.security.acls import Rights
from broker.serving.fetch_session import CachedPartition
from broker.serving.gaps import OUT_OF_RANGE, asks_for_gaps
from broker.serving.nearest import NearestReads
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.produce import TopicKey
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

_READ: Final = Operation.READ
_TOPIC: Final = Resource.TOPIC
_NOT_HERE: Final = ReadResult(ErrorCode.NOT_LEADER_OR_FOLLOWER)
_DENIED: Final = ReadResult(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
_UNREAD: Final = ReadResult(ErrorCode.UNKNOWN_SERVER_ERROR)


class FetchPass:
    """One read of some partitions. It calls `done` when each has a result, also if the request has ended meanwhile.

    - `_budget`: bytes that the partitions which are not read yet may return.
    - `_min_one`: the next partition with data may exceed the limits by one batch, so that a large batch does not block its consumer (KIP-74).
    - `_outstanding`: reads without a result, plus one while reads are being started.
    - `_starting`: position of the partition whose read is being started, or -1.
    - `_reserved`: bytes that are counted in the memory budget. `_unreserved`: results from memory that are not counted yet.
    - `_reading`: expected bytes of running disk reads, by position. `_next`: where the pass continues when one ends, or -1.
    """

    __slots__ = (
        "_budget",
        "_chunks",
        "_done",
        "_floor_bytes",
        "_min_one",
        "_nearest",
        "_next",
        "_outstanding",
        "_read_committed",
        "_readable",
        "_reading",
        "_request",
        "_reserved",
        "_services",
        "_starting",
        "_unreserved",
        "allowed_bytes",
        "is_urgent",
        "partitions",
        "pinned_bytes",
        "results",
        "size",
        "was_cut",
    )

    def __init__(
        self,
        services: Services,
        request: Request,
        partitions: list[CachedPartition],
        read_committed: bool,
        nearest: NearestReads | None,
        done: Callable[[], None],
    ) -> None:
        self._services = services
        self._request = request
        self._read_committed = read_committed
        self._nearest = nearest
        self._done = done
        self.partitions = partitions
        self.results = [_UNREAD] * len(partitions)
        self.size = 0
        self.pinned_bytes = 0
        """Memory that the results keep alive beyond their own size."""
        self.is_urgent = False
        """Whether a result has an error or names another replica, or the response has as many buffers as it may."""
        self.allowed_bytes = 0
        """The size limit because of UNSENT_BYTES."""
        self.was_cut = False
        """Whether a limit other than the partition's own has applied to a read."""
        self._floor_bytes = 0
        self._budget = 0
        self._chunks = 0
        self._min_one = True
        self._outstanding = len(partitions) + 1
        self._starting = -1
        self._reserved = 0
        self._unreserved = 0
        self._reading: dict[int, int] = {}
        self._next = -1
        self._readable: TopicKey | None = None
        """The topic whose right was checked last in this turn."""

    @property
    def is_running(self) -> bool:
        return self._outstanding > 0

    def start(self, bytes_max: int, floor_bytes: int) -> None:
        """Begin to read. UNSENT_BYTES does not limit the results below `floor_bytes`."""
        self._floor_bytes = floor_bytes
        self.allowed_bytes = self._allowance()
        self._budget = min(bytes_max, self.allowed_bytes)
        self._read_from(0)

    def _allowance(self) -> int:
        others = self._services.dispatcher.stats.unsent_bytes + self._services.reading.used_bytes - self._reserved
        return max((UNSENT_BYTES - others) // 2, self._floor_bytes)

    def _continue(self, start: int) -> None:
        """Go on in a later turn. Other requests may have taken memory since the last one."""
        if self._request.done:
            self._skip(start)
            return
        allowed = self._allowance()
        if allowed < self.allowed_bytes:
            self.allowed_bytes = allowed
            self._budget = min(self._budget, allowed - self._reserved)
        self._read_from(start)

    def _read_from(self, start: int) -> None:
        memory = self._services.budget
        self._budget = min(self._budget, SHORT_BYTES - self._reserved if memory.short else memory.free_bytes // 2)
        if memory.short and memory.nearly_used_up:
            self._budget = 0
            self._min_one = False
        self._starting = start
        try:
            stop = self._start_reads(start, min(start + PARTITIONS_PER_TURN, len(self.partitions)))
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)
            has_result = self._starting < len(self.results) and self.results[self._starting] is not _UNREAD
            self._skip(self._starting + has_result)
            return
        self._starting = -1
        if self._unreserved and self._outstanding > 1:  # the results stay until a later turn
            self._reserve(self._unreserved)
            self._unreserved = 0
        if stop == len(self.partitions):
            self._count_down(1)
        elif len(self._reading) < DISK_READS_MAX:
            self._request.later(partial(self._continue, stop))
        else:
            self._next = stop

    def _start_reads(self, start: int, stop: int) -> int:
        """Returns the position of the first partition whose read was not started."""
        authorizer = self._services.authorizer
        rights = authorizer.rights(self._request.connection) if authorizer.active else None
        self._readable = None
        now_ns = self._request.route.now_ns
        end_ns = now_ns() + READING_NS_MAX
        for position in range(start, stop):
            self._starting = position
            self._start_read(position, rights)
            is_last = position + 1 == stop
            if len(self._reading) >= DISK_READS_MAX or (not is_last and now_ns() > end_ns):
                return position + 1
        return stop

    def _start_read(self, position: int, rights: Rights | None) -> None:
        cached = self.partitions[position]
        asked = cached.asked
        if rights is not None and not self._may_read(asked.topic, rights):
            self._take(position, _DENIED)
            return
        partition = self._watched(cached)
        if partition is None:
            self._take(position, _NOT_HERE)
            return
        if asked.fetch_offset < partition.kept.deleted_end and asks_for_gaps(self._request.client_id):
            self._take(position, OUT_OF_RANGE)
            return
        limit = max(min(asked.max_bytes, self._budget), 0)
        self.was_cut |= limit < asked.max_bytes
        done = partial(self._take, position)
        if self._nearest is None:
            partition.read(asked.fetch_offset, limit, asked.current_leader_epoch, self._read_committed, self._min_one, done)
        else:
            self._nearest.read(partition, asked, limit, self._read_committed, self._min_one, done)
        if self.results[position] is _UNREAD:
            # It reads from disk. Reserve the expected size, so that other partitions do not use it.
            expected = min(limit, max(partition.available_bytes(asked.fetch_offset), 0))
            self._min_one = False
            self._budget -= expected
            self._reserve(expected)
            self._reading[position] = expected

    def _may_read(self, topic: TopicKey, rights: Rights) -> bool:
        if topic == self._readable:
            return True
        name = topic if isinstance(topic, str) else self._services.topic_name(topic)
        if name is None or rights.may(_READ, _TOPIC, name):
            self._readable = topic
            return True
        self._services.authorizer.refuse(rights, _READ, _TOPIC, name)
        return False

    def _watched(self, cached: CachedPartition) -> Partition | None:
        """Return the replica of a partition, with `cached` among its waiters."""
        if cached.watched is None:
            table = self._services.broker.partitions
            topic = cached.asked.topic
            index = cached.asked.partition
            found = table.get(topic, index) if isinstance(topic, str) else table.get_by_id(topic, index)
            if found is not None:
                cached.watch(found)
        return cached.watched

    def _take(self, position: int, result: ReadResult) -> None:
        if self.results[position] is not _UNREAD:
            return
        if result.error is SLOW:
            result = result._replace(error=ErrorCode.NONE)
        size = result.size
        pinned = _pinned_bytes(result) if size else 0
        if pinned > COPIED_BYTES and (size <= COPIED_BYTES or (self.allowed_bytes == GRANTED_BYTES and size < pinned)):
            result = result._replace(chunks=(b"".join(result.chunks),))
            pinned = 0
        self.results[position] = result
        self.size += size
        self.pinned_bytes += pinned
        self._chunks += len(result.chunks)
        if self._chunks >= CHUNKS_MAX:
            self._budget = 0
        is_full = 2 * self._chunks >= CHUNKS_MAX  # a read that was cut short may have fewer: not all entries have records
        self.is_urgent |= is_full or result.error != 0 or result.preferred_replica >= 0
        if position != self._starting:
            self._note_disk_read(position, size, pinned)
        elif size:
            self._min_one = False
            self._budget -= size
            self._unreserved += size + pinned
        self._count_down(1)

    def _note_disk_read(self, position: int, size: int, pinned: int) -> None:
        unexpected = max(size - self._reading.pop(position, 0), 0)
        self._budget -= unexpected
        self._reserve(unexpected + pinned)
        if self._next >= 0:
            self._request.later(partial(self._continue, self._next))
            self._next = -1

    def _reserve(self, size_bytes: int) -> None:
        self._reserved += size_bytes
        self._services.reading.add(size_bytes)

    def _skip(self, start: int) -> None:
        """Start no reads from position `start` on, because the request has ended. The running ones end the pass, which releases their memory."""
        self._count_down(len(self.results) - start + 1)

    def _count_down(self, count: int) -> None:
        self._outstanding -= count
        if self._outstanding:
            return
        if self._reserved:
            self._reserve(-self._reserved)
        try:
            self._done()
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self._request.fail(error)


def _pinned_bytes(result: ReadResult) -> int:
    """Memory that a result with records keeps alive beyond its own size: a slice keeps the whole buffer that it was taken from, up to 16 MiB.

    Only the first and the last chunk are checked. Those between them are whole entries.
    """
    first, last = result.chunks[0], result.chunks[-1]
    head = first.obj if isinstance(first, memoryview) else first
    tail = last.obj if isinstance(last, memoryview) else last
    return max(memoryview(head).nbytes + (0 if tail is head else memoryview(tail).nbytes) - result.size, 0)
