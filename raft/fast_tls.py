"""Says where aiofastnet may carry TLS in place of the event loop, and prepares buffers for encryption (docs/adr/0150)."""

from __future__ import annotations

import ssl
import tempfile
from types import ModuleType
from typing import Final

from wal.entry import Buffer

RECORD_BYTES: Final = 16 << 10
"""The content of a full TLS record."""
CERTIFICATE_BYTES: Final = 4 << 10


def library_for(context: ssl.SSLContext) -> ModuleType | None:
    """aiofastnet, if it can serve the next handshake with this context."""
    try:
        import aiofastnet
    except ImportError:
        return None
    if aiofastnet.OPENSSL_DYN_LIBS is None:  # OpenSSL is built into Python, as in uv's
        return None
    has_callbacks = context.keylog_filename is not None or context.sni_callback is not None
    if has_callbacks:  # Python's would crash the process. SSLKEYLOGFILE sets one.
        return None
    gets_certificate = context.verify_mode != ssl.CERT_NONE
    if gets_certificate and not _can_write_temporary_file():
        return None
    return aiofastnet


def _can_write_temporary_file() -> bool:
    """aiofastnet writes the peer's certificate to one. A full or read-only disk must not keep nodes apart."""
    try:
        with tempfile.TemporaryFile() as file:
            file.write(bytes(CERTIFICATE_BYTES))
    except OSError:
        return False
    return True


def incoming_bytes_for(buffer_bytes: int) -> int:
    """How much aiofastnet may read at once, so that it fits into a buffer together with a record that began earlier.

    If a pause leaves it with more, it keeps that until the peer sends again, and drops it at the end of the connection.
    """
    return buffer_bytes - 2 * RECORD_BYTES


def join_small(parts: list[Buffer]) -> list[Buffer]:
    """Each buffer begins a TLS record, so small neighbours become one. Large ones are not copied."""
    if max(map(len, parts)) < RECORD_BYTES:
        return [b"".join(parts)]
    joined: list[Buffer] = []
    first_small = 0
    for place, part in enumerate(parts):
        if len(part) < RECORD_BYTES:
            continue
        if first_small < place:
            joined.append(b"".join(parts[first_small:place]))
        joined.append(part)
        first_small = place + 1
    if first_small < len(parts):
        joined.append(b"".join(parts[first_small:]))
    return joined
