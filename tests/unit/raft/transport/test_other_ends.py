"""The stream on the event loop against grpcio and Go's gRPC, in both roles, with their smallest windows and frames."""

import asyncio
import os
import shutil
import subprocess
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import grpc
import pytest

from raft.api import Lane
from raft.transport import front
from raft.transport.options import EXCHANGE_METHOD
from raft.transport.tls import channel_credentials, server_credentials
from tests.support.certificates import make_authority
from tests.support.conditions import until
from tests.unit.raft.transport.harness import CONFIG
from tests.unit.raft.transport.test_stream import CALLER, SIZES, check_echo, on_loop, started, with_tls

pytestmark = pytest.mark.usefixtures("both_loops")

SMALLEST = [
    ("grpc.http2.lookahead_bytes", 1),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.max_frame_size", 16_384),
    ("grpc.http2.hpack_table_size.decoder", 0),
    ("grpc.http2.write_buffer_size", 0),
    ("grpc.enable_http_proxy", 0),
]
ALLOWS_PINGS = ("grpc.http2.max_ping_strikes", 0)
"""As on a node. By default, grpcio's server closes an idle session after a few pings, which is about five seconds."""


@pytest.fixture(params=["plain", "TLS"])
def config(request, tmp_path):
    return CONFIG if request.param == "plain" else with_tls(make_authority(tmp_path))


@pytest.fixture
def all_on_loop(monkeypatch):
    """Other callers do not ask for the event loop, and would be relayed to grpcio."""
    monkeypatch.setattr(front, "asks_for_one_stream", lambda _: True)
    monkeypatch.setattr(front, "hello_asks_for_one_stream", lambda _: True)


@pytest.fixture(scope="module")
def go_program(tmp_path_factory):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    program = tmp_path_factory.mktemp("go") / "peer"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=Path(__file__).with_name("go"), check=True)
    return program


@asynccontextmanager
async def running(program, folder, config, *arguments):
    files = {"CERTIFICATE": "node.pem", "KEY": "node.key", "AUTHORITY": "ca.pem"} if config.server_pem else {}
    environment = os.environ | {name: str(folder / file) for name, file in files.items()}
    process = await asyncio.create_subprocess_exec(program, *arguments, env=environment, stdout=subprocess.PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def check_as_caller(node, port):
    node.network.set_peers({9: f"127.0.0.1:{port}"})
    await until(lambda: node.recorder.opened(9, True) == 2, "both lanes")
    await check_echo(node, 9, SIZES * 3)
    assert on_loop(node, True) == {True} and node.recorder.lost(9, True) == []


async def check_as_server(node):
    """Ends the session."""
    node.recorder.echo = None
    await until(lambda: node.recorder.opened(9, False), "the session")
    assert node.network._registry.incoming[Lane.DATA][9].stream is not None
    messages = [Random(size).randbytes(size) for size in SIZES * 3]
    assert all(node.network.send_answer(9, Lane.DATA, [message]) for message in messages)
    await until(lambda: len(node.recorder.requests) == len(messages), "all messages")
    assert [data for _, _, data in node.recorder.requests] == messages
    node.network._registry.incoming[Lane.DATA][9].end("100 % über")


async def test_grpcio_as_server(make_node, config):
    async def echo(requests, context):
        await context.send_initial_metadata((("chronik-incarnation", "1"),))
        async for message in requests:
            await context.write(message)

    (node,) = await started(make_node, config)
    handler = grpc.method_handlers_generic_handler("chronik.raft.RaftService", {"Exchange": grpc.stream_stream_rpc_method_handler(echo)})
    server, address = grpc.aio.server(handlers=[handler], options=[*SMALLEST, ALLOWS_PINGS]), "127.0.0.1:0"
    port = server.add_secure_port(address, server_credentials(config.server_pem, True)) if config.server_pem else server.add_insecure_port(address)
    await server.start()
    try:
        await check_as_caller(node, port)
    finally:
        await server.stop(0)


async def test_grpcio_as_caller(make_node, config, all_on_loop):
    async def echo(call):
        async for message in call:
            await call.write(message)

    (node,) = await started(make_node, config)
    if config.channel_pem:
        channel = grpc.aio.secure_channel(node.address, channel_credentials(config.channel_pem()), SMALLEST)
    else:
        channel = grpc.aio.insecure_channel(node.address, SMALLEST)
    async with channel:
        call = channel.stream_stream(EXCHANGE_METHOD)(metadata=tuple(CALLER.items()))
        await asyncio.gather(check_as_server(node), asyncio.wait([echoing := asyncio.create_task(echo(call))]))
    assert (echoing.exception().code(), echoing.exception().details()) == (grpc.StatusCode.UNAVAILABLE, "100 % über")


@pytest.mark.long
async def test_go_as_server(make_node, config, go_program, tmp_path):
    (node,) = await started(make_node, config)
    async with running(go_program, tmp_path, config, "serve") as process:
        await check_as_caller(node, int(await process.stdout.readline()))


@pytest.mark.long
async def test_go_as_caller(make_node, config, go_program, tmp_path, all_on_loop):
    (node,) = await started(make_node, config)
    async with running(go_program, tmp_path, config, "call", node.address) as process:
        await check_as_server(node)
        assert (await process.stdout.readline()).decode() == "rpc error: code = Unavailable desc = 100 % über\n"
