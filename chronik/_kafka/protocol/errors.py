"""Errors of the codec.

ProtocolError: the peer sent malformed bytes. EncodeError: the broker tried to send a value that the schema does not allow.
"""

from __future__ import annotations

import struct

# Raised by generated decoders for truncated bytes or invalid UTF-8. Message.decode converts them into ProtocolError.
DECODE_FAULTS = (struct.error, IndexError, UnicodeDecodeError)
# Raised by generated encoders for a value of the wrong type or range. Message.encode_into converts them into EncodeError.
ENCODE_FAULTS = (struct.error, AttributeError, TypeError, UnicodeEncodeError, ValueError, OverflowError)


class ProtocolError(Exception):
    """The bytes violate the protocol. The text names the message, the field and the byte position. The connection is closed."""


class EncodeError(Exception):
    """A message contains a value that this version of its schema cannot represent."""


def truncated(where: str, position: int, length: int, left: int) -> ProtocolError:
    return ProtocolError(f"{where}: a length of {length} bytes at byte {position}, but only {left} are left")


def bad_length(where: str, position: int, length: int) -> ProtocolError:
    """A length is negative, or null where the schema does not allow null."""
    if length == -1:
        return ProtocolError(f"{where}: null at byte {position}, which this version does not allow")
    return ProtocolError(f"{where}: negative length {length} at byte {position}")


def too_many(where: str, position: int, count: int, left: int) -> ProtocolError:
    return ProtocolError(f"{where}: {count} elements announced at byte {position}, but only {left} bytes are left")


def bad_tag(where: str, position: int, expected: int) -> ProtocolError:
    return ProtocolError(f"{where}: the tagged field ends at byte {position}, its announced length at {expected}")


def malformed(name: str, version: int, size: int, fault: Exception) -> ProtocolError:
    """Convert one of DECODE_FAULTS, raised while decoding `name` from a buffer of `size` bytes."""
    if isinstance(fault, UnicodeDecodeError):
        return ProtocolError(f"{name} v{version}: a string is not UTF-8 ({fault.reason}): {bytes(fault.object[:40])!r}")
    if isinstance(fault, IndexError):
        return ProtocolError(f"{name} v{version}: truncated, a field starts at the end of the {size} bytes")
    return ProtocolError(f"{name} v{version}: truncated, {fault}")


def unsupported_version(name: str, version: int, first: int, last: int) -> ProtocolError:
    return ProtocolError(f"{name}: version {version} is outside {first}-{last}")
