"""Handles the signals that do not ask a server to stop (docs/reference/chronik.md#signals). Windows has none of them.

By default each would end the process without a word, and hooks of other programs, such as certbot and logrotate, send them.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable

from broker.io.helper import OTHER_SIGNALS

log = logging.getLogger("chronik_server")

_INPUT = 0
_OUTPUTS = (1, 2)


def ignore_until_handled() -> None:
    """Call it before the event loop runs, and before the process is replaced: ignored signals stay ignored."""
    for number in OTHER_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def _terminals() -> list[int]:
    """The streams that tie this process to a terminal.

    A server in the background outlives its terminal, though it still has it as its input: after `&`, `setsid`, or `nohup` on macOS.
    """
    streams = (_INPUT, *_OUTPUTS) if _is_in_foreground() else _OUTPUTS
    return [stream for stream in streams if os.isatty(stream)]


def _is_in_foreground() -> bool:
    try:
        return sys.platform != "win32" and os.tcgetpgrp(_INPUT) == os.getpgrp()
    except OSError:  # the input is not the terminal of this session
        return False


def handle_other_signals(loop: asyncio.AbstractEventLoop, reload: Callable[[], object], stop: Callable[[], None]) -> None:
    """Call `reload` at SIGHUP, or `stop` if the signal comes because the terminal was closed. Log the other signals."""
    terminals = _terminals()

    def handle(name: str) -> None:
        has_lost_terminal = not all(map(os.isatty, terminals))
        if name != "SIGHUP":
            log.warning("%s ignored: it has no effect on this process", name)
        elif has_lost_terminal:
            stop()
        else:
            reload()

    for number in OTHER_SIGNALS:
        loop.add_signal_handler(number, handle, number.name)
