"""The partitions of a topic's restore share one limit for their downloads."""

import asyncio
from contextlib import aclosing
from random import Random
from types import SimpleNamespace

import pytest

from broker.backup.archive import Chain, Piece
from broker.backup.restore.topic.allowance import HELD_BYTES_MAX, Allowance
from broker.backup.restore.topic.reading import ChainReader, Head, Stretch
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
