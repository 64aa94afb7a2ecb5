"""The event loop of a node, for tests."""

import pytest
import uvloop


def new_uvloop():
    """Return a loop that stops at the test's time limit."""
    loop = uvloop.new_event_loop()
    loop.set_exception_handler(_stop_at_timeout)
    return loop


def _stop_at_timeout(loop, context):
    """pytest-timeout raises in a signal handler. uvloop only logs that, so a test that hangs would never end."""
    loop.default_exception_handler(context)
    if isinstance(context.get("exception"), pytest.fail.Exception):
        loop.stop()
