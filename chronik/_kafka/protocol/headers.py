"""Request headers. Written by hand, because they are decoded for every request.

Request header v1 = key, version, correlation id, client id. v2, for flexible versions, adds tagged fields. The length of the client id always has two
bytes. The response to ApiVersions always has header v0 (no tagged fields), so that clients can read it before they know the broker's versions
(KIP-511).
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from struct import Struct
from typing import Final

from chronik._kafka.protocol.api_keys import APIS, NEVER_FLEXIBLE
from chronik._kafka.protocol.errors import ProtocolError, bad_length, malformed
from chronik._kafka.protocol.primitives import Buffer, skip_tagged_fields

RequestHeader = tuple[int, int, int, str | None, int]

_KEYS: Final = max(APIS) + 1
_FIRST_FLEXIBLE: Final = tuple(APIS[key].first_flexible_version if key in APIS else NEVER_FLEXIBLE for key in range(_KEYS))
_LAST_VERSION: Final = tuple(APIS[key].last_version if key in APIS else -1 for key in range(_KEYS))


# Key, version, correlation id, length of the client id.
_fixed_part: Final[Callable[[Buffer], tuple[int, int, int, int]]] = Struct(">hhih").unpack_from
_FIXED_SIZE: Final = 10
_without_client_id = Struct(">hhi").unpack_from
# One Struct per usual length of a client id. It reads the bytes in one call and raises struct.error if some are missing.
_client_ids: Final[tuple[Callable[[Buffer, int], tuple[bytes]], ...]] = tuple(Struct(f"{length}s").unpack_from for length in range(65))


def decode_request_header(view: Buffer) -> RequestHeader:
    """Return (api key, version, correlation id, client id or None, position of the body) of a request frame without its length.

    Unknown keys and versions are not an error here: the rest of the header is decoded as far as possible, so that the caller can respond with the
    right correlation id. Raises ProtocolError if the header of a known version is malformed or the correlation id is missing.
    """
    try:
        key, version, correlation_id, length = _fixed_part(view)
        if not (0 <= key < _KEYS and 0 <= version <= _LAST_VERSION[key]):
            return _decode_unknown(view, key, version, correlation_id, length)
        client_id: str | None
        if 0 <= length <= 64:
            client_id = _client_ids[length](view, 10)[0].decode()
            position = 10 + length
        elif length > 0:
            client_id = Struct(f"{length}s").unpack_from(view, 10)[0].decode()
            position = 10 + length
        elif length == -1:
            client_id = None
            position = 10
        else:
            raise bad_length("RequestHeader.client_id", 10, length)
        if version >= _FIRST_FLEXIBLE[key]:
            position = position + 1 if view[position] == 0 else skip_tagged_fields(view, position, len(view))
        return key, version, correlation_id, client_id, position
    except (struct.error, IndexError, UnicodeDecodeError) as fault:
        size = len(view)
        if 8 <= size < _FIXED_SIZE:
            return _decode_short(view)
        raise malformed("RequestHeader", 1, size, fault) from fault


def _decode_short(view: Buffer) -> RequestHeader:
    """Decode a frame that ends before the client id, like header v0. An error for known versions; otherwise the correlation id is enough."""
    key, version, correlation_id = _without_client_id(view)
    if 0 <= key < _KEYS and 0 <= version <= _LAST_VERSION[key]:
        raise ProtocolError(f"RequestHeader: truncated, the frame ends after {len(view)} bytes, before the client id")
    return key, version, correlation_id, None, len(view)


def _decode_unknown(view: Buffer, key: int, version: int, correlation_id: int, length: int) -> RequestHeader:
    size = len(view)
    if not 0 <= length <= size - _FIXED_SIZE:
        return key, version, correlation_id, None, _FIXED_SIZE
    position = _FIXED_SIZE + length
    client_id = str(view[_FIXED_SIZE:position], "utf-8", "replace")
    if 0 <= key < _KEYS and version >= _FIRST_FLEXIBLE[key]:
        try:
            position = skip_tagged_fields(view, position, size)
        except ProtocolError, IndexError:
            position = size
    return key, version, correlation_id, client_id, position
