"""The memory that many objects of one partition cost, for `benchmarks/tiering.py`.

Uploading a million would take hours. So a child process writes their indexes to a table, and the node's own parts work on that without a node.
"""

from __future__ import annotations

import asyncio
import random
import sqlite3
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import psutil

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.partition.tier_state import TierState
from broker.remote.access import BucketAccess
from broker.remote.bucket import Stored
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.requests import Requests
from broker.remote.spans import Span
from broker.remote.store import Store
from broker.tiering.cache import SpanCache
from broker.tiering.leader import TierLeader
from broker.tiering.objects import object_name, pack_index

URL = "s3://bucket/prefix"
FOLDER = f"topics/{'c' * 22}/{'0' * 32}/0"
SEEKS = 5_000
FANOUT = DEFAULT_LIMITS.tiering.fanout
VERSIONS_PER_FOLDER = DEFAULT_LIMITS.tiering.versions_per_folder


def _fill(path: Path, count: int) -> TierState:
    spans: list[Span] = []

    def rows() -> Iterator[tuple[str, bytes]]:
        for offset in range(count):
            folder = f"{FOLDER}/{offset // VERSIONS_PER_FOLDER:08}"
            name = object_name(folder, offset, offset + 1, 1, bytes(16))
            span, data = pack_index([Span(0, offset, offset + 1, 0, offset, offset, URL, name, 0, 0, 0)], URL, name)
            spans.append(span)
            yield name, data
            while len(spans) >= FANOUT and spans[-FANOUT].level == span.level:
                name = object_name(folder, spans[-FANOUT].first_offset, offset + 1, span.level + 1, bytes(16))
                span, data = pack_index(spans[-FANOUT:], URL, name)
                spans[-FANOUT:] = [span]
                yield name, data

    with sqlite3.connect(path) as table:
        table.execute("create table objects (name text primary key, data blob)")
        table.executemany("insert into objects values (?, ?)", rows())
    return TierState(count, count, count, spans=tuple(spans))


class _Table:
    def __init__(self, path: Path) -> None:
        self.rows = sqlite3.connect(path, check_same_thread=False)

    def get(self, name: str, start: int, end: int) -> bytes:
        return bytes(self.rows.execute("select data from objects where name = ?", (name,)).fetchone()[0][start:end])

    def list(self, folder: str) -> Sequence[Stored]:
        return [Stored(name, 0, 0) for (name,) in self.rows.execute("select name from objects where name between ? and ?", (folder, f"{folder}0"))]

    def folders(self, folder: str) -> Sequence[str]:
        names = self.rows.execute("select name from objects where name > ?", (folder,))
        return sorted({name.split("/")[-2] for (name,) in names})

    def delete(self, names: Sequence[str]) -> None:
        self.rows.executemany("delete from objects where name = ?", [(name,) for name in names])


class _SoleOwner:
    async def check(self, *, fresh: bool) -> None:
        """No other cluster uses the table."""


async def _work(path: Path, tier: TierState) -> int:
    """Seek until the cache of indexes is full, look for orphans, and delete. Return the highest resident memory."""
    table: Any = _Table(path)
    requests = Requests(RemoteConfig(url=URL), BucketAccess(lambda _: table), MemoryBudget(1 << 32))
    cache, most = SpanCache(requests), 0
    partition: Any = SimpleNamespace(tier=tier, leader_epoch=1, log_start_offset=tier.end_offset // 2)
    leader = TierLeader(partition, Store(requests, _SoleOwner()), cache, FOLDER, bytes)
    for _ in range(SEEKS):
        await cache.path(tier.spans, random.randrange(tier.end_offset))
    for step in (leader.delete_orphans, lambda: leader.sweep(partition.log_start_offset)):
        await step()
        most = max(most, psutil.Process().memory_info().rss)
    return most


def added_megabytes(directory: Path, count: int) -> float:
    with ProcessPoolExecutor(1) as child:
        tier = child.submit(_fill, directory / "objects", count).result()
    before = psutil.Process().memory_info().rss
    added = (asyncio.run(_work(directory / "objects", tier)) - before) / 1e6
    print(f"  {count:,} objects: the replicated state has {len(msgspec.msgpack.encode(tier)):,} bytes")
    return added
