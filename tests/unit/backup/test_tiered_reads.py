"""Reads from a bucket in memory, which can hang."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from broker.config import RemoteConfig
from broker.io.tasks import Tasks
from broker.memory import MemoryBudget
from broker.node.health.disk_forecast import DiskForecast
from broker.node.health.problems import DEGRADED, MIB, Problem
from broker.partition.api import SLOW
from broker.partition.reading import Cursors, _aborted, gather
from broker.partition.tier_state import TierState
from broker.partition.transactions import AbortedIndex
from broker.remote.access import BucketAccess
from broker.remote.requests import Requests
from broker.tiering import objects, reads
from broker.tiering.cache import SpanCache
from chronik._kafka.errors import ErrorCode
from tests.simulation.workload import decode_values
from tests.support.buckets import MemoryBucket
from tests.unit.backup.test_tiered_objects import pack, random_log
from wal.troubles import Troubles


class Tier(SpanCache):
    """Offsets 0 to 99, in five objects below one index."""

    def __init__(self, rng, memory_bytes=1 << 30):
        access = BucketAccess(lambda _: MemoryBucket(self.objects), self.on_thread)
        super().__init__(Requests(RemoteConfig(), access, MemoryBudget(memory_bytes)))
        entries, self.records = random_log(rng)
        self.aborted = AbortedIndex()
        for row in ((1, 20, 30, 10), (2, 10, 70, 71), (1, 90, 200, 201)):
            self.aborted.add(*row)
        packed = [pack(entries, start, start + 20, self.aborted) for start in range(0, 100, 20)]
        top, index = objects.pack_index([span for span, _ in packed], "", "top")
        self.objects = {"top": index} | {span.name: data for span, data in packed}
        self.state, self.troubles, self.open = TierState(1, 100, 100, spans=(top,)), Troubles(), asyncio.Event()
        self.open.set()
        clock = SimpleNamespace(now_ms=lambda: 0, call_soon=asyncio.get_running_loop().call_soon)
        self.reads = reads.Reads(self, clock, Tasks(pytest.fail), self.troubles)

    async def on_thread(self, work):
        await self.open.wait()
        return work()

    def read(self, offset, max_bytes=500):
        answer = asyncio.get_running_loop().create_future()
        self.reads.read(self.state, offset, max_bytes, answer.set_result)
        return answer

    async def settle(self):
        while self._loading or self.reads._waiting:
            await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def no_timeouts(monkeypatch):
    monkeypatch.setattr(reads, "PATIENCE_MS", 60_000)
    monkeypatch.setattr(reads, "RETRY_MS", 0)


@pytest.mark.parametrize("seed", range(20))
async def test_random_reads_match_the_log_and_stay_in_the_budget(seed):
    rng = random.Random(seed)
    tier = Tier(rng, rng.choice((200_000, 1 << 30)))
    for _ in range(40):
        offset, max_bytes = rng.randrange(100), rng.choice((1, 500, 3_000, 1 << 20))
        blocks = await tier.read(offset, max_bytes)
        chunks, _, reached = gather([block.entry for block in blocks], offset, 100, max_bytes, True, Cursors())
        assert reached > offset
        assert list(decode_values(chunks)) == [one for one in tier.records if offset <= one[0] < reached]
        assert _aborted(blocks, offset, reached) == tier.aborted.overlapping(offset, reached)
        assert tier.requests.memory.account("remote blocks").used_bytes <= tier.cache_bytes
    await tier.settle()


async def test_readers_share_requests_and_only_the_second_read_goes_ahead():
    tier = Tier(random.Random(1))
    await asyncio.gather(tier.read(7, 1), tier.read(7, 1), tier.read(7))
    await tier.settle()
    assert tier.requests.count == 3
    for _ in range(3):
        await tier.read(7)
        await tier.settle()
    before, answer = tier.requests.count, tier.read(7, 1 << 20)
    assert answer.done() and answer.result()[-1].entry.base_offset + answer.result()[-1].entry.record_count == 100
    assert tier.requests.count == before


async def test_a_hanging_bucket_delays_one_read_and_is_no_error(monkeypatch):
    tier = Tier(random.Random(1))
    monkeypatch.setattr(reads, "PATIENCE_MS", 1)
    await tier.read(7, 1)
    await tier.settle()
    tier.open.clear()
    assert await tier.read(50) is SLOW
    assert [tier.read(offset).result() for offset in (50, 70, 90)] == [SLOW] * 3
    assert tier.read(7).result()[0].entry.base_offset <= 7
    tier.open.set()
    await tier.settle()
    assert tier.read(70).result()[0].entry.base_offset <= 70
    assert not tier.troubles.counts()
    await tier.settle()


async def test_a_missing_object_is_an_error_with_its_name_and_is_not_skipped(monkeypatch):
    monkeypatch.setattr(reads, "RETRY_MS", 1)
    tier = Tier(random.Random(1))
    name = sorted(tier.objects)[1]
    whole = tier.objects.pop(name)
    for _ in range(4):
        last = (await tier.read(7, 1 << 20))[-1].entry
        await tier.settle()
    assert last.base_offset + last.record_count == 20
    assert await tier.read(20) is ErrorCode.KAFKA_STORAGE_ERROR
    assert tier.troubles.shown() == {reads.UNREADABLE: [name]}
    await tier.settle()
    await tier.read(7, 1)
    assert tier.troubles.shown()
    tier.objects[name] = whole
    assert (await tier.read(20, 1))[0].entry.base_offset == 20
    assert not tier.troubles.shown()


def test_health_says_how_long_the_disk_lasts_without_uploads():
    forecast, failing = DiskForecast(), [Problem("remote_failing", DEGRADED, "", "", 2)]
    for second in range(600):
        forecast.note(1000 * second, (20_000 - second) * MIB, [])
    assert forecast.problems(1) == []
    for second in range(61):
        forecast.note(1000 * (600 + second), (19_400 - 10 * second) * MIB, failing)
    assert [one.reason for one in forecast.problems(1)] == ["without uploads the disk lasts about 31 minutes: 18800 MiB are left, at 10.00 MiB/s"]
    forecast.note(700_000, MIB, [])
    assert forecast.problems(1) == []
