"""The workload `pipelining`: short-lived producers that do not wait for responses, on the Kafka connections of whole nodes.

Connections stall, nodes refuse writes for a while, and the transaction coordinator moves all the time. After healing, further producers die in
their transactions. `tests.chaos.deliveries` checks the history.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from tests.chaos.deliveries import Deliveries, check
from tests.simulation.invariants import Broken
from tests.simulation.pipelining.client import BACKOFF_S, Client
from tests.simulation.pipelining.producers import Java, Librdkafka
from tests.simulation.pipelining.readers import Reader
from tests.simulation.pipelining.refusals import Refusals
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import STEP_US, WholeCluster
from tests.simulation.whole.loop import ProcessClock

BROKERS = {
    "transaction.state.log.num.partitions": "1",
    "log.cleaner.min.compaction.lag.ms": "86400000",  # aborted records stay, too
}
TRANSACTION_TIMEOUTS_S = (3, 3, 10)
MARGIN_S = 5
"""The time that a healthy cluster gets to end a transaction after its timeout."""
PROGRESS_S = 300


class Pipelining(WholeCluster):
    """A cluster whose clients speak Kafka's protocol. `clients`: the clock and event loop of all clients. `topics`: the partition counts."""

    def __init__(self, seed, nodes=0, event_seconds=20):
        super().__init__(seed, nodes or (4 if seed % 4 == 3 else 3), event_seconds)
        self.late = 0
        self.history = Deliveries(MARGIN_S)
        self.clients = ProcessClock(self.scheduler, 0, self._check_clients, self.servers)
        self.partitions = []
        self.is_healed = False
        self._longest_stall_s = 100 if seed % 10 == 9 else 12
        self._stalls_end_us = 0
        self._tasks = []
        self._living = {}
        self._readers = []
        for process in self.nodes.values():
            process.configure = lambda config: replace(config, kafka={**config.kafka, **BROKERS})

    @property
    def now_s(self):
        return self.scheduler.now_us / SECOND_US

    def run(self):
        self.scheduler.after_event = self.invariants.after_event
        try:
            self._start()
            self._play_faults()
            self._let_producers_die()
            self._check()
        finally:
            for process in self.nodes.values():
                process.clock.alive = False
            self.clients.alive = False
            for task in self._tasks:
                task.get_coro().close()

    def _start(self):
        for process in self.nodes.values():
            self.scheduler.at(self.random.randrange(1, 300_000), process.start)
        self.add_topic("plain", 2)
        self.add_topic("strict", 1, in_sync=3)
        self._wait(lambda: "" if len(self.topics) == 2 else "the topics are not created")
        self._move_coordinator()

    def _play_faults(self):
        refusals = Refusals(self)
        refusals.start()
        self._keep_starting_producers()
        self.scheduler.run_until(self.scheduler.now_us + self.event_seconds * SECOND_US)
        self.is_healed = True
        refusals.heal()
        self._wait(self.why_not_settled)
        self.history.outages.append((0, self.now_s))

    def _let_producers_die(self):
        """Wait until all transactions have ended, or one has had the time to prove that it hangs."""
        for kind in (Librdkafka, Java):
            name = self._name_for(kind)
            self._start_life(kind(self, name, self._some_partitions(), name, TRANSACTION_TIMEOUTS_S[0]), ["die"])
        self._wait(lambda: "".join(f"{name} goes on; " for name, task in self._living.items() if not task.done()))
        self.scheduler.run_until(max(self.scheduler.now_us, self._stalls_end_us) + SECOND_US)  # requests of dead producers still arrive
        end_s = self.now_s + max(TRANSACTION_TIMEOUTS_S) + MARGIN_S + 2
        while self.now_s < end_s and not all(reader.is_at_end for reader in self._readers):
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    def _check(self):
        reading = self.spawn(self._read_logs())
        self._wait(lambda: "" if reading.done() else "the logs cannot be read")
        anomalies = check(self.history)
        if anomalies:
            raise Broken("\n".join(anomalies[:10]))

    async def _read_logs(self):
        self.history.reads = {reader.partition: list(reader.reads) for reader in self._readers}
        for partition in self.partitions:
            self.history.visible[partition] = await Reader(self, partition, read_committed=True).read_all()
            self.history.stored[partition] = await Reader(self, partition, read_committed=False).read_all()

    def _wait(self, obstacle):
        end_s = self.now_s + PROGRESS_S
        while obstacle():
            if self.now_s > end_s:
                raise Broken(f"NoProgress: after {PROGRESS_S} s: {obstacle()}")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    # Clients

    def spawn(self, coroutine):
        """Run a coroutine of a client. Its exception fails the run."""
        task = self.clients.loop.create_task(coroutine)
        task.add_done_callback(lambda done: done.cancelled() or done.result())
        self._tasks.append(task)
        return task

    def _check_clients(self):
        if self.clients.loop.unexpected is not None:
            raise self.clients.loop.unexpected

    def stall_us(self, share):
        """Return how long the next bytes on a producer's connection are held up. `share`: the probability of a stall."""
        if self.is_healed or self.random.random() >= share:
            return 0
        seconds = self.random.uniform(0, self.random.choice((2, 12, 12, self._longest_stall_s)))
        self.counts["stalled_over_5_s"] += seconds > 5
        self.counts["stalled_over_60_s"] += seconds > 60
        stall_us = int(seconds * SECOND_US)
        self._stalls_end_us = max(self._stalls_end_us, self.scheduler.now_us + stall_us)
        return stall_us

    def _keep_starting_producers(self):
        if not self.is_healed:
            self.start_producer()
            self.scheduler.at(self.random.randrange(2 * SECOND_US), self._keep_starting_producers)

    def start_producer(self, partitions=None):
        """Start a random producer. Some take over the transactional id of another, and some die at a random moment."""
        if self.is_healed:
            return
        kind = self.random.choice((Librdkafka, Java))
        name = self._name_for(kind)
        partitions = partitions or self._some_partitions()
        if self.random.random() < 0.5:
            producer = kind(self, name, partitions)
            endings = ["flush"] * self.random.randint(1, 2)
        else:
            transactional_id = self.random.choice((name, name, "shared"))
            producer = kind(self, name, partitions, transactional_id, self.random.choice(TRANSACTION_TIMEOUTS_S))
            endings = self.random.choices(("commit", "commit", "abort"), k=self.random.randint(0, 2))
            endings.append(self.random.choice(("commit", "commit", "die")))
        life = self._start_life(producer, endings)
        if self.random.random() < 0.15:
            self.scheduler.at(self.random.randrange(self.random.choice((50_000, 5 * SECOND_US))), life.cancel)

    def _start_life(self, producer, endings):
        self._living[producer.name] = self.spawn(producer.live(endings))
        return self._living[producer.name]

    def _name_for(self, kind):
        return f"{kind.__name__}-{len(self._living)}"

    def _some_partitions(self):
        return self.random.sample(self.partitions, self.random.randint(1, 3))

    # Administration

    async def administer(self, request, version, has_succeeded):
        """Repeat a request on random nodes until it has succeeded."""
        client = Client(self, "administrator", timeout_s=10)
        while True:
            response = await client.send(client.any_node(), request, version)
            if response is not None and has_succeeded(response):
                client.close()
                return
            await asyncio.sleep(BACKOFF_S)

    def add_topic(self, name, partitions, in_sync=2):
        for index in range(partitions):
            reader = Reader(self, (name, index), read_committed=True)
            self.partitions.append(reader.partition)
            self._readers.append(reader)
            self.spawn(reader.follow())
        self.spawn(self._create(name, partitions, in_sync))

    async def _create(self, name, partitions, in_sync):
        configs = [CreatableTopicConfig(name="min.insync.replicas", value=str(in_sync))]
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=3, configs=configs)
        exists = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
        await self.administer(CreateTopicsRequest(topics=[topic], timeout_ms=5000), 7, lambda response: response.topics[0].error_code in exists)
        self.topics[name] = partitions

    def partition_count(self, name):
        return self.topics[name]

    def transfer_leaders(self, name):
        """Let the leader of each partition of the topic hand over to another replica."""
        for process in self.nodes.values():
            topic = process.image.topics.get(name) if process.serving else None
            for partition in topic.partitions if topic is not None else ():
                group = process.groups.get(partition.group_id)
                if group is not None and group.serving:
                    target = self.random.choice([node for node in partition.replicas if node != process.id])
                    process.clock.run(partial(group.transfer_leadership, target))
                    self.counts["coordinator_moved" if name == "__transaction_state" else "leader_moved"] += 1

    def _move_coordinator(self):
        """Move it more often than any transaction times out."""
        self.transfer_leaders("__transaction_state")
        self.scheduler.at(self.random.randrange(SECOND_US, 5 * SECOND_US // 2), self._move_coordinator)
