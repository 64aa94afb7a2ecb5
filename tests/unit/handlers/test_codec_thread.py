"""The thread for large requests rests after its work, and longer while the node writes records."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.memory import MemoryBudget
from broker.network.turns import GIVE_WAY_FACTOR, Share, Turns
from broker.serving.codec_thread import INLINE_BYTES, THREAD_REST_FACTOR, CodecThread

WORK_NS = 1_000


@pytest.mark.parametrize(("writing", "factor"), [(False, THREAD_REST_FACTOR), (True, THREAD_REST_FACTOR * GIVE_WAY_FACTOR)])
async def test_the_rest_is_a_multiple_of_the_work(writing: bool, factor: int) -> None:
    turns = Turns(lambda _: None, lambda *_: None, 0)
    turns.give_way = lambda: writing
    clock = iter((0, WORK_NS))
    request: Any = SimpleNamespace(connection=SimpleNamespace(administrative=Share(turns)), route=SimpleNamespace(now_ns=clock.__next__))
    thread = CodecThread(MemoryBudget(1 << 30).account("large requests"))
    await thread.compute(request, INLINE_BYTES + 1, int)
    assert thread._rest_until_ns == WORK_NS + factor * WORK_NS
