"""The workload `order`: the workload `queues` with a few keys, in a group that keeps their order."""

from __future__ import annotations

from dataclasses import replace
from zlib import crc32

from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import GROUP, QueueCluster
from tests.simulation.jobs.members import Deliveries

KEYS = 8


def _key_of(value):
    return b"%d" % (crc32(value) % KEYS)


class OrderedDeliveries(Deliveries):
    """The offsets of a key must never fall. Every record is delivered in the end, so this also finds one that was passed over.

    `latest`: the last delivered offset of each key.
    """

    def __init__(self, producer):
        super().__init__(producer)
        self.latest = {}

    def delivered(self, offset, value, member, term, now_us):
        super().delivered(offset, value, member, term, now_us)
        name, key = self.producer.history.name, _key_of(value)
        previous = self.latest.get(key, offset)
        if offset < previous:
            raise Broken(f"KeyReordered: {name} offset {offset} after {previous}")
        if previous < offset and self.is_locked(previous, term, now_us):
            raise Broken(f"KeyInUse: {name} offset {offset} while {previous} is locked")
        self.producer.cluster.counts["successors"] += previous < offset
        self.latest[key] = offset


class OrderedCluster(QueueCluster):
    """Its topics are never compacted: the final checks read every record."""

    group_settings = GROUP | {"share.key.order.enable": "true"}
    new_deliveries = OrderedDeliveries

    def configure(self, config):
        config = super().configure(config)
        return replace(config, kafka={**config.kafka, "log.cleanup.policy": "delete"})

    def key_of(self, value):
        return _key_of(value)
