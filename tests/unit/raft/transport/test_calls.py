"""Calls between nodes: results, errors, permissions, limits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

import grpc
import pytest

from chronik._base.errors import DataDirectoryError
from raft.api import Lane
from raft.core.cluster_id import next_recovery
from raft.transport import calls
from raft.transport import chronik_cluster_pb2 as pb
from raft.transport.options import (
    BUSY_CODE,
    FAILED_CODE,
    UNKNOWN_METHOD_CODE,
    WRONG_CLUSTER_CODE,
    NetworkConfig,
    RemoteError,
    UnreachableError,
    channel_options,
)
from tests.support.conditions import until
from tests.support.grpc_stubs import chronik_cluster_pb2_grpc as rpc
from tests.unit.raft.transport.harness import CLUSTER, CONFIG, Node, connected, introduce

MakeNode = Callable[..., Node]


async def started(make_node: MakeNode, *arguments: object, **keywords: object) -> Node:
    node = make_node(*arguments, **keywords)
    await node.network.start()
    node.network.serve("echo", echo)
    node.network.serve("fail", fail)
    node.network.serve("hello", echo, open_to_joiners=True)
    return node


async def echo(sender: int, payload: bytes) -> bytes:
    return b"%d:" % sender + payload


async def fail(sender: int, payload: bytes) -> bytes:
    if payload == b"own":
        raise RemoteError(41, "not the controller")
    raise KeyError(payload)


async def test_calls_by_id_by_address_and_to_ourselves(make_node: MakeNode) -> None:
    one, two = await started(make_node, 1), await started(make_node, 2)
    introduce(one, two)
    assert await one.network.call(2, "echo", b"x", 60_000) == b"1:x"
    assert await one.network.call(two.address, "echo", bytes(5 << 20), 60_000) == b"1:" + bytes(5 << 20)
    assert await one.network.call(1, "echo", b"me") == b"1:me"
    assert await asyncio.gather(*(one.network.call(2, "echo", b"%d" % i) for i in range(50))) == [b"1:%d" % i for i in range(50)]


def test_a_name_is_resolved_as_often_as_a_connection_is_tried() -> None:
    options = dict(channel_options(NetworkConfig()))
    assert options["grpc.dns_min_time_between_resolutions_ms"] <= options["grpc.max_reconnect_backoff_ms"]


async def test_errors_of_the_method_are_returned(make_node: MakeNode, caplog: pytest.LogCaptureFixture) -> None:
    one, two = await started(make_node, 1), await started(make_node, 2)
    introduce(one, two)
    with pytest.raises(RemoteError, match="not the controller") as own:
        await one.network.call(2, "fail", b"own", 60_000)
    assert own.value.code == 41
    with pytest.raises(RemoteError, match="fail failed on node 2; see its log") as surprise:
        await one.network.call(2, "fail", b"secret", 60_000)
    assert surprise.value.code == FAILED_CODE
    assert "KeyError" in caplog.text
    with pytest.raises(RemoteError, match="serves no method 'none'") as unknown:
        await one.network.call(2, "none", b"", 60_000)
    assert unknown.value.code == UNKNOWN_METHOD_CODE


async def test_a_failed_call_reports_whether_it_may_have_been_executed(make_node: MakeNode) -> None:
    one, two = await started(make_node, 1), await started(make_node, 2)
    introduce(one, two)
    entered = asyncio.Event()

    async def hang(sender: int, payload: bytes) -> bytes:
        entered.set()
        await asyncio.Event().wait()
        return b""

    two.network.serve("hang", hang)
    running = asyncio.create_task(one.network.call(2, "hang", b"", 600_000))
    await entered.wait()
    with pytest.raises(UnreachableError, match="did not respond to hang within 1 ms") as late:
        await one.network.call(2, "hang", b"", 1)
    assert late.value.unknown
    with pytest.raises(UnreachableError, match="node 9 is unknown") as unknown_node:
        await one.network.call(9, "echo", b"")
    assert not unknown_node.value.unknown
    await two.network.stop()
    with pytest.raises(UnreachableError) as interrupted:
        await running
    assert interrupted.value.unknown
    with pytest.raises(UnreachableError, match="unreachable for echo") as gone:
        await one.network.call(two.address, "echo", b"", 60_000)
    # The first calls may use the breaking connection; then their result is unknown. A refused connection proves that it was not executed.
    for _ in range(100):
        if not gone.value.unknown:
            break
        await asyncio.sleep(0.05)
        with pytest.raises(UnreachableError) as gone:
            await one.network.call(two.address, "echo", b"", 60_000)
    assert not gone.value.unknown


async def test_calls_work_as_soon_as_the_node_has_started(make_node: MakeNode) -> None:
    one, two = await started(make_node, 1), await started(make_node, 2)
    port = two.network.port
    await two.network.stop()
    with pytest.raises(UnreachableError):
        await one.network.call(f"127.0.0.1:{port}", "echo", b"", 60_000)
    await started(make_node, 2, port=port)
    for _ in range(100):
        try:
            assert await one.network.call(f"127.0.0.1:{port}", "echo", b"x", 60_000) == b"1:x"
            break
        except UnreachableError:
            await asyncio.sleep(0.05)
    else:
        pytest.fail("the node was never reached again")


async def connect(*nodes):
    for node in nodes:
        node.network.attach(node.recorder)
    introduce(*nodes)
    await connected(*nodes)


async def test_the_first_call_after_a_new_session_succeeds(make_node):
    """The channel of the failed call would wait for a minute."""
    one = await started(make_node, 1, config=replace(CONFIG, backoff_min_ms=60_000, backoff_max_ms=60_000))
    two = await started(make_node, 2)
    await two.network.stop()
    with pytest.raises(UnreachableError):
        await one.network.call(two.address, "echo", b"", 60_000)
    await connect(one, await started(make_node, 2, port=two.network.port))
    assert await one.network.call(2, "echo", b"x", 60_000) == b"1:x"


@pytest.mark.parametrize("ending", ["answered", "cancelled", "stopped"])
async def test_a_replaced_channel_stays_open_as_long_as_its_call_runs(make_node, ending):
    one, two = await started(make_node, 1), await started(make_node, 2)
    await connect(one, two)
    entered, leave = asyncio.Event(), asyncio.Event()

    async def wait(_sender, _payload):
        entered.set()
        await leave.wait()
        return b"done"

    two.network.serve("wait", wait)
    running = asyncio.create_task(one.network.call(2, "wait", b"", 60_000))
    await entered.wait()
    old = one.network._call_client._channels[two.address].channel
    two.network.end_incoming(1, Lane.CONTROL)
    await until(lambda: one.recorder.opened(2, True) == 3, "a new session")
    assert await one.network.call(2, "echo", b"x", 60_000) == b"1:x"
    assert old.get_state() is grpc.ChannelConnectivity.READY
    if ending == "answered":
        leave.set()
        assert await running == b"done"
    elif ending == "cancelled":
        running.cancel()
    else:
        await one.network.stop()
    await asyncio.gather(running, return_exceptions=True)
    assert old.get_state() is grpc.ChannelConnectivity.SHUTDOWN


@pytest.mark.parametrize(
    ("caller", "callee", "open_method", "closed_method"),
    [
        (CLUSTER, CLUSTER, True, True),
        (b"", CLUSTER, True, False),
        (CLUSTER, b"", True, False),
        (b"", b"", True, False),
        (b"quite-another-id", CLUSTER, False, False),
    ],
)
async def test_calls_need_the_same_cluster(make_node: MakeNode, caller: bytes, callee: bytes, open_method: bool, closed_method: bool) -> None:
    one, two = await started(make_node, 1, cluster_id=caller), await started(make_node, 2, cluster_id=callee)
    for method, allowed in (("hello", open_method), ("echo", closed_method)):
        if allowed:
            assert await one.network.call(two.address, method, b"x", 60_000) == b"1:x"
        else:
            with pytest.raises(RemoteError) as refused:
                await one.network.call(two.address, method, b"x", 60_000)
            assert refused.value.code == WRONG_CLUSTER_CODE


async def test_a_node_that_a_recovery_left_behind_learns_it_and_stops(make_node: MakeNode) -> None:
    old, new = await started(make_node, 1), await started(make_node, 2, cluster_id=next_recovery(CLUSTER))
    with pytest.raises(RemoteError, match="has data from before the cluster was recovered"):
        await new.network.call(old.address, "echo", b"x", 60_000)
    assert new.fatal == old.fatal == []
    with pytest.raises(RemoteError, match="was recovered without node 1"):
        await old.network.call(new.address, "hello", b"x", 60_000)
    assert [type(error) for error in old.fatal] == [DataDirectoryError]
    old.fatal.clear()


async def test_a_removed_node_is_refused(make_node: MakeNode) -> None:
    one, two = await started(make_node, 1), await started(make_node, 2)
    two.network.set_peers({}, removed=frozenset({1}))
    with pytest.raises(RemoteError, match="removed"):
        await one.network.call(two.address, "hello", b"", 60_000)


async def test_running_calls_are_limited(make_node: MakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "RUNNING_MAX", 1)
    one, two = await started(make_node, 1), await started(make_node, 2)
    entered, leave = asyncio.Event(), asyncio.Event()

    async def wait(sender: int, payload: bytes) -> bytes:
        entered.set()
        await leave.wait()
        return b"done"

    two.network.serve("wait", wait)
    first = asyncio.create_task(one.network.call(two.address, "wait", b"", 60_000))
    await entered.wait()
    with pytest.raises(RemoteError) as busy:
        await one.network.call(two.address, "echo", b"", 60_000)
    assert busy.value.code == BUSY_CODE
    leave.set()
    assert await first == b"done"


async def test_open_channels_are_limited(make_node: MakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "CHANNELS_MAX", 1)
    one, two, three = await started(make_node, 1), await started(make_node, 2), await started(make_node, 3)
    for node in (two, three, two, three):
        assert await one.network.call(node.address, "echo", b"x", 60_000) == b"1:x"
    assert len(one.network._call_client._channels) == 1


async def test_the_official_client_can_call(make_node: MakeNode) -> None:
    one = await started(make_node, 1)
    async with grpc.aio.insecure_channel(one.address) as channel:
        stub = rpc.ClusterServiceStub(channel)
        answer = await stub.Call(pb.CallRequest(method="echo", sender=7, cluster_id=CLUSTER, payload=b"x"))
        assert (answer.error_code, answer.payload, answer.node_id) == (0, b"7:x", 1)
        with pytest.raises(grpc.aio.AioRpcError, match="malformed CallRequest"):
            await channel.unary_unary("/chronik.cluster.ClusterService/Call")(b"\xff")


async def test_a_method_can_be_registered_only_once(make_node: MakeNode) -> None:
    one = await started(make_node, 1)
    with pytest.raises(ValueError, match="already"):
        one.network.serve("echo", echo)
