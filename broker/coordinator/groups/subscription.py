"""Decodes the topics of a consumer's subscription (ConsumerProtocolSubscription: version, topics; other fields are ignored)."""

from __future__ import annotations

import struct

CONSUMER_PROTOCOL_TYPE = "consumer"
TOPICS_MAX = 50_000
"""A longer subscription would take too long to decode. No offsets of its group are deleted while it is in use."""
_SHORT = struct.Struct(">h")
_INT = struct.Struct(">i")


def subscribed_topics(metadata: bytes) -> frozenset[str] | None:
    """Return the topic names, None if the bytes are not a valid subscription. Lengths and counts are checked: they come from clients."""
    try:
        (version,) = _SHORT.unpack_from(metadata, 0)
        (count,) = _INT.unpack_from(metadata, 2)
        position = 6
        if version < 0 or not 0 <= count <= min((len(metadata) - position) // 2, TOPICS_MAX):
            return None
        topics = set()
        for _ in range(count):
            (length,) = _SHORT.unpack_from(metadata, position)
            position += 2
            if not 0 <= length <= len(metadata) - position:
                return None
            topics.add(metadata[position : position + length].decode())
            position += length
    except struct.error, UnicodeDecodeError:
        return None
    return frozenset(topics)
