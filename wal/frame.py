"""Encodes and decodes frames: 64 bytes of header, then the payload. Format: docs/formats/frame.md.

The header's CRC is seeded with the frame's length, so that one pass over the following 56 bytes covers length, kind, group, term, index and the
payload's CRC. The payload's CRC is computed once by the leader and is the same on every replica. Knows no files and no threads.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from crc32c import crc32c

from chronik._base.errors import check
from wal.api import StartState
from wal.entry import Buffer, Entry, GroupId
from wal.settings import BLOCK_BYTES

FRAME_VERSION: Final = 1
"""To change the format follow the numbered guide in docs/formats/README.md."""

HEADER_BYTES: Final = 64
COPY_FLAG: Final = 0x8000
"""On an entry frame in the journal: a copy of an earlier entry, made because its journal file is about to be reused. The log's end does not
change."""

NEEDS_STATE_FLAG: Final = 0x0001
"""On a log_start frame: entries before it may be deleted only once a checkpoint contains the state machine's state."""

HAS_STATE_FLAG: Final = 0x0002
"""On a snapshot_installed frame: the payload contains the state machine's state too, as in a state frame."""

HEAD: Final = struct.Struct("<II56s")
TAIL: Final = struct.Struct("<IBBHI16sIIQqI")
TAIL_START: Final = 8
_WHOLE: Final = struct.Struct("<IIIBBH4x16sIIQqI")
check(HEAD.size == _WHOLE.size == HEADER_BYTES and TAIL.size == HEADER_BYTES - TAIL_START, "frame header layout")
unpack_unchecked: Final[Callable[[bytes, int], tuple[int, int, int, int, int, int, bytes, int, int, int, int, int]]] = _WHOLE.unpack_from
"""The length and the CRC of the header at a position, and the fields of TAIL without the generation."""


class FrameKind(IntEnum):
    ENTRY = 1
    HARD_STATE = 2
    TRUNCATE_SUFFIX = 3
    LOG_START = 4
    SNAPSHOT_INSTALLED = 5
    GROUP_CREATED = 6
    GROUP_DELETED = 7
    QUARANTINED = 8
    PAD = 9
    STATE = 10
    GAP = 11
    REFERENCE = 12


class BadFrame(Exception):
    """The bytes are not a valid frame; the text is the reason."""


@dataclass(slots=True)
class Header:
    """A decoded header with a valid CRC. `length` includes the header."""

    length: int
    payload_crc: int
    kind: int
    flags: int
    generation: int
    topic_id: bytes
    partition: int
    term: int
    index: int
    base_offset: int
    record_count: int

    @property
    def payload_bytes(self) -> int:
        return self.length - HEADER_BYTES


@dataclass(slots=True)
class Control:
    """A frame that is not an entry, before it is encoded. The meaning of the fields depends on the kind: docs/formats/frame.md."""

    kind: FrameKind
    term: int = 0
    index: int = 0
    base_offset: int = 0
    payload: bytes = b""
    flags: int = 0
    record_count: int = 0

    @property
    def size(self) -> int:
        return len(self.payload)


@dataclass(slots=True)
class Copy:
    """A copy of an entry, written to the journal again (see COPY_FLAG)."""

    entry: Entry

    @property
    def size(self) -> int:
        return self.entry.size


Item = Entry | Control | Copy


def pack_header(
    length: int, payload_crc: int, kind: int, flags: int, generation: int, group: tuple[bytes, int], numbers: tuple[int, int, int, int]
) -> bytes:
    """A header's 64 bytes; `group` = (topic id, partition), `numbers` = (term, index, base offset, record count)."""
    tail = TAIL.pack(payload_crc, FRAME_VERSION, kind, flags, generation, *group, *numbers)
    return HEAD.pack(length, crc32c(tail, length), tail)


def pack_pad(length: int, generation: int, group: tuple[bytes, int]) -> bytes:
    """A pad frame of exactly `length` ≥ 64 bytes."""
    return pack_header(length, 0, FrameKind.PAD, 0, generation, group, (0, 0, 0, 0)) + bytes(length - HEADER_BYTES)


def pad_length(position: int) -> int:
    """Length of a pad frame at `position` that ends on a block boundary; 0 when `position` is on one."""
    rest = -position % BLOCK_BYTES
    return rest if rest == 0 or rest >= HEADER_BYTES else rest + BLOCK_BYTES


