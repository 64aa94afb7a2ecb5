"""Reads the same field of many records at once, with Arrow's functions in place of a loop. Damaged data raises ValueError or IndexError."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

ZERO = pa.scalar(0, pa.int64())
ONE = pa.scalar(1, pa.int64())
_BYTE_ZERO = pa.scalar(0, pa.uint8())
_LOW_BITS = pa.scalar(127, pa.uint8())
_LOWEST_BIT = pa.scalar(1, pa.uint64())
_LAST_SHIFT = 63


class Cursors:
    """One position in `data` for each record, in rising order. They move together, field by field."""

    def __init__(self, data: bytes, at: pa.Array) -> None:
        self._buffer = pa.py_buffer(data)
        self._bytes = pa.Array.from_buffers(pa.uint8(), len(data), [None, self._buffer])
        self._evens: pa.Array | None = None
        self._pairs: pa.Array | None = None
        self.at = at

    def first_byte(self) -> int:
        """The byte at the first cursor."""
        return int(self._buffer[self.at[0].as_py()])

    def skip(self, lengths: pa.Array | pa.Scalar) -> None:
        self.at = pc.add_checked(self.at, lengths)

    def read_number(self, present: pa.Array | None = None) -> pa.Array:
        """A zigzag varint. Records that are not `present` get 0, and stay where they are."""
        byte = self._bytes.take(self.at)
        if present is not None:
            byte = pc.if_else(present, byte, _BYTE_ZERO)
        number = pc.bit_wise_and(byte, _LOW_BITS).cast(pa.uint64())
        continues = pc.greater(byte, _LOW_BITS)
        shift = 0
        while continues.true_count:  # a cursor stays on the last byte of its number until the longest number has ended
            shift += 7
            self.at = pc.add(self.at, continues.cast(pa.int64()))
            byte = pc.if_else(continues, self._bytes.take(self.at), _BYTE_ZERO)
            if shift == _LAST_SHIFT and pc.max(byte).as_py() > 1:
                raise ValueError("a number has more than 64 bits")
            bits = pc.bit_wise_and(byte, _LOW_BITS).cast(pa.uint64())
            number = pc.bit_wise_or(number, pc.shift_left(bits, pa.scalar(shift, pa.uint64())))
            continues = pc.greater(byte, _LOW_BITS)
        self.skip(ONE if present is None else present.cast(pa.int64()))
        signs = pc.negate(pc.bit_wise_and(number, _LOWEST_BIT))
        return pc.bit_wise_xor(pc.shift_right(number, _LOWEST_BIT), signs).view(pa.int64())

    def read_bytes(self, lengths: pa.Array | pa.Scalar) -> pa.Array:
        """A binary array. It is every second element of one that covers the data, whose other elements lie between the fields."""
        starts = self.at
        self.skip(lengths)
        count = len(starts)
        if self._pairs is None:
            places = pa.arange(0, 2 * count)
            self._evens = pa.arange(0, 2 * count, 2)
            self._pairs = pc.add(pc.shift_right(places, ONE), pc.multiply(pc.bit_wise_and(places, ONE), count))
        bounds = pa.concat_arrays([starts, self.at]).take(self._pairs).cast(pa.int32())
        covering = pa.Array.from_buffers(pa.binary(), 2 * count - 1, [None, bounds.buffers()[1], self._buffer])
        covering.validate(full=True)  # the bounds rise, and are inside the data
        return covering.take(self._evens)
