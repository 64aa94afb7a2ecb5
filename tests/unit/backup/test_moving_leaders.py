"""Whole nodes in virtual time: leaders that move more often than a timeout neither prevent it nor shorten it."""

from dataclasses import replace

import pytest

from broker.backup.archive import Archive
from broker.config import RemoteConfig
from broker.metadata.operations.operations import ConfigChange, NewTopic, SetConfigs
from broker.metadata.planning.reconciler import LOST_AFTER_MS
from broker.partition.kept import Kept
from broker.remote.spans import generation_of
from broker.tiering.objects import parse_name
from broker.tiering.service import FIRST_TOPIC_SWEEP_MS
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from raft.core.replica_id import node_of
from tests.simulation.backup.bucket import SimBucket
from tests.simulation.backup.cluster import BROKERS, TINY, TOPIC_RESOURCE
from tests.simulation.whole.cluster import WholeCluster
from wal.entry import META_GROUP

TERM_MS = 3_000
DELAY_MS = 10_000
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000", "file.delete.delay.ms": str(DELAY_MS)}


class World:
    """Nodes that share a bucket."""

    def __init__(self, nodes=3, backup_interval_ms=0, broker=None):
        self.cluster = WholeCluster(2, nodes=nodes)
        self.cluster.seeds = (1, 2, 3)
        self.bucket = SimBucket(self.cluster.scheduler, self.cluster.counts, 0)
        remote = RemoteConfig(url=self.bucket.url, backup_interval_ms=backup_interval_ms)
        for process in self.cluster.nodes.values():
            process.buckets = self.bucket.access(TINY)
            process.configure = lambda config: replace(config, remote=remote, kafka=BROKERS | (broker or {}))
            process.start()
        self.until(lambda: all(one.serving and len(one.image.brokers) == nodes for one in self.cluster.nodes.values()))

    @property
    def now_ms(self):
        return self.cluster.scheduler.now_us // 1000

    def wait(self, ms):
        self.cluster.scheduler.run_until(1000 * (self.now_ms + ms))

    def until(self, condition):
        end_ms = self.now_ms + 60_000
        while not condition():
            assert self.now_ms < end_ms
            self.wait(20)

    def replicas(self, group_id):
        groups = ((one, one.member.driver.groups.get(group_id)) for one in self.cluster.nodes.values() if one.serving)
        return [(process, group) for process, group in groups if group is not None]

    def leader(self, group_id):
        self.until(lambda: any(group.serving for _, group in self.replicas(group_id)))
        return next((process, group) for process, group in self.replicas(group_id) if group.serving)

    def partition(self, group_id):
        process, _ = self.leader(group_id)
        return process.partitions[group_id]

    def voters(self, group_id):
        _, group = self.leader(group_id)
        return sorted(map(node_of, group.core.membership.voters))

    def move(self, group_id):
        """Let the next running voter lead."""
        process, group = self.leader(group_id)
        running = [node for node in self.voters(group_id) if self.cluster.nodes[node].serving]
        target = running[(running.index(group.leader) + 1) % len(running)]
        process.clock.run(lambda: group.transfer_leadership(target))
        self.until(lambda: not group.serving)

    def move_until(self, group_id, condition, limit_ms):
        """Return how long it took."""
        began_ms = self.now_ms
        while not condition():
            assert self.now_ms < began_ms + limit_ms, "the moves postpone it"
            self.move(group_id)
            term_end_ms = self.now_ms + TERM_MS
            self.until(lambda end_ms=term_end_ms: condition() or self.now_ms >= end_ms)
        return self.now_ms - began_ms

    def ask(self, work):
        results = []
        self.cluster.administrator.ask(lambda process: work(process.node.base.controller), results.append)
        self.until(lambda: results)
        return results[0]

    def create(self, configs, replicas=3):
        (created,) = self.ask(lambda controller: controller.create_topics([NewTopic("t", 1, replicas, configs=configs)], 5_000, False))
        return created.topic.partitions[0].group_id

    def produce(self, group_id, timestamp_ms=None):
        process, _ = self.leader(group_id)
        batch = build_batch([Record(0, timestamp_ms or process.node.base.wall_time_ms(), b"k", bytes(TINY.tiering.object_bytes))])
        results = []
        process.clock.run(lambda: process.partitions[group_id].append(memoryview(batch), -1, results.append))
        self.until(lambda: results)
        assert not results[0].error

    def tiered_objects(self):
        return [name for name in self.bucket.objects if parse_name(name)]


def test_deleted_records_leave_the_bucket():
    world = World()
    group = uploaded(world, 1)
    process, _ = world.leader(group)
    process.clock.run(lambda: process.partitions[group].advance_log_start(1, lambda *_: None))
    world.until(lambda: world.partition(group).log_start_offset == 1)
    assert world.move_until(group, lambda: not world.tiered_objects(), 3 * DELAY_MS) >= DELAY_MS


def uploaded(world, records):
    """Return a partition with one full object for each record."""
    group = world.create(TIERED)
    for offset in range(records):
        world.produce(group)
        world.until(lambda end=offset + 1: world.partition(group).local_start_offset == end)
    return group


