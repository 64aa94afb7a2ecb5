"""The partitions of a topic's restore share one limit for their downloads, and all restores fit theirs to the speed of the link."""

import asyncio
from concurrent.futures import Future
from contextlib import aclosing
from random import Random
from types import SimpleNamespace

import pytest

from broker.backup.archive import Chain, Piece
from broker.backup.restore.cluster import downloads
from broker.backup.saved.allowance import HELD_BYTES_MAX, Allowance
from broker.backup.saved.batches import ChainReader, Head, Stretch
from broker.memory import MemoryBudget

MIB = 1 << 20
SIZES = (1_000, MIB, 5 * MIB, 30 * MIB, 60 * MIB)
PARTITIONS = 16
PIECES = 6


@pytest.mark.parametrize("seed", range(20))
async def test_downloads_stay_within_the_limit_or_are_alone_and_all_partitions_come_to_an_end(seed):
    random = Random(seed)
    memory = MemoryBudget(256 * MIB)
    allowance = Allowance(memory)

    async def pause():
        for _ in range(random.randrange(4)):
            await asyncio.sleep(0)

    async def download(work):
        await pause()
        (link,) = work.args
        return Stretch(memoryview(b""), link.end_offset)

    async def fill(wanted):
        pieces = tuple(Piece("data", 0, random.choice(SIZES), 0, index, index) for index in range(1, PIECES + 1))
        reader = ChainReader(SimpleNamespace(memory=memory, call=download), Chain(PIECES, pieces=pieces), allowance)
        offsets = []
        async with aclosing(reader.stretches(Head(0), 0)) as stretches:
            async for stretch in stretches:
                is_alone = memory.used_bytes == pieces[len(offsets)].size_bytes
                assert is_alone or memory.used_bytes <= memory.part(HELD_BYTES_MAX)
                offsets.append(stretch.end_offset)
                await pause()
                if len(offsets) == wanted:
                    break  # as when the partition loses its leader
        assert offsets == list(range(1, wanted + 1))

    async with asyncio.timeout(30):
        await asyncio.gather(*(fill(random.choice((2, PIECES))) for _ in range(PARTITIONS)))
    assert memory.used_bytes == 0


class SharedLink:
    """Requests in virtual time, which share `rate` bytes per second. `seconds`: how long each has taken."""

    def __init__(self, rate):
        self.rate = rate
        self.now_s = 0.0
        self.left_bytes = {}
        self.seconds = []
        self.most_requests = 0

    def start(self, work):
        link, (wanted,) = self, work.args

        class Request(Future):
            def exception(self):
                while not self.done():
                    link.end_next()

        request = Request()
        request.began_s, request.wanted = self.now_s, wanted
        self.left_bytes[request] = wanted.size_bytes
        self.most_requests = max(self.most_requests, len(self.left_bytes))
        return request

    def end_next(self):
        request = min(self.left_bytes, key=self.left_bytes.get)
        size_bytes = self.left_bytes[request]
        self.now_s += size_bytes * len(self.left_bytes) / self.rate
        self.left_bytes = {other: left - size_bytes for other, left in self.left_bytes.items() if other is not request}
        request.wanted.seconds = self.now_s - request.began_s
        self.seconds.append(request.wanted.seconds)
        request.set_result(b"")


@pytest.mark.parametrize(("rate", "at_once"), [(250_000, 1), (1_000_000, 2), (5_000_000, 4), (100_000_000, 12)])
def test_no_request_times_out_on_a_slow_link_and_a_fast_one_gets_many(rate, at_once, monkeypatch):
    link = SharedLink(rate)
    monkeypatch.setattr(downloads, "start_thread", link.start)
    pieces = [Piece(f"data/{number}", 0, 4 * MIB, 0, number, number) for number in range(60)]
    ahead = downloads.Downloads(None, pieces)
    for piece in pieces:
        ahead.take(piece)
    assert len(link.seconds) == len(pieces)
    assert max(link.seconds) < 20
    assert link.most_requests >= at_once
