"""Snapshot transfers: complete files, failures and repetitions."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import re
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
from crc32c import crc32c

from chronik._base.errors import DamageError, DiskFullError
from raft.transport import chronik_raft_pb2 as pb
from raft.transport.options import TransportError
from tests.support.conditions import until
from tests.support.grpc_stubs import chronik_raft_pb2_grpc as rpc
from tests.unit.raft.transport.harness import CLUSTER, CONFIG, Node
from tests.unit.raft.transport.transfers import GROUP, Files, MakeNode, send, sender_and_receiver

HOUR_S = 3600


async def expire(task: asyncio.Future[Any], skip_time) -> None:
    """Let hours pass until `task` has ended. Its timer may not be set yet."""
    while not task.done():
        await asyncio.wait([task], timeout=0.01)
        skip_time(0 if task.done() else HOUR_S)


@pytest.mark.parametrize("size", [0, 1, 999, 1000, 1001, 123_456])
async def test_a_snapshot_arrives_completely(make_node: MakeNode, tmp_path: Path, size: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "chronik_raft")
    content = os.urandom(size)
    one, two, source, receiver = await sender_and_receiver(make_node, tmp_path, content)
    assert await send(one)
    [(peer, group, index, term, path)] = two.recorder.snapshots
    assert (peer, group, index, term) == (1, GROUP, 9, 4)
    assert Path(path).read_bytes() == content
    assert receiver.calls.count("write") == -(-size // 1000)
    assert receiver.aborted == 0
    await until(lambda: source.closed == 1, "the source to be closed")
    assert f"Sending snapshot to follower 2 (size: {size})" in caplog.text
    assert f"Snapshot transfer complete: node=2, size={size}" in caplog.text


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (OSError(errno.ENOSPC, "No space left on device"), "DISK_FULL"),
        (DiskFullError("the reserve is reached"), "DISK_FULL"),
        (OSError(errno.EIO, "Input/output error"), "FAILED"),
        (DamageError("not a snapshot"), "DAMAGED"),
    ],
)
async def test_a_disk_error_of_the_receiver_fails_the_transfer_which_can_be_repeated(
    make_node: MakeNode, tmp_path: Path, caplog: pytest.LogCaptureFixture, error: Exception, kind: str
) -> None:
    content = os.urandom(10_000)
    one, two, _, receiver = await sender_and_receiver(make_node, tmp_path, content)
    receiver.fail = error
    assert not await send(one)
    assert f"Snapshot transfer failed: node=2, group={GROUP.hex()}, index=9, error={kind}" in caplog.text
    await until(lambda: receiver.aborted == 1, "the abort")
    assert list(tmp_path.iterdir()) == []
    receiver.fail, receiver.fail_open = None, error
    assert not await send(one)
    receiver.fail_open = None
    assert await send(one)
    assert Path(two.recorder.snapshots[0][4]).read_bytes() == content


async def test_a_too_slow_receiver_causes_a_timeout(make_node: MakeNode, tmp_path: Path, caplog: pytest.LogCaptureFixture, skip_time) -> None:
    one, two, _, receiver = await sender_and_receiver(make_node, tmp_path, bytes(3000), snapshot_timeout_ms=1000 * HOUR_S)
    receiver.gate = threading.Event()
    sending = asyncio.create_task(send(one))
    await until(lambda: receiver.calls, "the write")
    await expire(sending, skip_time)
    assert not sending.result()
    assert re.search("error=TIMEOUT: the receiver (did not confirm the snapshot within|accepted no data for) 3600 s", caplog.text)
    receiver.gate.set()
    await until(lambda: receiver.aborted == 1, "the abort")
    assert receiver.calls[-1] == "abort"
    assert two.recorder.snapshots == []
    assert await send(one)


async def test_a_second_transfer_of_the_group_waits_for_its_turn(make_node: MakeNode, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    one, two, _, receiver = await sender_and_receiver(make_node, tmp_path, bytes(3000))
    receiver.gate = threading.Event()
    first = asyncio.create_task(send(one))
    await until(lambda: receiver.calls, "the first write")
    assert not await send(one), "the sender starts no second transfer"
    other = make_node(3, config=CONFIG)
    await other.start(source=Files(tmp_path, bytes(2000)))
    other.network.set_peers({2: two.address})
    assert not await send(other), "the receiver accepts none from another peer"
    assert "another transfer is running" in caplog.text
    receiver.gate.set()
    assert await first
    assert len(two.recorder.snapshots) == 1


async def test_a_lost_sender_leaves_no_files(make_node: MakeNode, tmp_path: Path) -> None:
    one, two, _, receiver = await sender_and_receiver(make_node, tmp_path, bytes(50_000))
    receiver.gate = threading.Event()
    one.network.send_snapshot(2, GROUP, 9, 4, lambda ok: None)
    await until(lambda: receiver.calls, "the first write")
    await one.network.stop()
    receiver.gate.set()
    await until(lambda: receiver.aborted == 1, "the abort")
    assert receiver.calls[-1] == "abort", "the write that was running ended before the file was removed"
    assert two.recorder.snapshots == []
    assert list(tmp_path.iterdir()) == []


async def test_errors_of_the_sender(make_node: MakeNode, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    one, two, source, _ = await sender_and_receiver(make_node, tmp_path, bytes(2500))
    source.fail_open = FileNotFoundError("no snapshot")
    assert not await send(one)
    assert "FileNotFoundError" in caplog.text
    source.fail_open, source.lie_about_size = None, 10
    assert not await send(one)
    assert "the snapshot file ends at 2500 of 2510 bytes" in caplog.text
    assert not await send(one, peer=7)
    assert "its address is unknown" in caplog.text
    source.lie_about_size = 0
    await two.network.stop()
    assert not await send(one)


def chunk(position: int, data: bytes, total: int, **fields: Any) -> pb.SnapshotChunk:
    values = {
        "cluster_id": CLUSTER,
        "topic_id": GROUP[:16],
        "partition": 3,
        "node_id": 1,
        "incarnation": 1,
        "index": 9,
        "term": 4,
        "total_size": total,
        "position": position,
        "crc": crc32c(data),
        "data": data,
    }
    return pb.SnapshotChunk(**{**values, **fields})


@pytest.mark.parametrize(
    ("chunks", "error", "text"),
    [
        ([chunk(0, b"ab", 4), chunk(3, b"d", 4)], pb.OUT_OF_ORDER, "position 3, expected 2"),
        ([chunk(0, b"ab", 4), chunk(0, b"ab", 4)], pb.OUT_OF_ORDER, "position 0, expected 2"),
        ([chunk(0, b"abcde", 4)], pb.TOO_LARGE, "size of 4 bytes"),
        ([chunk(0, b"ab", 1 << 50)], pb.TOO_LARGE, "the limit is"),
        ([chunk(0, b"ab", 4, crc=1)], pb.DAMAGED, "checksum"),
        ([chunk(0, b"ab", 4)], pb.DAMAGED, "ended at 2 of 4"),
        ([], pb.DAMAGED, "before the first chunk"),
        ([chunk(0, b"ab", 4), chunk(2, b"cd", 4, index=8)], pb.REFUSED, "different snapshot"),
        ([chunk(0, b"ab", 2, cluster_id=b"quite-another-id")], pb.REFUSED, "belongs to cluster"),
        ([chunk(0, b"ab", 2, topic_id=b"short")], pb.REFUSED, "no valid group"),
    ],
)
async def test_invalid_chunks_are_refused(make_node: MakeNode, tmp_path: Path, chunks: list[pb.SnapshotChunk], error: int, text: str) -> None:
    two, receiver = make_node(2), Files(tmp_path)
    await two.start(receiver=receiver)
    async with grpc.aio.insecure_channel(two.address) as channel:
        answer = await rpc.RaftServiceStub(channel).InstallSnapshot(iter(chunks))
    assert not answer.installed
    assert answer.error == error
    assert text in answer.error_text
    await until(lambda: receiver.aborted == receiver.opened, "the abort")
    assert two.recorder.snapshots == []
    assert list(tmp_path.iterdir()) == []


async def test_a_transfer_without_progress_times_out(make_node: MakeNode, tmp_path: Path, skip_time) -> None:
    two, receiver = make_node(2, config=replace(CONFIG, snapshot_timeout_ms=1000 * HOUR_S)), Files(tmp_path)
    await two.start(receiver=receiver)
    async with grpc.aio.insecure_channel(two.address) as channel:
        call = rpc.RaftServiceStub(channel).InstallSnapshot()
        await call.write(chunk(0, b"ab", 4))
        await until(lambda: receiver.calls, "the write")
        await expire(answering := asyncio.ensure_future(call), skip_time)
    answer = answering.result()
    assert answer.error == pb.TIMEOUT
    assert answer.position == 2
    await until(lambda: receiver.aborted == 1, "the abort")


async def test_a_chunk_size_above_the_message_limit_is_refused_at_start() -> None:
    with pytest.raises(TransportError, match="max_snapshot_chunk_size"):
        Node(1, config=replace(CONFIG, snapshot_chunk_bytes=128 << 20))
