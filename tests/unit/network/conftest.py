"""Runs the asynchronous tests of this folder on both event loops, whose transports differ."""

import asyncio

import aiofastnet
import pytest

from tests.support.loops import new_uvloop


def pytest_asyncio_loop_factories():
    return {"asyncio": asyncio.new_event_loop, "uvloop": new_uvloop}


@pytest.fixture(params=["aiofastnet", "the event loop"])
def carrier(request, monkeypatch):
    """The test runs with each of the two that may carry TLS."""
    if request.param == "the event loop":
        monkeypatch.setattr(aiofastnet, "OPENSSL_DYN_LIBS", None)
    elif aiofastnet.OPENSSL_DYN_LIBS is None:
        pytest.skip("OpenSSL is built into this Python")
    return request.param
