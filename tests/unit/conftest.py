"""Fixtures of all unit tests."""

import asyncio

import pytest


@pytest.fixture
async def skip_time(monkeypatch):
    """`skip_time(seconds)` moves the event loop's clock forward. For code with real sockets or processes, on asyncio's own loop.

    Give that code timeouts of an hour. Then a slow machine misses none, and one expires exactly where the test says so.
    """
    loop = asyncio.get_running_loop()
    real_time = loop.time
    skipped_s = 0.0

    def skip(seconds):
        nonlocal skipped_s
        skipped_s += seconds

    monkeypatch.setattr(loop, "time", lambda: real_time() + skipped_s)
    return skip
