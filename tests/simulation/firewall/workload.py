"""The workload `firewall`: a node's packets are rejected or dropped while clients still reach it, and ask it for what has just changed."""

import asyncio
from dataclasses import replace

from tests.simulation.firewall.witnesses import TOPIC, OffsetWitness, RecordWitness, TransactionWitness
from tests.simulation.pipelining.workload import Pipelining
from tests.simulation.scheduler import SECOND_US

PARTITIONS = 3
BROKERS = {"offsets.topic.num.partitions": "1"}
RULES = ("reject_incoming", "reject_incoming", "reject_incoming_drop_outgoing", "reject_both", "drop_both")


class Firewall(Pipelining):
    """Followers of a node that rejects them do not wait for its leases, so two leaders of a group can have one."""

    def __init__(self, seed, nodes=0, event_seconds=12):
        super().__init__(seed, nodes, event_seconds)
        for process in self.nodes.values():
            process.configure = lambda config, first=process.configure: replace(first(config), kafka={**first(config).kafka, **BROKERS})

    def _move_coordinator(self):
        """Leave leaders where they are: only the firewall deposes them."""

    def _play_faults(self):
        self.spawn(self._create(TOPIC, PARTITIONS, 1))
        self._wait(lambda: "" if TOPIC in self.topics else "the topic is not created")
        witnesses = [*(RecordWitness(self, index) for index in range(PARTITIONS)), OffsetWitness(self), TransactionWitness(self)]
        for witness in witnesses:
            self.spawn(witness.run())
        self._wait(lambda: "" if all(witness.changes for witness in witnesses) else "not all witnesses have begun")
        cutting = self.spawn(self._keep_cutting())
        self.scheduler.run_until(self.scheduler.now_us + self.event_seconds * SECOND_US)
        self.is_healed = True
        self._wait(lambda: self.why_not_settled() if cutting.done() else "the last cut goes on")
        self.history.outages.append((0, self.now_s))

    def _let_producers_die(self):
        """Skip the transactions of `pipelining`."""

    async def _keep_cutting(self):
        while not self.is_healed:
            await asyncio.sleep(self.random.uniform(1, 2))
            victim = self.random.choice(self._leaders())
            await self._cut(victim, self.random.choice(RULES))

    def _leaders(self):
        """Return each node once for each group that it leads."""
        leaders = [process.id for process in self.nodes.values() for group in process.groups.values() if group.serving]
        return leaders or list(self.nodes)

    async def _cut(self, victim, rule):
        self.counts[rule] += 1
        incoming = [(other, victim) for other in self.nodes if other != victim]
        outgoing = [(victim, other) for other in self.nodes if other != victim]
        rejected, dropped = {
            "reject_incoming": (incoming, []),
            "reject_incoming_drop_outgoing": (incoming, outgoing),
            "reject_both": (incoming + outgoing, []),
            "drop_both": ([], incoming + outgoing),
        }[rule]
        self.network.cuts.update(dropped)
        for link in rejected:
            self.network.reject(*link)
        await asyncio.sleep(self.random.uniform(0.3, 2))
        self.network.cuts.subtract(dropped)
        for link in rejected:
            self.network.stop_rejecting(*link)
