"""Finds the tiered objects that a chain points to. Loop thread only."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence, Set

from broker.remote.spans import Span, unpack_index

Download = Callable[[Span], Awaitable[bytes]]
"""Returns the checked bytes of a span. Raises BucketError."""


async def tiered_objects(download: Download, spans: Sequence[Span], start: int, known: Set[str] = frozenset()) -> AsyncIterator[Span]:
    """Yield a span in each object that has offsets from `start` on. An index is yielded before it is read.

    The objects in `known`, and those below them, are left out.
    """
    stack = list(reversed(spans))
    while stack:
        span = stack.pop()
        if span.end_offset <= start or not span.length or span.name in known:
            continue
        yield span
        if span.level > 1:
            stack += reversed(unpack_index(await download(span)))
