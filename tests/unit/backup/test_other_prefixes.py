"""Tiered objects are found in every prefix that a cluster knows, and the status says which ones are needed."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from broker.config import RemoteConfig
from broker.io.tasks import Tasks
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage
from broker.metadata.operations.prefixes import origin_of, read_only_prefixes
from broker.metadata.records import PrefixClaimed
from broker.partition.tier_state import TierState
from broker.remote.access import BucketAccess
from broker.remote.bucket import BucketError, DamagedObject, MissingBucket, MissingObject, TransientError
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.requests import FAILING, Requests
from broker.remote.spans import Span
from broker.remote.store import Store
from broker.tiering import readers
from broker.tiering.cache import SpanCache
from broker.tiering.elsewhere import Elsewhere
from broker.tiering.leader import TierLeader
from broker.tiering.objects import object_name, pack_index
from tests.support.buckets import FixedOwner, MemoryBucket, at_once
from wal.troubles import Troubles

URLS = ("original", "copy", "second", "own")


class Prefixes:
    """The cluster writes to `own`, and has inherited the others."""

    def __init__(self):
        self.buckets = {url: MemoryBucket() for url in URLS}
        self.time_ms = 0
        access = BucketAccess(lambda config: self.buckets[config.url], at_once)
        self.requests = Requests(RemoteConfig(url="own"), access, MemoryBudget(1 << 20), lambda: URLS)

    def now_ms(self):
        return self.time_ms

    def upload(self, url, name, spans):
        span, data = pack_index(spans, url, name)
        self.buckets[url].objects[name] = data
        return span

    def records(self, url, number):
        return self.upload(url, f"{number // 2}/{number}", [Span(0, number, number + 1, 1, 0, 0, url, "", 0, 1, 0)])


def test_a_restore_inherits_all_prefixes_and_no_right_to_write():
    first = MetadataImage(cluster_id="aa", prefixes={"original": PrefixClaimed("original", "aa", "t", ("t",))})
    second = MetadataImage(cluster_id="bb", prefixes=read_only_prefixes(first, "copy"))
    assert origin_of(second) == "bb"
    third = read_only_prefixes(second, "original")
    assert [(url, claim.tokens) for url, claim in third.items()] == [("copy", ()), ("original", ())]


@pytest.mark.parametrize(
    ("error", "expected"),
    [(MissingBucket, MissingObject), (DamagedObject, DamagedObject), (TransientError, TransientError), (BucketError, BucketError)],
)
async def test_an_object_is_lost_only_if_every_prefix_says_so(error, expected):
    prefixes = Prefixes()
    span = prefixes.records("original", 0)
    data = prefixes.buckets["original"].objects.pop(span.name)

    def fail(*_):
        raise error("the original's answer")

    prefixes.buckets["original"].get = fail
    with pytest.raises(BucketError, match="the original's answer") as caught:
        await prefixes.requests.download(span)
    assert caught.type is expected
    prefixes.buckets["own"].objects[span.name] = bytes(len(data))
    prefixes.buckets["copy"].objects[span.name] = data
    assert await prefixes.requests.download(span) == data[: span.length]
    asked = prefixes.buckets["own"].requests
    assert await prefixes.requests.download(span) == data[: span.length]
    assert (prefixes.requests.found_at(span), prefixes.buckets["own"].requests) == ("copy", asked)


@pytest.mark.parametrize("seed", range(10))
async def test_the_status_names_exactly_the_prefixes_that_are_needed(seed):
    rng = random.Random(seed)
    prefixes = Prefixes()
    written = ["original"] * 3 + ["own", "second", "second", "own", "own"]
    leaves = [prefixes.records(url, number) for number, url in enumerate(written)]
    tops = [prefixes.upload(written[at + 3], f"indexes/{at}", leaves[at : at + 4]) for at in (0, 4)]
    prefixes.buckets["copy"].objects = prefixes.buckets["original"].objects
    prefixes.buckets["original"].objects = {}
    partition = SimpleNamespace(group_id=b"", log_start_offset=0, tier=TierState(1, 8, spans=tuple(tops)))
    store = Store(prefixes.requests, FixedOwner())
    elsewhere = Elsewhere(store, SpanCache(prefixes.requests), prefixes, Tasks(pytest.fail))
    assert elsewhere.urls(partition) == ["original", "copy", "second"]

    own = prefixes.buckets["own"].objects
    for _ in range(20):
        await elsewhere.refresh([partition])
        lacking = {leaf.name for leaf in leaves[partition.log_start_offset :]} - own.keys()
        assert elsewhere.urls(partition) == [url for url in URLS if lacking & prefixes.buckets[url].objects.keys()]
        prefixes.time_ms += DEFAULT_LIMITS.tiering.elsewhere_fresh_ms
        if rng.random() < 0.2:
            partition.log_start_offset += 1
        else:
            name, data = rng.choice(sorted(prefixes.buckets[rng.choice(("copy", "second"))].objects.items()))
            own[name] = data


async def test_copied_objects_expire_like_own_ones_and_other_prefixes_stay_whole():
    prefixes = Prefixes()
    folders = ("earlier/topic/0", "now/topic/0", "earlier/topic/1")
    names = [object_name(f"topics/{folder}/00000000", first, first + 10, 1, bytes(16)) for folder in folders for first in (0, 10)]
    for bucket in prefixes.buckets.values():
        bucket.objects = dict.fromkeys(names, b"")
    partition = SimpleNamespace(leader_epoch=1, tier=TierState(1, 20, swept_offset=10))
    leader = TierLeader(partition, Store(prefixes.requests, FixedOwner()), SpanCache(prefixes.requests), "topics/now/topic/0", bytes)
    assert await leader.sweep(10)
    assert [name for name in names if name not in prefixes.buckets["own"].objects] == [names[0], names[2]]
    assert list(prefixes.buckets["copy"].objects) == names


async def test_a_broker_that_cannot_read_is_forgotten_once_nobody_asks_it():
    async def call(*_):
        return b"has no remote.url"

    prefixes = Prefixes()
    troubles = Troubles()
    links = SimpleNamespace(serve=lambda *_: None, call=call)
    asking = readers.Readers(1, prefixes.requests, prefixes, links, Tasks(pytest.fail), troubles)
    assert asking.unconfirmed({1, 2}, prefixes.records("own", 0)) == [2]
    await asyncio.sleep(0)
    asking.forget_old_failures(readers.RETRY_MS)
    assert (list(asking.failures), list(troubles.shown())) == ([2], [FAILING])
    asking.forget_old_failures(readers.RETRY_MS + readers.FORGET_MS)
    assert (asking.failures, troubles.shown()) == ({}, {})
