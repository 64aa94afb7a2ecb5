"""Decides which files of a table are merged, and how an upsert names those that it must read. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

MERGED_FILES_MIN = 16
FILE_BYTES = 128 << 20
UPSERT_FILE_BYTES = 16 << 20
"""A file is written again for each change in it, so these are smaller."""
RANGES_MAX = 32


def merge_target(sizes: Sequence[int], file_bytes: int = FILE_BYTES) -> int | None:
    """The size up to which files are merged; None if there are too few small ones.

    It is that of the smallest files together. A file is thus written again only when as much is added, so a byte is written a few times in all.
    """
    small = sorted(size for size in sizes if size < file_bytes // 4)
    total = 0
    for count, size in enumerate(small):
        if count >= MERGED_FILES_MIN and size > total:
            break
        total += size
    has_enough = len(small) >= 2 * MERGED_FILES_MIN
    return min(total + 1, file_bytes) if has_enough else None


def covering_ranges(offsets: pa.Array) -> list[tuple[int, int]]:
    """A few ranges, with both ends, that contain the sorted `offsets`. They leave out the widest gaps, and so the files that lie in these."""
    gaps = pc.subtract(offsets[1:], offsets[:-1])
    cuts = sorted(pc.array_sort_indices(gaps, "descending")[: RANGES_MAX - 1].to_pylist())
    firsts = [0, *(cut + 1 for cut in cuts)]
    lasts = [*cuts, len(offsets) - 1]
    return [(offsets[first].as_py(), offsets[last].as_py()) for first, last in zip(firsts, lasts, strict=True)]
