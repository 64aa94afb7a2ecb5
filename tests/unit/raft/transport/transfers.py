"""Two nodes, and the files of the snapshots that they transfer."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.unit.raft.transport.harness import CONFIG, Node
from wal.entry import GroupId, group_id

MakeNode = Callable[..., Node]
GROUP = group_id(b"topic-id-of-16-b", 3)


class Files:
    """SnapshotSource and SnapshotReceiver in one directory. `fail` raises in the next write; `gate` blocks writes."""

    def __init__(self, directory: Path, content: bytes = b"") -> None:
        self.directory = directory
        self.content = content
        self.loop_thread = threading.get_ident()
        self.fail: Exception | None = None
        self.fail_open: Exception | None = None
        self.gate: threading.Event | None = None
        self.lie_about_size = 0
        self.opened = self.aborted = self.closed = 0
        self.calls: list[str] = []

    def open(self, group: GroupId, index: int, term: int, size: int | None = None) -> Any:
        assert threading.get_ident() != self.loop_thread
        if self.fail_open is not None:
            raise self.fail_open
        self.opened += 1
        return Reader(self) if size is None else Writer(self, self.directory / f"{group.hex()}-{index}-{term}")


class Reader:
    def __init__(self, files: Files) -> None:
        self.files = files
        self.size = len(files.content) + files.lie_about_size

    def read(self, position: int, length: int) -> bytes:
        assert threading.get_ident() != self.files.loop_thread
        return self.files.content[position : position + length]

    def close(self) -> None:
        self.files.closed += 1


class Writer:
    def __init__(self, files: Files, path: Path) -> None:
        self.files = files
        self.path = path
        self.file = path.open("wb")

    def write(self, position: int, data: bytes) -> None:
        assert threading.get_ident() != self.files.loop_thread
        self.files.calls.append("write")
        if self.files.gate is not None:
            self.files.gate.wait(60)
        if self.files.fail is not None:
            raise self.files.fail
        assert position == self.file.tell()
        self.file.write(data)

    def finish(self) -> str:
        self.files.calls.append("finish")
        self.file.close()
        return str(self.path)

    def abort(self) -> None:
        self.files.calls.append("abort")
        self.file.close()
        self.path.unlink()
        self.files.aborted += 1


async def send(node: Node, peer: int = 2, index: int = 9) -> bool:
    done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    node.network.send_snapshot(peer, GROUP, index, 4, done.set_result)
    return await done


async def sender_and_receiver(make_node: MakeNode, tmp_path: Path, content: bytes, **config: Any) -> tuple[Node, Node, Files, Files]:
    settings = replace(CONFIG, **config)
    one, two = make_node(1, config=settings), make_node(2, config=settings)
    source, receiver = Files(tmp_path, content), Files(tmp_path)
    await one.start(source=source)
    await two.start(receiver=receiver)
    one.network.set_peers({2: two.address})
    return one, two, source, receiver
