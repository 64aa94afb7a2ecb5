"""Whole nodes, a simulated source, and the commands of an operator who moves from one to the other."""

from dataclasses import replace
from types import SimpleNamespace

from broker.metadata.mirrors import Mirror
from broker.metadata.operations.mirrors import ChangeMirror
from broker.mirror.promotion import PromotionRequest
from broker.node.administration.operations import Operations
from broker.refused import Refused
from chronik._kafka.records.batch import TRANSACTIONAL_BIT, walk_header
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record
from tests.simulation.invariants import Broken
from tests.simulation.mirrors.source import FIRST_EPOCH, GROUP, TOPIC, SimSource, SourceLog
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import WholeCluster
from tests.simulation.whole.process import WALL_MS

PRODUCER, TRANSACTIONS = 0, 1


def restored(base_offset, rest):
    """A whole batch, from an item of `Move.batches`."""
    return base_offset.to_bytes(8) + (len(rest) + 4).to_bytes(4) + bytes(4) + rest


class Move:
    """`starts`: the first offset of each partition in the source."""

    def __init__(self, seed, nodes, starts, settings):
        self.cluster = cluster = WholeCluster(seed, nodes)
        self.random, self.scheduler = cluster.random, cluster.scheduler
        self.source = SimSource(self.scheduler, [SourceLog(start) for start in starts])
        self.source.settings = {"cleanup.policy": "delete"}
        cluster.servers["source"] = self.source.accept
        self.written = 0
        cluster.seeds = tuple(cluster.nodes)
        self.scheduler.after_event = cluster.invariants.after_event
        settings = {"offsets.topic.num.partitions": "1", "log.retention.check.interval.ms": "1000", **settings}
        for process in cluster.nodes.values():
            process.configure = lambda config: replace(config, kafka={**config.kafka, **settings})
            process.start()

    def end(self):
        for process in self.cluster.nodes.values():
            process.clock.alive = False

    def run_for(self, seconds):
        self.scheduler.run_until(self.scheduler.now_us + int(seconds * SECOND_US))

    def wait(self, condition):
        end_us = self.scheduler.now_us + 200 * SECOND_US
        while not (found := condition()):
            if self.scheduler.now_us >= end_us:
                raise Broken(f"NoProgress: waiting for the mirror: {self.cluster.why_not_settled()}")
            self.run_for(0.2)
        return found

    def ask(self, method, *arguments):
        async def work(process):
            node = process.node
            try:
                return await getattr(Operations(node.base, node.progress, node.health, node._room).mirrors, method)(*arguments)
            except Refused as refused:
                return {"error": str(refused)}

        answers = []
        self.cluster.administrator.ask(work, answers.append)
        return self.wait(lambda: answers)[0]

    def create(self):
        self.wait(lambda: not self.cluster.why_not_settled())
        assert self.ask("create", Mirror("old", ("source:9092",)), False)["created"]

    def status(self):
        return self.ask("status", "old")

    def promote(self, **flags):
        return self.ask("promote", "old", PromotionRequest(quiet_ms=500, **flags))

    def wait_for_copy(self):
        self.wait(lambda: [one["end_offset"] for one in self.status().get("partitions", ())] == [log.end for log in self.source.logs])

    def pause(self, paused):
        assert "error" not in self.ask("change", ChangeMirror("old", paused=paused))
        self.run_for(1)

    def write(self, log, count=1, transactional=False, gap=0):
        """The plain batches all have the same producer id and sequence."""
        self.written += 1
        records = [Record(0, WALL_MS, b"%d-%d" % (self.written, number), b"v" * 200) for number in range(count)]
        producer = (TRANSACTIONS if transactional else PRODUCER, 0, 0)
        log.append(build_batch(records, producer=producer, attributes=TRANSACTIONAL_BIT if transactional else 0), gap)

    def end_transaction(self, log):
        log.append(marker_batch(Marker(TRANSACTIONS, 0, 77, self.random.random() < 0.5), WALL_MS))

    @property
    def groups(self):
        image = max((process.image for process in self.cluster.nodes.values()), key=lambda image: image.version)
        return [one.group_id for one in image.topics[TOPIC].partitions] if TOPIC in image.topics else []

    def batches(self, number):
        """The batches with records of a copy, as (base offset, bytes from the magic byte on)."""
        reader = SimpleNamespace(group=self.groups[number], history=SimpleNamespace(name=TOPIC))
        found, offset = [], self.source.logs[number].start
        while data := b"".join(self.cluster._read_at(reader, offset).chunks):
            while data:
                base_offset, size, last_offset = walk_header(data, 0)
                assert int.from_bytes(data[12:16], "big", signed=True) < FIRST_EPOCH, "a leader epoch of the source"
                found += [(base_offset, data[16:size])] if size > 61 else []
                data, offset = data[size:], last_offset + 1
        return found

    def source_batches(self, number):
        log = self.source.logs[number]
        return [(one.base_offset, one.data[16:]) for one in log.batches if one.end_offset > log.start]

    def committed(self):
        for process in self.cluster.nodes.values():
            for machine in process.member.coordination.groups.leading() if process.serving else ():
                return [one[:2] for one in machine.offsets.fetch(GROUP, [(TOPIC, b"", range(len(self.source.logs)))], True)[0]]
        return None
