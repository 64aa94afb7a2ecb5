"""Encodes many records at once with Arrow's functions: their partitions, and their batches. No I/O.

`partitioner.partition_of` and `builder.build_batch` are the plain forms of this; a property compares them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import cache, reduce
from itertools import pairwise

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
_ZERO = pa.scalar(b"\0", BYTES)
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


def pack(parts: pa.RecordBatch, ends: Sequence[int], batch_bytes: int, now_ms: int) -> Iterator[Packed]:
    """The records in their order. `ends`: the rows before which a partition ends. A batch has one record, or at most `batch_bytes`."""
    cuts = _cuts(parts, ends, batch_bytes)
    batch_numbers = pc.run_end_decode(pa.RunEndEncodedArray.from_arrays(pa.array(cuts[1:], pa.int64()), pa.arange(0, len(cuts) - 1)))
    firsts = pa.array(cuts, pa.int64()).take(batch_numbers)
    times_ms = parts["timestamp"].fill_null(now_ms)
    pieces = [
        _ZERO,  # the attributes
        _varints(pc.subtract(times_ms, times_ms.take(firsts))),
        _varints(pc.subtract(pa.arange(0, len(parts)), firsts)),
        *_with_length(parts["key"]),
        *_with_length(parts["value"]),
        parts["headers"].fill_null(_ZERO),
    ]
    if parts["timestamp"].null_count == len(parts):
        pieces[:2] = [pa.scalar(b"\0\0", BYTES)]  # each array costs a step for each record
    if parts["headers"].null_count == len(parts):
        pieces[-1] = _ZERO
    lengths = reduce(pc.add, map(pc.binary_length, pieces))
    records = pc.binary_join_element_wise(_varints(lengths), *pieces, _NOTHING)
    for start, end in pairwise(cuts):
        yield Packed.of(data_of(records[start:end]), end - start, times_ms[start].as_py(), pc.max(times_ms[start:end]).as_py())


def _cuts(parts: pa.RecordBatch, ends: Sequence[int], batch_bytes: int) -> list[int]:
    """The first row of each batch, and the end of the last."""
    sizes = reduce(pc.add, (pc.binary_length(parts[name]).fill_null(0) for name in ("key", "value", "headers")))
    totals = memoryview(pc.cumulative_sum(pc.add(sizes, RECORD_OVERHEAD_BYTES)).buffers()[1]).cast("B")[: 8 * len(parts)].cast("q")
    cuts = [0]
    for end in ends:
        while cuts[-1] < end:
            start = cuts[-1]
            fitting = bisect_right(totals, batch_bytes + (totals[start - 1] if start else 0))
            cuts.append(min(max(fitting, start + 1), start + BATCH_RECORDS_MAX, end))
    return cuts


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
