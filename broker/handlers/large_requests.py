"""Splits large requests, so that none blocks the event loop for long.

A request of 2 MB can contain 100,000 partitions, some seconds of work for its handler. A thread decodes it and splits it into requests of a few
elements. The handler processes them one by one, each in its own turn of the event loop, and the thread merges the responses into one.
Handlers do not notice. Later requests of the connection wait. Requests that cannot be split are refused when they have more than TOGETHER_MAX
elements. Produce and Fetch decode their requests by themselves.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, TypeVar

from broker.handlers.codec_thread import INLINE_BYTES, CodecThread, discard, encode_and_discard
from broker.handlers.describe_topic_partitions import first_page
from broker.handlers.turns import turn_of
from broker.memory import MemoryBudget
from broker.network.dispatcher import Dispatcher
from broker.network.request import Handler, Request, Route
from broker.protocol._generated import (
    add_partitions_to_txn,
    alter_configs,
    alter_partition_reassignments,
    alter_replica_log_dirs,
    create_acls,
    create_partitions,
    create_topics,
    delete_acls,
    delete_groups,
    delete_records,
    delete_topics,
    describe_configs,
    describe_groups,
    describe_producers,
    describe_quorum,
    describe_transactions,
    find_coordinator,
    incremental_alter_configs,
    list_offsets,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    txn_offset_commit,
    write_txn_markers,
)
from broker.protocol.errors import ProtocolError
from broker.protocol.message import Message, Structure
from wal.entry import Buffer
from wal.pauses import give_way

LARGE_BYTES = 2 * 1024
"""Requests above this size are split. One of this size takes some milliseconds."""
WHOLE_BYTES = 64 * 1024
"""Requests that cannot be split may have any number of elements up to this size. Their handlers do less for each element."""
URGENT_BYTES = {11: WHOLE_BYTES, 14: WHOLE_BYTES, 24: 16 * 1024}
"""JoinGroup, SyncGroup and AddPartitionsToTxn do not wait for the thread up to these sizes: their sessions and transactions would time out."""
LOGIN_KEYS = (17, 36)
"""These have no lists."""
ELEMENTS = 25
"""Usual number in a part. Records that have been fsynced wait for the part that is being processed."""
PART_BYTES = 8 * 1024
"""Parts of ELEMENTS that are larger than this get fewer. Long names take time, too: the hash of a group's name with 32 KB takes a millisecond."""
TOGETHER_MAX = 5_000
"""Elements that a handler gets at once: the settings of one resource, the partitions of one transaction, the members of one group."""
REQUEST_BYTES_MAX = 2 * 1024 * 1024
"""Size limit of requests that are split. ListOffsets for 100,000 partitions has 1.6 MB."""
PARTS_BYTES_MAX = 2 * REQUEST_BYTES_MAX
"""Size limit of all parts. Each one repeats the names that its elements have in common, such as that of the group."""
RESPONSE_BYTES_MAX, RESPONSE_ELEMENTS_MAX = 32 * 1024 * 1024, 750_000
RESPONSE_TOO_LARGE = "the response takes too much memory; request less at a time"


Part = TypeVar("Part", bound=Structure)


class Shape(NamedTuple):
    """Names of the nested lists that are split, from the outermost to the innermost, and of the lists in the response that are merged.

    `elements`: how many elements the handler gets at a time.
    """

    request: type[Message]
    response: type[Message]
    request_lists: Sequence[str]
    response_lists: Sequence[str]
    elements: int = ELEMENTS


