"""Tunes Python's cyclic garbage collector: off during the start, and never over objects that live as long as the process.

A full collection visits every object. A node has about 400,000, nearly all of them from imported code: the event loop stopped for 80 ms every ten to
twenty seconds at 1,000 records/s. Frozen objects are not visited. Reference counting frees nearly everything else, so the young generation may be
larger than Python's default.
"""

from __future__ import annotations

import gc
from collections.abc import Callable

YOUNG_OBJECTS = 2_000
"""New objects before a young collection: it takes about a millisecond. Python's default is 700."""
MIDDLE_AFTER, FULL_AFTER = 3, 500
"""Collections of the next younger generation before one of these. The middle one must stay short, too; a full one is rare."""
START_LIMIT_S = 15.0
"""The collector is switched on after this time, even if the node is not ready."""
SETTLED_S = 10.0
"""Time between readiness and the second freeze: by then the admin interface is imported, and clients and peers are connected."""


def pause() -> None:
    """Switch the collector off while a node starts: it would find almost no garbage."""
    gc.disable()
    gc.set_threshold(YOUNG_OBJECTS, MIDDLE_AFTER, FULL_AFTER)


def resume() -> None:
    """Switch the collector on, for commands other than `start`."""
    gc.enable()


def resume_when_ready(later: Callable[[float, Callable[[], None]], object]) -> Callable[[], None]:
    """Return the function to call when the node is ready. `later(seconds, call)` is the loop's `call_later`."""

    def ready() -> None:
        _settle()
        later(SETTLED_S, _settle)

    later(START_LIMIT_S, gc.enable)
    return ready


def _settle() -> None:
    """Exclude all current objects from collection, and switch it on."""
    gc.freeze()
    gc.enable()
