"""gRPC's thread for asyncio does not wait for a busy event loop."""

from __future__ import annotations

import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from raft.transport import poller

CALLS = 400
CHECK = f"""
import asyncio, sys, time
from concurrent.futures import ThreadPoolExecutor
import grpc
from raft.transport.poller import start_poller, stop_poller

answered = []

def answer(request, context):
    answered.append(request)
    return request

async def main():
    server = grpc.server(ThreadPoolExecutor(4))
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", {{"Call": grpc.unary_unary_rpc_method_handler(answer)}}),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{{port}}") as channel:
        await channel.channel_ready()
        calls = [channel.unary_unary("/test/Call")(b"") for _ in range({CALLS})]
        await asyncio.sleep(0)
        while len(answered) < {CALLS}:
            await asyncio.sleep(0)
            time.sleep(0.01)  # the event loop is busy
        time.sleep(0.3)
        turns = 0
        while not all(call.done() for call in calls):
            await asyncio.sleep(0)
            time.sleep(0.001)
            turns += 1
    server.stop(None)
    return turns

if sys.argv[1] == "prepared":
    start_poller()
print(asyncio.run(main()))
if sys.argv[1] == "prepared":
    stop_poller()
"""


def turns(how: str) -> int:
    """Turns of the event loop until all responses that have arrived are known."""
    return int(subprocess.run([sys.executable, "-c", CHECK, how], capture_output=True, check=True, text=True, timeout=60).stdout)


@pytest.mark.slow
def test_responses_arrive_while_the_event_loop_is_busy() -> None:
    assert turns("prepared") < 20


def test_only_the_socket_of_grpc_is_changed(monkeypatch):
    def blocks():
        reader, writer = socket.socketpair(family=socket.AF_UNIX)
        with reader, writer:
            return writer.getblocking()

    seen = []
    with ThreadPoolExecutor(1) as other:
        monkeypatch.setattr(poller, "_aio", SimpleNamespace(init_grpc_aio=lambda: seen.extend([blocks(), other.submit(blocks).result()])))
        poller.start_poller()
    assert [*seen, blocks()] == [False, True, True]


def test_a_grpc_without_the_functions_is_used_with_a_warning(monkeypatch):
    warnings = []
    monkeypatch.setattr(poller.logging.getLogger("chronik_raft"), "warning", lambda text, *_: warnings.append(text))
    monkeypatch.setattr(poller, "_aio", object())
    poller.start_poller()
    poller.stop_poller()
    assert len(warnings) == 1
