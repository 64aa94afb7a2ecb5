"""Whole nodes in virtual time, with the topic `jobs` and members of the share group `g` that speak Kafka's protocol."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from broker.metadata.operations.operations import NewTopic
from broker.shares.reports.position import position_of
from chronik._kafka.protocol._generated.describe_share_group_offsets import DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.protocol._generated.share_group_heartbeat import ShareGroupHeartbeatRequest
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, read_batches
from tests.simulation.jobs.wire import Wire, acknowledge_request, acquired, fetch_request, group_settings
from tests.simulation.whole.cluster import WholeCluster

BROKER = {"offsets.topic.num.partitions": "1", "log.cleaner.backoff.ms": "500"}


class Bench:
    """`process`: the leader of jobs-0."""

    def __init__(self, group=None, topic=None, broker=None, partitions=1, nodes=1):
        self.cluster = WholeCluster(2, nodes=nodes)
        self.cluster.seeds = tuple(self.cluster.nodes)
        self.process = self.cluster.nodes[1]
        for process in self.cluster.nodes.values():
            process.configure = lambda config: replace(config, kafka=BROKER | {"default.replication.factor": str(nodes)} | (broker or {}))
            process.start()
        self.until(lambda: all(one.serving and len(one.image.brokers) == nodes for one in self.cluster.nodes.values()))
        self.topic_id = self.create("jobs", topic, partitions)
        self.configure({"share.auto.offset.reset": "earliest", **(group or {})})
        self.call(FindCoordinatorRequest(coordinator_keys=["g"]))
        self.wait(200)
        self.process = self.leader("jobs")

    def leader(self, topic):
        def leaders():
            replicas = ((one, one.member.replicas.get(topic, 0)) for one in self.cluster.nodes.values() if one.serving)
            return [one for one, replica in replicas if replica is not None and replica.leadership()[1]]

        self.until(leaders)
        return leaders()[0]

    def ask_coordinator(self, request):
        return self.call(request, Wire(self.leader("__consumer_offsets")))

    def watched(self):
        """The group as the admin API, `kraft-ctl` and the console get it."""
        process = self.leader("__consumer_offsets")
        watch, done = process.member.consumer_lag, []

        async def refresh():
            done.append(await watch.refresh())

        process.clock.run(lambda: process.node.base.tasks.spawn(refresh()))
        self.until(lambda: done)
        return watch.groups["g"]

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
        self.until(lambda: self.process.serving and all(one.group.leader > 0 for one in self.process.partitions.values()))
        self.leader("__consumer_offsets")
        self.process = self.leader("jobs")

    def create(self, name, configs=None, partitions=1):
        wanted = [NewTopic(name, partitions, len(self.cluster.nodes), configs=configs or {})]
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
        partition, found = self.leader(name).member.replicas.get(name, 0), []
        while len(found) < partition.high_watermark:
            found += read_batches(b"".join(self.result(partial(partition.read, len(found), 1 << 20, -1, False, True)).chunks))
        return found

    def beat(self, member, epoch=0, topics=None):
        topics = ["jobs"] if topics is None and not epoch else topics
        return self.ask_coordinator(ShareGroupHeartbeatRequest(group_id="g", member_id=member, member_epoch=epoch, subscribed_topic_names=topics))

    def join(self, name="a"):
        assert not self.beat(name).error_code
        return Member(self, name)

    def jobs(self):
        return self.result(lambda done: done(position_of(self.process.member.shares.table.led(self.partition()).queues["g"]).jobs))

    def positions(self):
        """(start offset, lag) of each partition."""
        (group,) = self.ask_coordinator(
            DescribeShareGroupOffsetsRequest(groups=[DescribeShareGroupOffsetsRequestGroup(group_id="g", topics=None)])
        ).groups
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
