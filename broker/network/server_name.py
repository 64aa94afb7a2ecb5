"""Reads the host name from a TLS ClientHello (RFC 8446, 4.1.2; RFC 6066, 3).

`SSLContext.sni_callback` is not used: it prints a traceback for every name that is not ASCII, which anybody can send.
"""

from __future__ import annotations

import re

_SESSION_ID_POSITION = 5 + 4 + 2 + 32  # after record header, message header, version and random bytes
_SERVER_NAME = b"\0\0"
_EXTENSIONS_MAX = 64
_NAME = re.compile(rb"[\w.-]{1,255}")


def server_name(record: bytes) -> str:
    """The name that the client has connected to; "" if `record` has no valid one."""
    rest = memoryview(record)[_SESSION_ID_POSITION:]
    for length_bytes in (1, 2, 1):  # session id, cipher suites, compression methods
        rest = _field(rest, length_bytes)[1]
    rest = _field(rest, 2)[0]
    for _ in range(_EXTENSIONS_MAX):
        if not rest:
            break
        kind = bytes(rest[:2])
        content, rest = _field(rest[2:], 2)
        if kind == _SERVER_NAME:
            name = bytes(_field(content[3:], 2)[0])  # after the length of the list and the type of its only element
            return name.decode() if _NAME.fullmatch(name) else ""
    return ""


def _field(data: memoryview, length_bytes: int) -> tuple[memoryview, memoryview]:
    """(content of the field at the start, what follows it). Both are empty if the field is cut off."""
    end = length_bytes + int.from_bytes(data[:length_bytes], "big")
    return data[length_bytes : end if end <= len(data) else 0], data[end:]
