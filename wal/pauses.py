"""Points at which long work may pause. The owner of a thread decides what happens there (`broker.io.pauses`); by default nothing."""

from __future__ import annotations

import threading
from collections.abc import Callable


class ThisThread(threading.local):
    pause: Callable[[], None] | None = None


THIS_THREAD = ThisThread()


def give_way() -> None:
    """Call it in long loops, some times per millisecond, and without holding a lock."""
    pause = THIS_THREAD.pause
    if pause is not None:
        pause()
