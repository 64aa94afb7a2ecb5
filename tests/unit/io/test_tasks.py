"""Errors of background tasks."""

from __future__ import annotations

import asyncio

import pytest

from broker.io.tasks import Tasks
from chronik._base.errors import InvariantError


@pytest.mark.parametrize(("error", "essential", "ends"), [(KeyError(), False, False), (KeyError(), True, True), (InvariantError("x"), False, True)])
async def test_only_errors_of_the_log_and_of_essential_tasks_end_the_node(error: Exception, essential: bool, ends: bool) -> None:
    async def fail() -> None:
        raise error

    loop = asyncio.get_running_loop()
    outcome = loop.create_future()
    loop.set_exception_handler(lambda _, context: outcome.set_result((False, context["exception"])))
    Tasks(lambda found: outcome.set_result((True, found))).spawn(fail(), essential)
    assert await outcome == (ends, error)
