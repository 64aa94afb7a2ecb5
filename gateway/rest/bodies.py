"""Reads the JSON of requests, and writes that of responses."""

from __future__ import annotations

import re
import zlib
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any, TypeVar

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from chronik._formats import exact_json
from gateway.rest.errors import Code, RestError

BODY_BYTES_MAX = 16 << 20
INFLATED_PIECE_BYTES = 256 << 10
GZIP_WINDOW = 16 + zlib.MAX_WBITS
V2, PLAIN = "application/vnd.kafka.v2+json", "application/json"
MEDIA_TYPE = re.compile(r"application/(?:json|octet-stream|vnd\.kafka(?:\.(binary|json|avro|jsonschema|protobuf))?(?:\.v2)?\+json)")
_OUTSIDE, _INSIDE = re.compile(rb'["{}]'), re.compile(rb'["\\]')

Int32 = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
Topic = Annotated[str, msgspec.Meta(pattern=r"^[a-zA-Z0-9._-]{1,249}\Z")]
Shape = TypeVar("Shape")


def format_of(request: Request) -> str:
    """The format that Content-Type names. Refuses the types that a form of a web page can send."""
    found = MEDIA_TYPE.fullmatch(request.headers.get("content-type", "").partition(";")[0].strip().lower())
    if found is None:
        example = PLAIN if request.scope["path"].startswith("/v3/") else "application/vnd.kafka.json.v2+json"
        raise RestError(Code.MEDIA_TYPE, f"This Content-Type is not supported; send, for example, {example}")
    return found[1] or "binary"


def pieces(request: Request) -> AsyncIterator[bytes]:
    """The body as it arrives, without its compression."""
    is_compressed = request.headers.get("content-encoding", "").lower() == "gzip" and not request.app.state.has_old_forms
    return inflated(request.stream()) if is_compressed else request.stream()


async def inflated(compressed: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yields small pieces, so that the reader can stop a body that expands beyond its limit. It may consist of several gzip members."""
    member = None
    async for rest in compressed:
        has_more = bool(rest)
        while has_more:
            member = member or zlib.decompressobj(GZIP_WINDOW)
            try:
                piece = member.decompress(rest, INFLATED_PIECE_BYTES)
            except zlib.error as error:
                raise RestError(Code.BAD_REQUEST, f"The request has Content-Encoding: gzip, but is not valid gzip: {error}") from None
            yield piece
            if member.eof:
                rest, member = member.unused_data, None
                has_more = bool(rest)
            else:
                rest = member.unconsumed_tail
                has_more = len(piece) == INFLATED_PIECE_BYTES
    if member is not None:
        raise RestError(Code.BAD_REQUEST, "The request ends in the middle of its gzip data")


async def read(request: Request) -> bytes:
    body = bytearray()
    async for piece in pieces(request):
        body += piece
        _check_size(len(body))
    if body:
        format_of(request)
    return bytes(body)


def _check_size(size: int) -> None:
    if size > BODY_BYTES_MAX:
        raise RestError(Code.TOO_LARGE, f"The request has more than {BODY_BYTES_MAX >> 20} MiB; divide it")


def parse(body: bytes, shape: type[Shape], code: Code = Code.INVALID) -> Shape:
    """Numbers and booleans may be in quotes. `code`: for valid JSON of another shape."""
    try:
        return msgspec.convert(exact_json.loads(body or b"{}"), shape, strict=False)
    except msgspec.ValidationError as error:
        raise RestError(code, str(error)) from None
    except (ValueError, RecursionError) as error:
        raise RestError(Code.BAD_REQUEST, f"The request is not valid JSON: {error}") from None


def answer(content: Any, media_type: str = V2, status: int = 200) -> Response:
    return Response(status_code=204) if content is None else Response(exact_json.encode(content), status, media_type=media_type)


class Splitter:
    """Splits concatenated JSON objects that arrive in pieces. Reads each byte once. `rest`: what follows the last whole object."""

    def __init__(self) -> None:
        self.rest = bytearray()
        self._position = self._depth = 0
        self._in_string = False

    def feed(self, piece: bytes) -> Iterator[bytes]:
        _check_size(len(self.rest))
        self.rest += piece
        while found := (_INSIDE if self._in_string else _OUTSIDE).search(self.rest, self._position):
            mark, self._position = found[0], found.end()
            if mark == b"\\":
                self._position += 1
            elif mark == b'"':
                self._in_string = not self._in_string
            elif mark == b"{":
                self._depth += 1
            elif self._depth > 1:
                self._depth -= 1
            else:
                yield bytes(self.rest[: self._position])
                del self.rest[: self._position]
                self._position = self._depth = 0
        self._position = max(self._position, len(self.rest))
