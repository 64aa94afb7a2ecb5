"""Encodes many records at once with Arrow's functions: their partitions, and their batches. No I/O.

`partitioner.partition_of` and `builder.build_batch` are the plain forms of this; a property compares them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import cache

import pyarrow as pa
import pyarrow.compute as pc

from chronik._kafka.client.producing.partitioner import partition_of
from chronik._kafka.records.builder import Packed, varint
from chronik._sql.loading.json_text import data_of

BYTES = pa.large_binary()
PARTS = pa.schema({"key": BYTES, "value": BYTES, "headers": BYTES, "timestamp": pa.int64()})
"""Of records. Headers are encoded, and null if there are none. A timestamp is in ms, and null for the time of sending."""
BATCH_RECORDS_MAX = 8192
RECORD_OVERHEAD_BYTES = 32
HASHED_KEY_BYTES_MAX = 256
"""Arrow takes a step for each four bytes of the longest key, so longer keys are hashed one by one."""
_NOTHING = pa.scalar(b"", BYTES)
_PADDINGS = pa.array([b"", b"\0\0\0", b"\0\0", b"\0"], BYTES)


def _word(number: int) -> pa.Scalar:
    return pa.scalar(number, pa.uint32())


_FACTOR = _word(0x5BD1E995)


def partitions_of(keys: pa.Array, count: int, keyless: int) -> pa.Array:
    """As Kafka's Java client chooses them. Records without a key get `keyless`."""
    longest = pc.max(pc.binary_length(keys)).as_py()
    if longest is None or count == 1:
        return pa.repeat(pa.scalar(keyless, pa.int32()), len(keys))
    if longest > HASHED_KEY_BYTES_MAX:
        return pa.array([keyless if key is None else partition_of(key, count) for key in keys.to_pylist()], pa.int32())
    hashes = pc.bit_wise_and(_murmur2(keys.fill_null(_NOTHING), longest), _word(0x7FFFFFFF))
    remainders = pc.subtract(hashes, pc.multiply(pc.divide(hashes, _word(count)), _word(count)))
    return pc.if_else(keys.is_valid(), remainders.cast(pa.int32()), pa.scalar(keyless, pa.int32()))


def _murmur2(keys: pa.Array, longest: int) -> pa.Array:
    lengths = pc.binary_length(keys).cast(pa.uint32())
    rests = pc.bit_wise_and(lengths, _word(3))
    data = bytes(data_of(pc.binary_join_element_wise(keys, _PADDINGS.take(rests), _NOTHING))) + bytes(4)
    words = pa.Array.from_buffers(pa.uint32(), len(data) // 4, [None, pa.py_buffer(data)])
    mixed = pc.multiply(_fold(pc.multiply(words, _FACTOR), 24), _FACTOR)
    sizes = pc.shift_right(pc.add(lengths, _word(3)), _word(2))
    at = pc.subtract(pc.cumulative_sum(sizes), sizes)
    whole_ends = pc.add(at, pc.shift_right(lengths, _word(2)))
    hashes = pc.bit_wise_xor(lengths, _word(0x9747B28C))
    for _ in range(longest // 4):
        has_word = pc.less(at, whole_ends)
        hashes = pc.if_else(has_word, pc.bit_wise_xor(pc.multiply(hashes, _FACTOR), mixed.take(at)), hashes)
        at = pc.add(at, has_word.cast(pa.uint32()))
    hashes = pc.if_else(rests.cast(pa.bool_()), pc.multiply(pc.bit_wise_xor(hashes, words.take(at)), _FACTOR), hashes)
    return _fold(pc.multiply(_fold(hashes, 13), _FACTOR), 15)


def _fold(words: pa.Array, bits: int) -> pa.Array:
    return pc.bit_wise_xor(words, pc.shift_right(words, _word(bits)))


def pack(parts: pa.RecordBatch, batch_bytes: int, now_ms: int) -> Iterator[Packed]:
    """The records of one partition, in their order. A batch has at least one, and otherwise at most `batch_bytes`."""
    sizes = pa.scalar(RECORD_OVERHEAD_BYTES, pa.int64())
    for name in ("key", "value", "headers"):
        sizes = pc.add(sizes, pc.binary_length(parts[name]).fill_null(0))
    ends = memoryview(pc.cumulative_sum(sizes).buffers()[1]).cast("B")[: 8 * len(parts)].cast("q")
    start = 0
    while start < len(parts):
        fitting = bisect_right(ends, batch_bytes + (ends[start - 1] if start else 0)) - start
        count = min(max(fitting, 1), BATCH_RECORDS_MAX)
        yield _packed(parts.slice(start, count), now_ms)
        start += count


def _packed(parts: pa.RecordBatch, now_ms: int) -> Packed:
    times_ms = parts["timestamp"].fill_null(now_ms)
    pieces = [
        pa.scalar(b"\0", BYTES),  # the attributes
        _varints(pc.subtract(times_ms, times_ms[0])),
        _small_varints()[: len(parts)],
        *_with_length(parts["key"]),
        *_with_length(parts["value"]),
        parts["headers"].fill_null(b"\0"),
    ]
    lengths = pa.scalar(0, pa.int64())
    for piece in pieces:
        lengths = pc.add(lengths, pc.binary_length(piece))
    records = pc.binary_join_element_wise(_varints(lengths), *pieces, _NOTHING)
    return Packed.of(data_of(records), len(parts), times_ms[0].as_py(), pc.max(times_ms).as_py())


def _with_length(fields: pa.Array) -> tuple[pa.Array, pa.Array]:
    return _varints(pc.binary_length(fields).fill_null(-1)), fields.fill_null(_NOTHING)


def _varints(numbers: pa.Array) -> pa.Array:
    lowest, highest = pc.min_max(numbers).as_py().values()
    if lowest >= 0 and highest < BATCH_RECORDS_MAX:
        return _small_varints().take(numbers)
    distinct = numbers.dictionary_encode()
    return pa.array(list(map(varint, distinct.dictionary.to_pylist())), BYTES).take(distinct.indices)


@cache
def _small_varints() -> pa.Array:
    return pa.array(list(map(varint, range(BATCH_RECORDS_MAX))), BYTES)


def encode_headers(headers: Sequence[tuple[str, bytes | None]]) -> bytes:
    fields = [field for name, value in headers for field in (name.encode(), value)]
    return varint(len(headers)) + b"".join(varint(-1) if field is None else varint(len(field)) + field for field in fields)
