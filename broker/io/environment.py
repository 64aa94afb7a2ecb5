"""Everything outside its process that a node uses, except the connections of Kafka clients. The simulator has its own."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from random import Random
from typing import NamedTuple, Protocol

import chronik
from broker.io.clock import LoopClock, wall_time_ms
from broker.io.cpu import Cpu
from broker.io.disk import Done, NodeDisk, Runs
from broker.io.helper import Channel, HelperProcess
from broker.io.links import Connect, grpc_network
from broker.io.seal import Provenance, read_provenance, write_seal
from broker.io.spare import this_memory
from broker.remote.access import BucketAccess
from raft.api import Clock, Disk
from wal import system
from wal.filesystem import FileSystem
from wal.headroom import HEADROOM_BYTES
from wal.settings import WalSettings
from wal.tools.faults import file_system


class LocalDisk(Disk, Protocol):
    """`raft.api.Disk`, with a thread for the records of requests, and `stop`."""

    def submit_records(self, job: Runs, done: Done) -> None: ...

    def stop(self, timeout_s: float) -> None: ...


class Environment(NamedTuple):
    """`open_disk` starts the disk threads, once the logs are recovered. `wal`: sizes in the log that no setting changes. `start_helper` starts a
    process for compaction, which writes to the given directory; None where that is not possible. `thread_time`: CPU seconds of the
    calling thread. `buckets`: the way to the object stores of tiering and backup. `cpu`: measures the CPU time that the process gets.
    `portion`: see `Memory.portion`. `read_provenance`, `write_seal`: see `broker.io.seal`."""

    loop: asyncio.AbstractEventLoop
    clock: Clock
    wall_time_ms: Callable[[], int]
    random: Random
    files: FileSystem
    open_disk: Callable[[], LocalDisk]
    connect: Connect
    wal: WalSettings
    start_helper: Callable[[str], Channel] | None = None
    thread_time: Callable[[], float] = lambda: 0.0
    buckets: BucketAccess = BucketAccess()
    cpu: Cpu = Cpu()
    portion: Callable[[int], int] = lambda wanted_bytes: wanted_bytes
    read_provenance: Callable[[str], Provenance] = lambda directory: Provenance()
    write_seal: Callable[[str], None] = lambda directory: None


def start_compaction(directory: str) -> HelperProcess:
    return HelperProcess(["compact", str(os.getpid()), chronik.__version__], directory)


def this_machine(loop: asyncio.AbstractEventLoop) -> Environment:
    """The environment of a node that runs on `loop`."""
    random = Random(os.urandom(16))
    start_helper = start_compaction if system.LINUX else None  # elsewhere it might outlive the node
    clock, files = LoopClock(loop), file_system()
    return Environment(
        loop,
        clock,
        wall_time_ms,
        random,
        files,
        lambda: NodeDisk(loop),
        grpc_network,
        WalSettings(headroom_bytes=HEADROOM_BYTES),
        start_helper,
        time.thread_time,
        portion=this_memory().portion,
        read_provenance=read_provenance,
        write_seal=write_seal,
    )
