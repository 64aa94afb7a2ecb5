"""The share of a core that a process gets."""

import asyncio
from types import SimpleNamespace

import pytest

from broker.io.cpu import Cpu, keep_busy


@pytest.mark.parametrize(("cores", "percent", "elapsed_ms"), [(0, 0, 100), (0.02, 2, 100), (0.5, 50, 70), (2, 100, 20)])
async def test_a_measurement_ends_when_the_process_has_had_enough(cores, percent, elapsed_ms):
    clock = SimpleNamespace(ms=0, now_ms=lambda: clock.ms)

    async def busy(duration_ms):
        clock.ms += duration_ms

    assert await Cpu(lambda: cores * clock.ms / 1000, busy).measure_percent(clock, 100, 33) == percent
    assert clock.ms == elapsed_ms


async def test_a_busy_loop_runs_other_callbacks():
    ran = []
    asyncio.get_running_loop().call_soon(ran.append, True)
    await keep_busy(200)
    assert ran
