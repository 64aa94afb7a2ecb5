"""Compressed requests of the REST proxy."""

import asyncio
import gzip
from itertools import pairwise
from random import Random

import pytest

from gateway.rest.bodies import INFLATED_PIECE_BYTES, inflated
from gateway.rest.errors import RestError
from tests.support.examples import examples


def inflate(*arriving):
    async def stream():
        for piece in arriving:
            yield piece

    async def collect():
        return [piece async for piece in inflated(stream())]

    return asyncio.run(collect())


@pytest.mark.parametrize("seed", range(examples(100)))
def test_members_may_be_cut_anywhere(seed):
    random = Random(seed)
    sizes = [0, 1, 1_000, INFLATED_PIECE_BYTES - 1, INFLATED_PIECE_BYTES, 2 * INFLATED_PIECE_BYTES + 1]
    members = [random.randbytes(random.randrange(3)) + bytes(random.choice(sizes)) for _ in range(random.randint(1, 3))]
    data = b"".join(map(gzip.compress, members))
    cuts = sorted(random.choices(range(len(data)), k=random.randrange(6)))
    pieces = inflate(*(data[start:end] for start, end in pairwise([0, *cuts, len(data)])), b"")
    assert b"".join(pieces) == b"".join(members)
    assert max(map(len, pieces)) <= INFLATED_PIECE_BYTES


@pytest.mark.parametrize(
    "data",
    [b'{"records": []}', gzip.compress(b"{}", mtime=0)[:-1], gzip.compress(b"{}", mtime=0) + b"{}", gzip.compress(b"{}", mtime=0)[:-8] + bytes(8)],
)
def test_other_data_is_refused(data):
    with pytest.raises(RestError, match="gzip"):
        inflate(data)
