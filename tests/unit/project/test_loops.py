"""A test that hangs on uvloop ends at its time limit."""

import asyncio
import signal

import pytest

from tests.support.conditions import WAIT_S
from tests.support.loops import new_uvloop


def test_a_failure_in_a_signal_handler_stops_the_loop():
    async def hang():
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGUSR1)
        await asyncio.sleep(WAIT_S)

    former = signal.signal(signal.SIGUSR1, lambda *_: pytest.fail("the time is over"))
    try:
        with pytest.raises(RuntimeError, match="Event loop stopped"):
            asyncio.run(hang(), loop_factory=new_uvloop)
    finally:
        signal.signal(signal.SIGUSR1, former)
