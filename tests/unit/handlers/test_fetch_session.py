"""The cache of fetch sessions (KIP-227)."""

from __future__ import annotations

from broker.serving.fetch_session import FetchSessionCache
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.fetch import FetchPartition, FetchRequest


def test_sessions_and_partitions_in_the_cache_are_limited() -> None:
    now = [0]
    ids = iter(range(1, 1000))
    cache = FetchSessionCache(lambda: now[0], lambda: next(ids), slots=2, eviction_ms=100, partitions_max=10)

    def ask(session_id: int, epoch: int, partitions: int = 1) -> FetchRequest:
        return FetchRequest(0, 1, 1, 0, session_id, epoch, [FetchPartition("t", index, -1, 0, 1) for index in range(partitions)], [])

    first, second = cache.open(ask(0, 0), False).session_id, cache.open(ask(0, 0), False).session_id
    assert first and second
    assert cache.open(ask(0, 0), False).session_id == 0
    now[0] = 60
    assert cache.open(ask(first, 1), False).session_id == first
    now[0] = 120
    third = cache.open(ask(0, 0), False).session_id
    assert third
    assert cache.open(ask(second, 1), False).error == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    now[0] = 1000
    assert cache.open(ask(0, 0, 20), False).session_id == 0
    assert cache.open(ask(third, 1, 20), False).error == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert cache.partitions == 1
    assert len(cache) == 1


def test_session_epoch_wraps_to_1() -> None:
    cache = FetchSessionCache(lambda: 0, lambda: 5)
    context = cache.open(FetchRequest(0, 1, 1, 0, 0, 0, [FetchPartition("t", 0, -1, 0, 1)], []), False)
    assert context.session is not None
    context.session.epoch = 2**31 - 1
    cache.open(FetchRequest(0, 1, 1, 0, 5, 2**31 - 1, [], []), False)
    assert context.session.epoch == 1
