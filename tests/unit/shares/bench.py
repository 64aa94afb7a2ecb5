"""One whole node in virtual time, with the topic `jobs` and members of the share group `g` that speak Kafka's protocol."""

from __future__ import annotations

from dataclasses import replace

from broker.metadata.operations.operations import NewTopic
from broker.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup
from broker.protocol._generated.find_coordinator import FindCoordinatorRequest
from broker.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest
from broker.records.builder import build_batch
from broker.records.reader import Record, read_batches
from tests.simulation.queues.wire import Wire, acknowledge_request, acquired, fetch_request, group_settings
from tests.simulation.whole.cluster import WholeCluster

BROKER = {"offsets.topic.num.partitions": "1", "default.replication.factor": "1", "log.cleaner.backoff.ms": "500"}


class Bench:
    def __init__(self, group=None, topic=None, broker=None, partitions=1):
        self.cluster = WholeCluster(2, nodes=1)
        self.cluster.seeds = (1,)
        self.process = self.cluster.nodes[1]
        self.process.configure = lambda config: replace(config, kafka=BROKER | (broker or {}))
        self.restart()
        self.topic_id = self.create("jobs", topic, partitions)
        self.configure({"share.auto.offset.reset": "earliest", **(group or {})})
        self.call(FindCoordinatorRequest(coordinator_keys=["g"]))
        self.wait(200)

    def wait(self, ms):
        self.cluster.scheduler.run_until(self.cluster.scheduler.now_us + 1000 * ms)

    def until(self, condition):
        for _ in range(10_000):
            if condition():
                return
            self.wait(5)
        raise AssertionError("no progress")

    def result(self, start):
        found = []
        self.process.clock.run(lambda: start(lambda first, *_: found.append(first)))
        self.until(lambda: found)
        return found[0]

    def call(self, request, wire=None):
        return self.result(lambda done: (wire or Wire(self.process)).send(request, done))

    def restart(self):
        self.process.crash("none")
        self.process.start()
        self.until(lambda: self.process.serving and all(one.leadership()[1] for one in self.process.partitions.values()))

    def create(self, name, configs=None, partitions=1):
        wanted = [NewTopic(name, partitions, 1, configs=configs or {})]
        work = lambda process: process.node.base.controller.create_topics(wanted, 5_000, False)  # noqa: E731
        return self.result(lambda done: self.cluster.administrator.ask(work, done))[0].topic.topic_id

    def configure(self, settings):
        assert not self.call(group_settings("g", settings)).responses[0].error_code

    @property
    def wall_ms(self):
        return self.process.node.base.wall_time_ms()

    def partition(self, name="jobs", index=0):
        return self.process.member.replicas.get(name, index)

    def produce(self, count=1, headers=None, key=b"k", value=b"v", index=0, codec=0):
        """One batch. `headers`: those of some records, by their place."""
        batch = build_batch([Record(0, self.wall_ms, key, value, (headers or {}).get(place, ())) for place in range(count)], codec)
        assert not self.result(lambda done: self.partition(index=index).append(memoryview(batch), -1, done)).error

    def records(self, name):
        return list(read_batches(b"".join(self.result(lambda done: self.partition(name).read(0, 1 << 20, -1, False, True, done)).chunks)))

    def beat(self, member, epoch=0, topics=None):
        topics = ["jobs"] if topics is None and not epoch else topics
        return self.call(ShareGroupHeartbeatRequest(group_id="g", member_id=member, member_epoch=epoch, subscribed_topic_names=topics))

    def join(self, name="a"):
        assert not self.beat(name).error_code
        return Member(self, name)

    def jobs(self):
        return self.result(lambda done: done(self.process.member.shares.table.led(self.partition()).queues["g"].position().jobs))

    def positions(self):
        """(start offset, lag) of each partition."""
        (group,) = self.call(DescribeShareGroupOffsetsRequest(groups=[DescribeShareGroupOffsetsRequestGroup(group_id="g", topics=None)])).groups
        return [(one.start_offset, one.lag) for topic in group.topics for one in topic.partitions]


class Member:
    def __init__(self, bench, name):
        self.bench, self.name, self.wire, self.epoch = bench, name, Wire(bench.process), -1

    def request(self, *acks, partitions=(0,), **fields):
        self.epoch += 1
        return fetch_request(self.name, self.epoch, self.bench.topic_id, partitions, acks, **fields)

    def fetch(self, *acks, **fields):
        """Delivery counts by offset."""
        response = self.bench.call(self.request(*acks, **fields), self.wire)
        self.parts = [part for topic in response.responses for part in topic.partitions]
        assert not response.error_code and not any(part.error_code or part.acknowledge_error_code for part in self.parts)
        return dict(pair for part in self.parts for pair in acquired(part))

    def acknowledge(self, *acks, closing=False, **fields):
        self.epoch += 1
        response = self.bench.call(acknowledge_request(self.name, -1 if closing else self.epoch, self.bench.topic_id, 0, acks, **fields), self.wire)
        return response.error_code or response.responses[0].partitions[0].error_code
