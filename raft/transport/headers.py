"""gRPC's metadata and status as HTTP/2 headers. Pure."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote, unquote

import grpc

from raft.http2 import Headers

Metadata = Iterable[tuple[str, str | bytes]]

DETAILS_CHARACTERS_MAX = 600
"""Even if all are escaped, the status stays below the 8 KiB that grpcio accepts."""
_BINARY = "-bin"
_CONTENT_TYPE = (b"content-type", b"application/grpc")
_CODES = {b"%d" % code.value[0]: code for code in grpc.StatusCode}


def request_headers(address: str, uses_tls: bool, method: str, metadata: Metadata) -> Headers:
    target = [(b":scheme", b"https" if uses_tls else b"http"), (b":path", method.encode()), (b":authority", address.encode())]
    return [(b":method", b"POST"), *target, (b"te", b"trailers"), _CONTENT_TYPE, *_encoded(metadata)]


def response_headers(metadata: Metadata = ()) -> Headers:
    return [(b":status", b"200"), _CONTENT_TYPE, *_encoded(metadata)]


def status_headers(code: grpc.StatusCode, details: str) -> Headers:
    text = quote(details[:DETAILS_CHARACTERS_MAX], safe=" ,;:()'", errors="replace")
    return [(b"grpc-status", b"%d" % code.value[0]), (b"grpc-message", text.encode())]


def metadata_of(headers: Headers) -> dict[str, str | bytes]:
    """A binary value that cannot be decoded is left out."""
    found: dict[str, str | bytes] = {}
    for name, value in headers:
        key = name.decode("latin-1")
        with suppress(ValueError):
            found[key] = b64decode(value + b"==") if key.endswith(_BINARY) else value.decode("latin-1")
    return found


def status_of(headers: Headers) -> Exception | None:
    """The end of the call that a server's headers report, if they do."""
    found = dict(headers)
    if b"grpc-status" in found:
        details = unquote(found.get(b"grpc-message", b"").decode("latin-1"))
        return failure(_CODES.get(found[b"grpc-status"], grpc.StatusCode.UNKNOWN), details)
    if found.get(b":status", b"200") != b"200":
        return failure(grpc.StatusCode.UNAVAILABLE, f"the answer has the HTTP status {found[b':status'].decode('latin-1')!r:.20}")
    return None


def failure(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    """The error that grpcio raises for a call that has ended like this."""
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details, None)


def _encoded(metadata: Metadata) -> Headers:
    return [(key.encode(), b64encode(value).rstrip(b"=") if isinstance(value, bytes) else value.encode()) for key, value in metadata]