_PARTITIONS = ("topics", "partitions")
_INDEXES = ("topics", "partition_indexes")
_MARKERS = ("markers", *_INDEXES)
_TOPICS = ("topics",)
_RESOURCES = ("resources",)
SHAPES: dict[int, Sequence[tuple[int, Shape]]] = {
    2: ((0, Shape(list_offsets.ListOffsetsRequest, list_offsets.ListOffsetsResponse, _PARTITIONS, _PARTITIONS, 100)),),
    3: ((0, Shape(metadata.MetadataRequest, metadata.MetadataResponse, _TOPICS, _TOPICS)),),
    8: ((0, Shape(offset_commit.OffsetCommitRequest, offset_commit.OffsetCommitResponse, _PARTITIONS, _PARTITIONS)),),
    9: (
        (8, Shape(offset_fetch.OffsetFetchRequest, offset_fetch.OffsetFetchResponse, ("groups", *_INDEXES), ("groups", *_PARTITIONS))),
        (0, Shape(offset_fetch.OffsetFetchRequest, offset_fetch.OffsetFetchResponse, _INDEXES, _PARTITIONS)),
    ),
    10: ((4, Shape(find_coordinator.FindCoordinatorRequest, find_coordinator.FindCoordinatorResponse, ("coordinator_keys",), ("coordinators",))),),
    15: ((0, Shape(describe_groups.DescribeGroupsRequest, describe_groups.DescribeGroupsResponse, ("groups",), ("groups",))),),
    19: ((0, Shape(create_topics.CreateTopicsRequest, create_topics.CreateTopicsResponse, _TOPICS, _TOPICS, 250)),),
    20: (
        (6, Shape(delete_topics.DeleteTopicsRequest, delete_topics.DeleteTopicsResponse, _TOPICS, ("responses",))),
        (0, Shape(delete_topics.DeleteTopicsRequest, delete_topics.DeleteTopicsResponse, ("topic_names",), ("responses",))),
    ),
    21: ((0, Shape(delete_records.DeleteRecordsRequest, delete_records.DeleteRecordsResponse, _PARTITIONS, _PARTITIONS)),),
    23: (
        (
            0,
            Shape(
                offset_for_leader_epoch.OffsetForLeaderEpochRequest, offset_for_leader_epoch.OffsetForLeaderEpochResponse, _PARTITIONS, _PARTITIONS
            ),
        ),
    ),
    24: (
        (
            4,
            Shape(
                add_partitions_to_txn.AddPartitionsToTxnRequest,
                add_partitions_to_txn.AddPartitionsToTxnResponse,
                ("transactions",),
                ("results_by_transaction",),
            ),
        ),
    ),
    27: ((0, Shape(write_txn_markers.WriteTxnMarkersRequest, write_txn_markers.WriteTxnMarkersResponse, _MARKERS, ("markers", *_PARTITIONS))),),
    28: ((0, Shape(txn_offset_commit.TxnOffsetCommitRequest, txn_offset_commit.TxnOffsetCommitResponse, _PARTITIONS, _PARTITIONS)),),
    30: ((0, Shape(create_acls.CreateAclsRequest, create_acls.CreateAclsResponse, ("creations",), ("results",), 250)),),
    31: ((0, Shape(delete_acls.DeleteAclsRequest, delete_acls.DeleteAclsResponse, ("filters",), ("filter_results",))),),
    32: ((0, Shape(describe_configs.DescribeConfigsRequest, describe_configs.DescribeConfigsResponse, _RESOURCES, ("results",), 10)),),
    33: ((0, Shape(alter_configs.AlterConfigsRequest, alter_configs.AlterConfigsResponse, _RESOURCES, ("responses",))),),
    34: (
        (
            0,
            Shape(
                alter_replica_log_dirs.AlterReplicaLogDirsRequest,
                alter_replica_log_dirs.AlterReplicaLogDirsResponse,
                ("dirs", *_PARTITIONS),
                ("results", "partitions"),
            ),
        ),
    ),
    37: ((0, Shape(create_partitions.CreatePartitionsRequest, create_partitions.CreatePartitionsResponse, _TOPICS, ("results",))),),
    42: ((0, Shape(delete_groups.DeleteGroupsRequest, delete_groups.DeleteGroupsResponse, ("groups_names",), ("results",))),),
    44: (
        (
            0,
            Shape(
                incremental_alter_configs.IncrementalAlterConfigsRequest,
                incremental_alter_configs.IncrementalAlterConfigsResponse,
                _RESOURCES,
                ("responses",),
            ),
        ),
    ),
    45: (
        (
            0,
            Shape(
                alter_partition_reassignments.AlterPartitionReassignmentsRequest,
                alter_partition_reassignments.AlterPartitionReassignmentsResponse,
                _PARTITIONS,
                ("responses", "partitions"),
            ),
        ),
    ),
    47: ((0, Shape(offset_delete.OffsetDeleteRequest, offset_delete.OffsetDeleteResponse, _PARTITIONS, _PARTITIONS)),),
    55: ((0, Shape(describe_quorum.DescribeQuorumRequest, describe_quorum.DescribeQuorumResponse, _PARTITIONS, _PARTITIONS)),),
    61: ((0, Shape(describe_producers.DescribeProducersRequest, describe_producers.DescribeProducersResponse, _INDEXES, _PARTITIONS)),),
    65: (
        (
            0,
            Shape(
                describe_transactions.DescribeTransactionsRequest,
                describe_transactions.DescribeTransactionsResponse,
                ("transactional_ids",),
                ("transaction_states",),
            ),
        ),
    ),
}
"""API key -> (first version, shape), newest version first."""
EXPANDING = {
    9: (("groups",), 1),
    15: (("groups",), 1),
    24: (("transactions",), 1),
    32: (_RESOURCES, 10),
    61: (_INDEXES, 1),
    65: (("transactional_ids",), 1),
}
"""API key -> lists in which a name of two bytes can cost megabytes, and how many of their elements a part has. Small requests are split, too."""
PAGES: dict[int, Callable[[Any], Message]] = {75: first_page}
"""API key -> function that reduces a decoded request to what its response can contain."""


