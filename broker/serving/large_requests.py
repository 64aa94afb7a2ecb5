"""Splits large requests, so that none blocks the event loop for long.

A request of 2 MB can contain 100,000 partitions, some seconds of work for its handler. A thread decodes it and splits it into requests of a few
elements. The handler processes them one by one, each in its own turn of the event loop, and the thread merges the responses into one.
Handlers do not notice. Later requests of the connection wait. Requests that cannot be split are refused when they have more than TOGETHER_MAX
elements. Produce and Fetch decode their requests by themselves.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

from broker.network.request import Handler, Request
from broker.serving.api import ELEMENTS, WHOLE_BYTES, Api, Split
from broker.serving.codec_thread import INLINE_BYTES, discard, encode_and_discard
from broker.serving.services import Services
from broker.serving.turns import turn_of
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.message import Message, Structure
from wal.entry import Buffer
from wal.pauses import give_way

LARGE_BYTES = 2 * 1024
"""Requests above this size are split. One of this size takes some milliseconds."""
PART_BYTES = 8 * 1024
"""Parts of ELEMENTS that are larger than this get fewer. Long names take time, too: the hash of a group's name with 32 KB takes a millisecond."""
TOGETHER_MAX = 5_000
"""Elements that a handler gets at once: the settings of one resource, the partitions of one transaction, the members of one group."""
SPLIT_BYTES_MAX = 2 * 1024 * 1024
"""Size limit of requests that are split. ListOffsets for 100,000 partitions has 1.6 MB."""
PARTS_BYTES_MAX = 2 * SPLIT_BYTES_MAX
"""Size limit of all parts. Each one repeats the names that its elements have in common, such as that of the group."""
RESPONSE_BYTES_MAX, RESPONSE_ELEMENTS_MAX = 32 * 1024 * 1024, 750_000
RESPONSE_TOO_LARGE = "the response takes too much memory; request less at a time"


Part = TypeVar("Part", bound=Structure)


class LargeRequests:
    """Stands in front of the handler of one API, and passes small requests straight on."""

    def __init__(self, services: Services, api: Api[Any], handle: Handler) -> None:
        self._api = api
        self._handle = handle
        self._shapes = [api.split_of(version) for version in range(api.versions[1] + 1)]
        self._dispatcher = services.dispatcher
        self._budget = services.budget
        self._thread = services.long_responses.thread
        self._memory = self._thread.memory

    def handle(self, request: Request) -> Coroutine[Any, Any, None] | None:
        size, shape = request.size - request.position, self._shapes[request.api_version]
        if shape is None:
            small = size <= (self._api.urgent_bytes or INLINE_BYTES)
        else:
            small = size <= LARGE_BYTES * shape.elements // ELEMENTS and (not shape.expanding or _names_few(request, self._api, *shape.expanding))
        if small:
            return self._handle(request)
        request.exclusive = True
        return self._as_whole(request) if shape is None else self._in_parts(request, shape)

    async def _as_whole(self, request: Request) -> None:
        """The handler gets the request right after the thread: a decoded one takes too much memory to wait."""
        decoded = await self._thread.decode(request, _decode_whole, self._api)
        if request.done:
            return  # the client has disconnected
        part = _part_of(request, request.buffer)
        part.position, part.decoded, decoded = request.position, decoded, None
        with self._counted([bytes(part.buffer)]):  # the handler may keep it after the client has disconnected
            response = await self._handle_part(part)
        if response is None:
            request.close()
        else:
            request.reply(response)

    async def _in_parts(self, request: Request, shape: Split) -> None:
        parts = await self._thread.decode(request, _split, self._api, shape)
        with self._counted(parts), self._counted([]) as responses:
            size = 0
            for body in parts:
                await turn_of(request)
                if request.done:
                    return  # the client has disconnected
                part = _part_of(request, body, continues=bool(responses))
                response = await self._handle_part(part)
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
                request.reply(await self._thread.compute(request, size, _join, responses, self._api, shape, request.api_version))

    @contextmanager
    def _counted(self, messages: list[bytes]) -> Iterator[list[bytes]]:
        """Count the memory of `messages` until the end of the block. What is appended to the list must be added by the caller."""
        self._memory.add(sum(map(sys.getsizeof, messages)))
        try:
            yield messages
        finally:
            self._memory.add(-sum(map(sys.getsizeof, messages)))

    async def _handle_part(self, part: Request) -> bytes | None:
        """Return the body of the handler's response. None if there is none."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        part.ended = lambda _: None if ended.done() else ended.set_result(None)

        async def until_ended() -> None:
            coroutine = self._handle(part)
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


def _names_few(request: Request, api: Api[Any], lists: Sequence[str], elements: int) -> bool:
    """Whether a small request with expanding lists is a single part. Then its handler gets it decoded."""
    body, _ = api.request.decode(request.buffer, request.position, request.api_version)
    if _count(body, lists) > elements:
        return False
    request.decoded = body
    return True


def _decode_whole(request: Request, api: Api[Message]) -> Message | None:
    """None if the client has disconnected. Raises ProtocolError if there are too many elements. Runs on a thread."""
    buffer = request.buffer  # before the check: it is released when the client disconnects
    if request.done:
        return None
    body, _ = api.request.decode(buffer, request.position, request.api_version)
    if api.first_page is not None:
        body = api.first_page(body)
    if request.size > (api.urgent_bytes or WHOLE_BYTES):
        _check_elements(body, api.elements_max or TOGETHER_MAX)
    return body


def _check_elements(body: Message, most: int = TOGETHER_MAX) -> None:
    count = elements_of(body)
    if count > most:
        discard(body)
        raise ProtocolError(f"{count} elements belong together, at most {most} are allowed; send several smaller requests")


def _split(request: Request, api: Api[Any], shape: Split) -> list[bytes]:
    """Bodies of the requests that `request` is split into. Raises ProtocolError if one has too many elements. Runs on a thread."""
    buffer = request.buffer  # before the check: it is released when the client disconnects
    if request.done:
        return []
    body, _ = api.request.decode(buffer, request.position, request.api_version)
    try:
        return encode_parts(body, shape, request.api_version)
    finally:
        discard(body)


def encode_parts(body: Message, shape: Split, version: int) -> list[bytes]:
    """Split `body` into requests that a handler processes in some milliseconds each."""
    parts: list[bytes] = []
    size = 0
    sections = split(body, *shape.expanding) if shape.expanding else (body,)
    for part in (part for section in sections for part in split(section, shape.asked, shape.elements)):
        give_way()
        _check_elements(part)
        encoded = [part.encode(version)]
        excess = len(encoded[0]) * ELEMENTS // (PART_BYTES * shape.elements)
        if excess:
            fewer = max(_count(part, shape.asked) // (excess + 1), 1)
            encoded = [smaller.encode(version) for smaller in split(part, shape.asked, fewer)]
        parts += encoded
        size += sum(map(sys.getsizeof, encoded))
        if len(parts) > 1 and size > PARTS_BYTES_MAX:
            raise ProtocolError("the request has too many parts, or a long name would be repeated in each of them; send several smaller requests")
    return parts


def _join(responses: list[bytes], api: Api[Any], shape: Split, version: int) -> bytes:
    """Merge encoded responses. Runs on a thread."""
    merged, _ = api.response.decode(responses[0], 0, version)
    count = elements_of(merged)
    for response in responses[1:]:
        give_way()
        more, _ = api.response.decode(response, 0, version)
        count += elements_of(more)
        if count > RESPONSE_ELEMENTS_MAX:
            discard(merged)
            raise ProtocolError(RESPONSE_TOO_LARGE)
        merge(merged, more, shape.answered)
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