def unpack_header(data: Buffer, position: int, limit: int) -> Header:
    """Decode the header at `position` of `data`. `limit`: bytes in the file from `position` on. Raises BadFrame."""
    if limit < HEADER_BYTES or len(data) - position < HEADER_BYTES:
        raise BadFrame(f"only {min(limit, len(data) - position)} bytes are left for a header of {HEADER_BYTES}")
    length, header_crc, tail = HEAD.unpack_from(data, position)
    if crc32c(tail, length) != header_crc:
        raise BadFrame("zeros where a frame should be" if not length and not any(tail) else "checksum of the header is wrong")
    payload_crc, version, kind, flags, generation, topic_id, partition, term, index, base_offset, record_count = TAIL.unpack(tail)
    if version != FRAME_VERSION:
        raise BadFrame(f"frame version {version} is not known (this program knows {FRAME_VERSION})")
    if length < HEADER_BYTES or length > limit:
        raise BadFrame(f"length {length} does not fit into the remaining {limit} bytes")
    if not FrameKind.ENTRY <= kind <= FrameKind.REFERENCE:
        raise BadFrame(f"frame kind {kind} is not known")
    return Header(length, payload_crc, kind, flags, generation, topic_id, partition, term, index, base_offset, record_count)


def check_payload(header: Header, payload: Buffer) -> None:
    """Raise BadFrame unless the payload matches length and CRC in its header."""
    if len(payload) != header.length - HEADER_BYTES:
        raise BadFrame(f"payload has {len(payload)} of {header.payload_bytes} bytes")
    if header.kind != FrameKind.PAD and crc32c(payload) != header.payload_crc:
        raise BadFrame("checksum of the payload is wrong")


def entry_of(header: Header, payload: Buffer) -> Entry:
    """The entry of an entry frame; `payload` is not copied."""
    return Entry(
        header.term,
        header.index,
        header.flags & ~COPY_FLAG,
        (payload,) if len(payload) else (),
        len(payload),
        header.payload_crc,
        header.base_offset,
        header.record_count,
    )


def state_frame(state: StartState) -> Control:
    """The frame with which a segment begins: the state after entry `state.index`."""
    payload = b"".join((len(state.configuration).to_bytes(4, "little"), state.configuration, state.data))
    return Control(FrameKind.STATE, state.term, state.index, state.next_offset, payload)


def unpack_state(header: Header | Control, payload: Buffer) -> StartState:
    """Content of a state frame, or of a snapshot_installed frame with HAS_STATE_FLAG. Raises BadFrame."""
    data = memoryview(payload)
    end = 4 + int.from_bytes(data[:4], "little")
    if len(data) < end:
        raise BadFrame("the payload of the state is too short")
    return StartState(header.index, header.term, header.base_offset, bytes(data[4:end]), bytes(data[end:]))


def pack_state(state: StartState, group: GroupId) -> bytes:
    """A whole state frame, for another node."""
    frame = state_frame(state)
    key = group[:16], int.from_bytes(group[16:], "big")
    numbers = frame.term, frame.index, frame.base_offset, 0
    return pack_header(HEADER_BYTES + frame.size, crc32c(frame.payload), frame.kind, 0, 0, key, numbers) + frame.payload


def read_state(data: Buffer, group: GroupId) -> StartState:
    """Decode and check the bytes of `pack_state`. Raises BadFrame."""
    header = unpack_header(data, 0, len(data))
    if header.kind != FrameKind.STATE or (header.topic_id, header.partition) != (group[:16], int.from_bytes(group[16:], "big")):
        raise BadFrame("it is not a state of this partition")
    payload = memoryview(data)[HEADER_BYTES:]
    check_payload(header, payload)
    return unpack_state(header, payload)


def pack_created(topic: str, configuration: bytes) -> bytes:
    """Payload of a group_created frame."""
    name = topic.encode()
    return len(name).to_bytes(2, "little") + name + configuration


def unpack_created(payload: Buffer) -> tuple[str, bytes]:
    """(topic, configuration) of a group_created frame."""
    data = bytes(payload)
    length = int.from_bytes(data[:2], "little")
    if len(data) < 2 + length:
        raise BadFrame("group_created payload is too short")
    return data[2 : 2 + length].decode(), data[2 + length :]
