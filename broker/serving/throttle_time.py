"""Writes `throttle_time_ms` into a response that is already encoded, so that handlers and their caches need not know about quotas."""

from __future__ import annotations

from functools import cache
from typing import Any

from broker.network.request import PRODUCE_KEY, Request

_MARK = 0x7A7B7C7D


def set_throttle_time(request: Request, response: Any, delay_ms: int) -> None:
    """`response`: the class of the message. Does nothing if this version has no such field. Not for ApiVersions."""
    version = request.api_version
    position = _position(response, version)
    if position < 0:
        return
    if request.route.key == PRODUCE_KEY:  # the field follows a list
        whole = b"".join(request.parts)
        decoded, _ = response.decode(whole, request.head_bytes, version)
        decoded.throttle_time_ms = delay_ms
        request.parts = (whole[: request.head_bytes] + decoded.encode(version),)
        return
    position += request.head_bytes
    parts = list(request.parts)
    for place, part in enumerate(parts):
        if position < len(part):
            view = memoryview(part)
            parts[place : place + 1] = filter(None, (view[:position], delay_ms.to_bytes(4, "big"), view[position + 4 :]))
            break
        position -= len(part)
    request.parts = parts


@cache
def _position(response: Any, version: int) -> int:
    if "throttle_time_ms" not in response.__slots__:
        return -1
    return int(response(throttle_time_ms=_MARK).encode(version).find(_MARK.to_bytes(4, "big")))
