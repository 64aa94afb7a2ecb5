"""Encodes the topics of a Metadata response (key 3), versions 0-13. Written by hand: a response may list all partitions of the cluster, and the
generated classes would need four objects for each. The rest of the response is encoded by them. Pure: no I/O, no clock.
"""

from __future__ import annotations

from struct import Struct

from chronik._kafka.protocol._generated.metadata import MetadataResponse
from chronik._kafka.protocol.primitives import pack_int32s, write_uvarint

NO_OPERATIONS = -(2**31)
"""Authorized operations that the client has not asked for."""
FLEXIBLE = MetadataResponse.first_flexible_version

_I16 = Struct(">h")
_I32 = Struct(">i")
_PARTITION = Struct(">hiii")
_PARTITION_BEFORE_V7 = Struct(">hii")
_BYTES_AFTER_TOPICS = {8: 4, 9: 5, 10: 5, 11: 1, 12: 1, 13: 3}

Nodes = tuple[int, ...]


class TopicsWriter:
    """Use: for each topic `begin_topic`, its `partition`s and `end_topic`; then `response`."""

    __slots__ = ("_count", "_lists", "_out", "_version")

    def __init__(self, version: int) -> None:
        self._version = version
        self._out = bytearray()
        self._count = 0
        self._lists: dict[tuple[Nodes, Nodes, Nodes], bytes] = {}  # most partitions have the same few

    def begin_topic(self, error: int, name: str | None, topic_id: bytes, internal: bool, partitions: int) -> None:
        """`name` may be None from version 12 on."""
        out, version = self._out, self._version
        self._count += 1
        out += _I16.pack(error)
        text = (name or "").encode()
        if version >= FLEXIBLE:
            write_uvarint(out, 0 if name is None else len(text) + 1)
        else:
            out += _I16.pack(len(text))
        out += text
        if version >= 10:
            out += topic_id
        if version >= 1:
            out.append(internal)
        self._write_count(out, partitions)

    def partition(self, error: int, index: int, leader: int, leader_epoch: int, nodes: tuple[Nodes, Nodes, Nodes]) -> None:
        """`nodes`: all replicas, those in sync, those that are offline."""
        out = self._out
        out += _PARTITION.pack(error, index, leader, leader_epoch) if self._version >= 7 else _PARTITION_BEFORE_V7.pack(error, index, leader)
        out += self._lists.get(nodes) or self._encode_lists(nodes)

    def _encode_lists(self, nodes: tuple[Nodes, Nodes, Nodes]) -> bytes:
        out = bytearray()
        for some in nodes if self._version >= 5 else nodes[:2]:
            self._write_count(out, len(some))
            out += pack_int32s(some)
        if self._version >= FLEXIBLE:
            out.append(0)
        encoded = self._lists[nodes] = bytes(out)
        return encoded

    def end_topic(self, authorized_operations: int = NO_OPERATIONS) -> None:
        if self._version >= 8:
            self._out += _I32.pack(authorized_operations)
        if self._version >= FLEXIBLE:
            self._out.append(0)

    def response(self, rest: MetadataResponse) -> bytes:
        """Encode `rest`, which has no topics, with those that were written."""
        encoded, count = rest.encode(self._version), bytearray()
        self._write_count(count, self._count)
        end = len(encoded) - _BYTES_AFTER_TOPICS.get(self._version, 0)
        return b"".join((encoded[: end - (1 if self._version >= FLEXIBLE else 4)], count, self._out, encoded[end:]))

    def _write_count(self, out: bytearray, count: int) -> None:
        if self._version >= FLEXIBLE:
            write_uvarint(out, count + 1)
        else:
            out += _I32.pack(count)