class LargeRequests:
    """Wraps the handlers of all APIs that are decoded by generated classes. Use: `large.wrap(route)`."""

    def __init__(self, dispatcher: Dispatcher, budget: MemoryBudget, thread: CodecThread) -> None:
        self._dispatcher = dispatcher
        self._budget = budget
        self._thread = thread
        self._memory = thread.memory

    def wrap(self, route: Route) -> None:
        """Replace `route.handle`, unless the route decodes its requests by itself."""
        handle, shapes = route.handle, SHAPES.get(route.key, ())
        if route.key in LOGIN_KEYS or not (shapes or route.request_type):
            return
        if shapes and route.key not in URGENT_BYTES:
            route.request_bytes_max = REQUEST_BYTES_MAX
        whole_bytes = URGENT_BYTES.get(route.key, INLINE_BYTES)
        limit_bytes = LARGE_BYTES * shapes[0][1].elements // ELEMENTS if shapes else whole_bytes

        def run(request: Request) -> Coroutine[Any, Any, None] | None:
            size = request.size - request.position
            if size <= limit_bytes and (route.key not in EXPANDING or _names_few(request, shapes[0][1])):
                return handle(request)
            shape = next((shape for first, shape in shapes if request.api_version >= first), None)
            if shape is None and size <= whole_bytes:
                return handle(request)
            request.exclusive = True
            return self._in_parts(request, shape, handle) if shape is not None else self._as_whole(request, handle)

        route.handle = run

    async def _as_whole(self, request: Request, handle: Handler) -> None:
        """The handler gets the request right after the thread: a decoded one takes too much memory to wait."""
        decoded = await self._thread.decode(request, _decode_whole)
        if request.done:
            return  # the client has disconnected
        part = _part_of(request, request.buffer)
        part.position, part.decoded, decoded = request.position, decoded, None
        with self._counted([bytes(part.buffer)]):  # the handler may keep it after the client has disconnected
            response = await self._handle_part(part, handle)
        if response is None:
            request.close()
        else:
            request.reply(response)

    async def _in_parts(self, request: Request, shape: Shape, handle: Handler) -> None:
        parts = await self._thread.decode(request, _split, shape)
        with self._counted(parts), self._counted([]) as responses:
            size = 0
            for body in parts:
                await turn_of(request)
                if request.done:
                    return  # the client has disconnected
                part = _part_of(request, body, continues=bool(responses))
                response = await self._handle_part(part, handle)
                request.close_after |= part.close_after
                if response is None:
                    request.close()
                    return
                responses.append(response)
                size += len(response)
                self._memory.add(sys.getsizeof(response))
                if size > RESPONSE_BYTES_MAX or (size > INLINE_BYTES and self._budget.nearly_used_up):
                    raise ProtocolError(RESPONSE_TOO_LARGE)
            if len(responses) == 1:
                request.reply(responses[0])
            elif responses:
                request.reply(await self._thread.compute(request, size, _join, responses, shape, request.api_version))

    @contextmanager
    def _counted(self, messages: list[bytes]) -> Iterator[list[bytes]]:
        """Count the memory of `messages` until the end of the block. What is appended to the list must be added by the caller."""
        self._memory.add(sum(map(sys.getsizeof, messages)))
        try:
            yield messages
        finally:
            self._memory.add(-sum(map(sys.getsizeof, messages)))

    async def _handle_part(self, part: Request, handle: Handler) -> bytes | None:
        """Return the body of the handler's response. None if there is none."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        part.ended = lambda _: None if ended.done() else ended.set_result(None)

        async def until_ended() -> None:
            coroutine = handle(part)
            if coroutine is not None:
                await coroutine
            await ended

        await self._dispatcher.supervise(part, until_ended())
        part.on_end = part.error_response = None  # they refer back to the part; saves the garbage collector work
        return None if not part.parts else b"".join(part.parts)[part.head_bytes :]


def _part_of(request: Request, body: Buffer, continues: bool = False) -> Request:
    part = Request(request.connection, request.route, request.api_version, request.correlation_id, body)
    part.client_id = request.client_id
    part.continues = continues
    return part


def _names_few(request: Request, shape: Shape) -> bool:
    """Whether a small request of EXPANDING is a single part. Then its handler gets it decoded."""
    lists, elements = EXPANDING[request.route.key]
    body, _ = shape.request.decode(request.buffer, request.position, request.api_version)
    if _count(body, lists) > elements:
        return False
    request.decoded = body
    return True


def _decode_whole(request: Request) -> Message | None:
    """None if the client has disconnected. Raises ProtocolError if there are too many elements. Runs on a thread."""
    request_type = request.route.request_type
    buffer = request.buffer  # before the check: it is released when the client disconnects
    if request.done or request_type is None:
        return None
    body, _ = request_type.decode(buffer, request.position, request.api_version)
    if request.route.key in PAGES:
        body = PAGES[request.route.key](body)
    if request.size > URGENT_BYTES.get(request.route.key, WHOLE_BYTES):
        _check_elements(body)
    return body


def _check_elements(body: Message) -> None:
    count = elements_of(body)
    if count > TOGETHER_MAX:
        discard(body)
        raise ProtocolError(f"{count} elements belong together, at most {TOGETHER_MAX} are allowed; send several smaller requests")


def _split(request: Request, shape: Shape) -> list[bytes]:
    """Bodies of the requests that `request` is split into. Raises ProtocolError if one has too many elements. Runs on a thread."""
    buffer = request.buffer  # before the check: it is released when the client disconnects
    if request.done:
        return []
    body, _ = shape.request.decode(buffer, request.position, request.api_version)
    try:
        return encode_parts(body, shape, request.api_version)
    finally:
        discard(body)


def encode_parts(body: Message, shape: Shape, version: int) -> list[bytes]:
    """Split `body` into requests that a handler processes in some milliseconds each."""
    parts: list[bytes] = []
    size = 0
    sections = split(body, *EXPANDING[body.api_key]) if body.api_key in EXPANDING else (body,)
    for part in (part for section in sections for part in split(section, shape.request_lists, shape.elements)):
        give_way()
        _check_elements(part)
        encoded = [part.encode(version)]
        excess = len(encoded[0]) * ELEMENTS // (PART_BYTES * shape.elements)
        if excess:
            fewer = max(_count(part, shape.request_lists) // (excess + 1), 1)
            encoded = [smaller.encode(version) for smaller in split(part, shape.request_lists, fewer)]
        parts += encoded
        size += sum(map(sys.getsizeof, encoded))
        if len(parts) > 1 and size > PARTS_BYTES_MAX:
            raise ProtocolError("the request has too many parts, or a long name would be repeated in each of them; send several smaller requests")
    return parts


def _join(responses: list[bytes], shape: Shape, version: int) -> bytes:
    """Merge encoded responses. Runs on a thread."""
    merged, _ = shape.response.decode(responses[0], 0, version)
    count = elements_of(merged)
    for response in responses[1:]:
        give_way()
        more, _ = shape.response.decode(response, 0, version)
        count += elements_of(more)
        if count > RESPONSE_ELEMENTS_MAX:
            discard(merged)
            raise ProtocolError(RESPONSE_TOO_LARGE)
        merge(merged, more, shape.response_lists)
    return encode_and_discard(merged, version)


def elements_of(structure: Structure) -> int:
    """Elements in all lists of `structure`, nested ones included."""
    count = 0
    for name in type(structure).__slots__:
        value = getattr(structure, name)
        if isinstance(value, list):
            count += len(value)
            if value and isinstance(value[0], Structure):
                count += sum(map(elements_of, value))
    return count


def split(whole: Part, fields: Sequence[str], elements: int = ELEMENTS) -> Iterator[Part]:
    """Split `whole` into structures with at most `elements` elements in the innermost lists. An empty list counts as one element."""
    items = getattr(whole, fields[0])
    if items is None or _count(whole, fields) <= elements:
        yield whole
        return
    taken: list[Any] = []
    count = 0
    for item in items:
        for part in split(item, fields[1:], elements) if len(fields) > 1 else (item,):
            size = _count(part, fields[1:]) if len(fields) > 1 else 1
            if taken and count + size > elements:
                yield whole.replaced(fields[0], taken)
                taken, count = [], 0
            taken.append(part)
            count += size
    yield whole.replaced(fields[0], taken)


def _count(structure: Structure, fields: Sequence[str]) -> int:
    items = getattr(structure, fields[0]) or ()
    return max(len(items) if len(fields) == 1 else sum(_count(item, fields[1:]) for item in items), 1)


def merge(whole: Structure, more: Structure, fields: Sequence[str]) -> None:
    """Add the elements of `more` to `whole`. Parts of one topic or group are merged; of top-level errors the first one is kept."""
    if getattr(more, "error_code", 0) and not getattr(whole, "error_code", 0):
        whole.error_code = more.error_code  # type: ignore[attr-defined]
    items, further = getattr(whole, fields[0]), getattr(more, fields[0])
    if len(fields) > 1 and items and further and _same(items[-1], further[0], fields[1]):
        merge(items[-1], further[0], fields[1:])
        further = further[1:]
    items.extend(further)


def _same(one: Structure, other: Structure, field: str) -> bool:
    return all(getattr(one, name) == getattr(other, name) for name in type(one).__slots__ if name != field)
