"""Checked pointers into tiered objects (docs/formats/remote.md). Partitions replicate them, tiering writes them, and a restore follows them. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec
from crc32c import crc32c

from broker.remote.bucket import DamagedObject


class Span(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of bytes in an object, which stands for the records from `first_offset` to before `end_offset`.

    At level 0 the bytes are a block of records, and above it a list of spans. `size_bytes` counts the batches of all blocks below.
    Retention counts from `newest_ms`, which is the time of the upload for records without timestamps, or with those of a wrong clock.
    """

    level: int
    first_offset: int
    end_offset: int
    size_bytes: int
    max_timestamp: int
    newest_ms: int
    url: str
    name: str
    position: int
    length: int
    crc: int


_spans = msgspec.msgpack.Decoder(tuple[Span, ...])


def check_bytes(span: Span, data: bytes, url: str = "") -> bytes:
    """`url`: where the bytes were read, if that may not be `span.url`."""
    if len(data) != span.length or crc32c(data) != span.crc:
        raise DamagedObject(f"{url or span.url}/{span.name} is damaged: wrong checksum for offsets {span.first_offset} to {span.end_offset - 1}")
    return data


def unpack_index(data: bytes) -> tuple[Span, ...]:
    return _spans.decode(data)


class Thinned(NamedTuple):
    """The end of an object's name; see `broker.tiering.thinning`. `kept_offsets`: how many it was written for, None for all."""

    generation: int = 0
    kept_offsets: int | None = None


def thinned_name(name: str, generation: int, kept_offsets: int) -> str:
    return f"{name}-{generation}-{kept_offsets}" if generation else name


def thinning_of(name: str) -> Thinned:
    return Thinned(*map(int, name.rpartition("/")[2].split("-")[4:]))


def generation_of(tree: Iterable[Span]) -> int:
    """An index has the highest generation of the objects below it."""
    return max((thinning_of(span.name).generation for span in tree), default=0)
