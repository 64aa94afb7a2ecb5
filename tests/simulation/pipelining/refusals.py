"""Events that make nodes refuse or delay writes for a while."""

from __future__ import annotations

from functools import partial

from chronik._kafka.protocol._generated.alter_client_quotas import AlterClientQuotasRequest, AlterClientQuotasRequestEntryData, EntityData, OpData
from tests.simulation.pipelining.producers import CLIENT_ID
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.events import Events


class Refusals(Events):
    """Starts one random event after the other until `heal`, and new producers with each. Pauses let the nodes forget what they have refused."""

    def __init__(self, cluster):
        super().__init__(cluster)
        weights = {
            self.kill: 3,
            self.kill_all: 1,
            self.freeze: 1,
            self.isolate: 2,
            self.restart_orderly: 1,
            self.move: 1,
            self.transfer_leaders: 3,
            self.fill_disks: 2,
            self.limit_producers: 2,
            self.add_topic: 2,
        }
        self.kinds = [kind for kind, weight in weights.items() for _ in range(weight)]

    def _next(self):
        is_quiet = self.quiet_until_us > self.cluster.scheduler.now_us
        super()._next()
        if is_quiet:
            return
        for _ in range(3):
            self._later(1, SECOND_US, self.cluster.start_producer)
        if self.random.random() < 0.3:
            self.quiet_until_us = self.cluster.scheduler.now_us + 9 * SECOND_US

    def transfer_leaders(self):
        for topic in self.cluster.topics:
            self.cluster.transfer_leaders(topic)

    def fill_disks(self):
        for process in self.random.sample(self._joined(), self.random.choice((1, len(self._joined())))):
            process.files.faults.free_bytes = 0
            self._later(SECOND_US, 4 * SECOND_US, process.mend_disk)

    def limit_producers(self):
        self._set_quota(self.random.choice((200, 1000)))
        self._later(2 * SECOND_US, 15 * SECOND_US, partial(self._set_quota, None))

    def _set_quota(self, bytes_per_second):
        change = OpData(key="producer_byte_rate", value=bytes_per_second or 0, remove=bytes_per_second is None)
        entry = AlterClientQuotasRequestEntryData(entity=[EntityData(entity_type="client-id", entity_name=CLIENT_ID)], ops=[change])
        self.cluster.spawn(self.cluster.administer(AlterClientQuotasRequest(entries=[entry]), 1, lambda response: not response.entries[0].error_code))

    def add_topic(self):
        """Producers begin before the nodes know the topic."""
        name = f"new-{len(self.cluster.partitions)}"
        self.cluster.add_topic(name, 1)
        for _ in range(2):
            self.cluster.start_producer([(name, 0)])

    def heal(self):
        super().heal()
        for process in self.cluster.nodes.values():
            process.mend_disk()
        self._set_quota(None)
