"""With logins between nodes, every method of the Raft port needs a fresh proof."""

from __future__ import annotations

import random
from dataclasses import replace

import grpc
import pytest

from raft.transport import chronik_cluster_pb2, chronik_raft_pb2, gate
from raft.transport.introspection import HEALTH_SERVICE, REFLECTION_SERVICES
from raft.transport.login import ChannelLogin
from raft.transport.options import CALL_METHOD, REFUSED_CODE, RemoteError
from tests.unit.raft.transport.harness import CONFIG, connected, introduce
from tests.unit.raft.transport.transfers import send, sender_and_receiver

LOGIN = {"login": ("node", "right"), "passwords": {"node": "right"}}
SECURED = replace(CONFIG, **LOGIN)
CHECK = f"/{HEALTH_SERVICE}/Check"
METHODS = [
    *(
        f"/{service.full_name}/{method.name}"
        for module in (chronik_raft_pb2, chronik_cluster_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    ),
    *(f"/{name}/ServerReflectionInfo" for name in REFLECTION_SERVICES),
    CHECK,
]


async def echo(_sender, payload):
    return payload


async def started(make_node, number, config=SECURED, **more):
    node = make_node(number, config=config, **more)
    node.network.serve("echo", echo)
    await node.start()
    return node


async def is_refused(channel, method, metadata=()):
    call = channel.unary_unary(method)(b"", metadata=metadata, timeout=30)
    return await call.code() is grpc.StatusCode.UNAUTHENTICATED


async def test_sessions_calls_and_snapshots_work(make_node, tmp_path):
    one, two, _, _ = await sender_and_receiver(make_node, tmp_path, b"x" * 5000, **LOGIN)
    two.network.serve("echo", echo)
    introduce(one, two)
    await connected(one, two)
    assert await one.network.call(2, "echo", b"hello") == b"hello"
    assert await send(one)


async def test_every_method_needs_a_proof_of_its_own(make_node):
    node = await started(make_node, 1)
    async with grpc.aio.insecure_channel(node.address) as channel:
        login = ChannelLogin(channel, SECURED)
        for method in METHODS:
            for metadata in ((), (("chronik-proof-bin", bytes(56) + b"node"),), await login.metadata("/another/Method")):
                assert await is_refused(channel, method, metadata), method


@pytest.mark.parametrize(("login", "logged"), [(None, "did not log in"), (("node", "x"), "wrong password of 'node'"), (("ann", "right"), "'ann' is")])
async def test_the_log_says_why_a_caller_was_refused(make_node, caplog, login, logged):
    node, stranger = await started(make_node, 1), await started(make_node, 2, replace(CONFIG, login=login))
    with pytest.raises(RemoteError) as caught:
        await stranger.network.call(node.address, "echo", b"")
    assert caught.value.code == REFUSED_CODE
    assert logged in caplog.text


async def test_a_node_sends_nothing_to_a_server_that_does_not_know_the_password(make_node, monkeypatch):
    node, open_node = await started(make_node, 1), await started(make_node, 2, CONFIG)
    with pytest.raises(RemoteError, match="has no login between nodes"):
        await node.network.call(open_node.address, "echo", b"")
    monkeypatch.setattr(gate, "confirmation", lambda _key, _proof: bytes(32))
    with pytest.raises(RemoteError, match="could not prove"):
        await node.network.call(node.address, "echo", b"")


async def test_a_proof_counts_once_in_any_order_and_on_no_other_node(make_node, monkeypatch):
    monkeypatch.setattr(gate, "WINDOW", 16)
    one, two, rng = await started(make_node, 1), await started(make_node, 2), random.Random(1)
    async with grpc.aio.insecure_channel(one.address) as channel, grpc.aio.insecure_channel(two.address) as other:
        login, used = ChannelLogin(channel, SECURED), {-1}
        proofs = [await login.metadata(CALL_METHOD) for _ in range(80)]
        assert await is_refused(other, CALL_METHOD, proofs[0])
        for step in range(160):
            number = rng.randint(max(0, step // 2 - 20), step // 2)
            refused = number in used or number <= max(used) - 16
            assert await is_refused(channel, CALL_METHOD, proofs[number]) == refused
            used |= set() if refused else {number}


async def test_calls_go_on_after_the_challenge_has_changed(make_node, monkeypatch):
    monkeypatch.setattr(gate, "CHANNELS_MAX", 1)
    one, two = await started(make_node, 1), await started(make_node, 2)
    assert await two.network.call(one.address, "echo", b"a") == b"a"
    async with grpc.aio.insecure_channel(one.address) as channel:
        assert await is_refused(channel, CHECK, await ChannelLogin(channel, SECURED).metadata(CHECK))
    assert await two.network.call(one.address, "echo", b"b") == b"b"