def thin(world, group, kept):
    """Return the objects that there were before."""
    process, _ = world.leader(group)
    partition = process.partitions[group]
    before = set(world.tiered_objects())
    generation = generation_of(partition.tier.spans)
    process.clock.run(lambda: partition.propose(kept))
    world.until(lambda: generation_of(partition.tier.spans) > generation)
    return before


def test_objects_that_thinning_has_replaced_leave_the_bucket():
    world = World()
    group = uploaded(world, 2)
    before = thin(world, group, Kept.of(1, 2, [0, 1]))
    assert world.move_until(group, lambda: before.difference(world.tiered_objects()), 3 * DELAY_MS) >= DELAY_MS


def test_a_plan_whose_tree_another_leader_has_deleted_is_dropped():
    world = World()
    group = uploaded(world, 8)
    thin(world, group, Kept.of(1, 8, [0, 1, 2, 8]))
    world.wait(TERM_MS)
    planner, _ = world.leader(group)
    world.move(group)
    thin(world, group, Kept.of(2, 8, [0, 1, 6, 8]))
    world.wait(3 * DELAY_MS)
    planner.member.remote.cache._indexes._items.clear()
    while world.leader(group)[0] is not planner:
        world.move(group)
    world.wait(2 * DELAY_MS)
    assert not planner.member.tiering.failures


def test_the_objects_of_an_unknown_topic_leave_the_bucket():
    world = World()
    group = uploaded(world, 1)
    (name,) = world.tiered_objects()
    world.ask(lambda controller: controller.submit(SetConfigs(TOPIC_RESOURCE, "t", (ConfigChange("remote.storage.enable", None),)), 5_000))
    world.wait(2_000)
    left = name.replace(group[:16].hex(), "ab" * 16)
    world.bucket.objects[left] = world.bucket.objects[name]
    world.move_until(META_GROUP, lambda: left not in world.bucket.objects, 2 * FIRST_TOPIC_SWEEP_MS)
    assert name in world.bucket.objects


def test_records_that_arrive_expired_are_deleted_after_their_grace():
    world = World(broker={"log.retention.check.interval.ms": str(DELAY_MS)})
    group = world.create({"retention.ms": "3600000"})
    for _ in range(4):
        world.move(group)
        world.wait(TERM_MS)
    world.produce(group, timestamp_ms=1)
    assert world.move_until(group, lambda: world.partition(group).log_start_offset, 5 * DELAY_MS) >= DELAY_MS


def test_a_dead_node_loses_its_vote():
    world = World(nodes=4)
    world.until(lambda: len(world.voters(META_GROUP)) == 3)
    _, meta = world.leader(META_GROUP)
    dead = next(node for node in world.voters(META_GROUP) if node != meta.leader)
    world.cluster.nodes[dead].crash("none")
    world.wait(LOST_AFTER_MS - 2 * TERM_MS)
    assert world.move_until(META_GROUP, lambda: len(world.voters(META_GROUP)) > 3 or dead not in world.voters(META_GROUP), 3 * TERM_MS) >= 2 * TERM_MS


def test_a_node_that_was_back_between_two_terms_keeps_its_vote():
    world = World(nodes=4)
    world.until(lambda: len(world.voters(META_GROUP)) == 3)
    voters = world.voters(META_GROUP)
    _, meta = world.leader(META_GROUP)
    absent = world.cluster.nodes[next(node for node in voters if node != meta.leader)]
    absent.crash("none")
    world.wait(TERM_MS)
    world.move(META_GROUP)
    absent.start()
    world.wait(LOST_AFTER_MS)
    absent.crash("none")
    world.wait(TERM_MS)
    world.move(META_GROUP)
    world.wait(TERM_MS)
    assert world.voters(META_GROUP) == voters


@pytest.fixture
def alone():
    """A world with backups, and the node with the only replica of a partition."""
    world = World(backup_interval_ms=1_500)
    group = world.create({}, replicas=1)
    process, _ = world.leader(group)
    world.archive = Archive(world.bucket.without_faults())
    world.until(lambda: world.archive.newest() and group in world.archive.newest().chains)
    if world.leader(META_GROUP)[0] is process:
        world.move(META_GROUP)
        world.wait(TERM_MS)
    return world, process


def test_backups_go_on_without_a_leaderless_partition(alone):
    world, process = alone
    process.crash("none")
    patience_ms = TINY.backup.leaderless_ms
    assert world.move_until(META_GROUP, lambda: world.archive.newest().stale, 2 * patience_ms) >= patience_ms


def test_backups_wait_again_for_a_partition_that_had_a_leader_between_two_terms(alone):
    world, process = alone
    process.crash("none")
    world.wait(TERM_MS)
    world.move(META_GROUP)
    process.start()
    world.wait(TINY.backup.leaderless_ms)
    process.crash("none")
    world.wait(TERM_MS)
    world.move(META_GROUP)
    world.wait(TERM_MS)
    assert not world.archive.newest().stale
