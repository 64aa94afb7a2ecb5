"""Many nodes claim one prefix, with the real ownership and the real operation of `__meta`, while mounts come and go."""

import asyncio
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.prefixes import TOKENS_KEPT, TOKENS_KEPT_PER_BROKER
from broker.node.parts.prefix import MetaClaims
from broker.remote.access import BucketAccess
from broker.remote.bucket import BucketError, RefusedDeletion
from broker.remote.limits import DEFAULT_LIMITS
from broker.remote.owner import KEPT, TIDY_EVERY, Owner, write_owner
from broker.remote.ownership import FOREIGN, UNMOUNTED, NotOwner, Ownership
from broker.remote.requests import Requests
from broker.remote.store import Store
from tests.support.buckets import MemoryBucket
from wal.troubles import Troubles


class Cluster:
    """`objects`: those of the real prefix."""

    def __init__(self, url, nodes, seed=0):
        self.url = url
        self.random = random.Random(seed)
        self.time_ms = 0
        self.objects = {}
        brokers = {number: BrokerImage(number, "host", number, "") for number in range(nodes)}
        self.image = MetadataImage(cluster_id="ab", brokers=brokers, feature_level=FEATURE_LEVEL)
        self.nodes = [Node(self, number) for number in brokers]

    def now_ms(self):
        return self.time_ms

    async def submit(self, operation, _timeout_ms):
        await asyncio.sleep(0)
        draft = Draft(self.image, ControllerPolicy())
        operation.execute(draft)
        self.image = draft.image

    @property
    def history(self):
        return self.image.prefixes[self.url].history


class Node:
    """`mount_point`: what the node sees while its mount is lost."""

    def __init__(self, cluster, number):
        self.cluster = cluster
        self.number = number
        self.mount_point = {}
        self.bucket = MemoryBucket(cluster.objects)
        self.bucket.url = cluster.url
        self.start()

    def start(self):
        cluster = self.cluster
        base = SimpleNamespace(node_id=self.number, directory="", controller=cluster, links=SimpleNamespace(own_address="here"))
        base.image = lambda: cluster.image
        base.random_id = lambda: cluster.random.randbytes(16)
        requests = Requests(RemoteConfig(url=cluster.url), BucketAccess(lambda _: self.bucket, self.on_thread), MemoryBudget(1 << 20))
        self.troubles = Troubles()
        self.ownership = Ownership(requests, MetaClaims(base, cluster.url), cluster, self.troubles)
        self.store = Store(requests, self.ownership)

    async def on_thread(self, work):
        await asyncio.sleep(0)
        return work()

    def problems(self):
        for now_ms in (0, 60_000):
            self.troubles.tick(now_ms)
        return list(self.troubles.shown())


@pytest.mark.parametrize("url", ["s3://bucket", "file:///bucket"])
async def test_a_hundred_nodes_that_claim_at_once_keep_their_prefix(url):
    cluster = Cluster(url, 100)
    for _ in range(2):
        await asyncio.gather(*(node.store.put(f"data/{node.number}", b"") for node in cluster.nodes))
        cluster.time_ms += DEFAULT_LIMITS.lease_ms
    assert len(cluster.image.prefixes[url].tokens) <= TOKENS_KEPT + 100 * TOKENS_KEPT_PER_BROKER


@pytest.mark.parametrize("seed", range(20))
async def test_no_upload_counts_that_went_to_the_place_of_a_lost_mount(seed):
    cluster = Cluster("file:///bucket", 3, seed)
    rng = cluster.random
    await asyncio.gather(*(node.store.put(f"data/{node.number}", b"") for node in cluster.nodes))
    history = cluster.history

    async def upload(node, name):
        with suppress(BucketError):
            await node.store.put(name, b"")
            assert name in cluster.objects

    async def lose_mount_soon(node):
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(0)
        node.bucket.objects = node.mount_point

    for step in range(60):
        node = rng.choice(cluster.nodes)
        name = f"data/step {step}"
        match rng.randrange(5):
            case 0:
                await asyncio.gather(upload(node, name), lose_mount_soon(node))
            case 1:
                node.bucket.objects = cluster.objects
            case 2:
                node.start()
            case 3:
                cluster.time_ms += rng.choice((3_000, DEFAULT_LIMITS.lease_ms))
            case 4:
                await upload(node, name)
        assert cluster.history == history

    for node in cluster.nodes:
        node.bucket.objects = cluster.objects
        await node.ownership.settle()
        await node.store.put(f"data/last of {node.number}", b"")
        assert node.problems() == []


async def test_a_directory_that_is_empty_for_good_can_be_taken_over():
    cluster = Cluster("file:///bucket", 1)
    (node,) = cluster.nodes
    for _ in range(2):
        await node.store.put("data/first", b"")
        history = cluster.history
        cluster.objects.clear()
        node.start()
        with pytest.raises(NotOwner, match="none of the owner records"):
            await node.store.put("data/second", b"")
        assert (node.problems(), cluster.objects) == ([UNMOUNTED], {})
        await node.ownership.take_over()
        assert node.problems() == [] and cluster.history != history


async def test_the_prefix_of_another_cluster_gets_other_advice_until_it_is_emptied():
    cluster = Cluster("s3://bucket", 1)
    (node,) = cluster.nodes
    await node.store.put("data/first", b"")
    write_owner(node.bucket, Owner(2, "token", "cd", "cd", ""))
    with pytest.raises(NotOwner, match="belongs to cluster cd"):
        await node.ownership.take_over()
    assert node.problems() == [FOREIGN] and "remote take-over" not in FOREIGN.action
    cluster.objects.clear()
    await node.ownership.settle()
    assert node.problems() == []


async def test_owner_records_that_cannot_be_deleted_lengthen_no_listing_and_go_later(monkeypatch):
    cluster = Cluster("s3://bucket", 1)
    (node,) = cluster.nodes
    lengths = []

    def refuse(_names):
        raise RefusedDeletion("locked")

    def listing(folder, after, real=node.bucket.list):
        lengths.append(len(real(folder, after)))
        return real(folder, after)

    monkeypatch.setattr(node.bucket, "list", listing)
    with monkeypatch.context() as locked:
        locked.setattr(node.bucket, "delete", refuse)
        for _ in range(TIDY_EVERY - 1):
            await node.ownership.settle()
    assert (len(cluster.objects), max(lengths)) == (TIDY_EVERY - 1, KEPT + 1)
    await node.ownership.settle()
    assert len(cluster.objects) == KEPT
