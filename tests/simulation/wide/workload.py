"""The workload `wide`: consumers of many quiet partitions. Leaders, rights, log starts and topics change, and the faults of `pipelining` follow."""

import asyncio
from dataclasses import replace

from broker.settings.broker import KEEP_DELETED
from chronik._kafka.protocol._generated import create_acls, delete_acls, delete_records, produce
from chronik._kafka.protocol._generated import incremental_alter_configs as settings
from chronik._kafka.protocol._generated.create_topics import CreatableTopic, CreateTopicsRequest
from chronik._kafka.protocol._generated.delete_topics import DeleteTopicsRequest
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.pipelining.client import Client
from tests.simulation.pipelining.workload import Pipelining
from tests.simulation.whole.process import WALL_MS
from tests.simulation.wide.consumers import WideConsumer

TOPICS = {"wide": 8, "remade": 2, "guarded": 2}
BROKERS = {"authorizer.class.name": "StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
TOPIC, LITERAL, READ, ALLOW = 2, 3, 3, 3
"""Kafka's numbers in an ACL."""
BROKER = 4


class Wide(Pipelining):
    """`log_starts`: the offsets below which records were deleted."""

    def __init__(self, seed, nodes=0, event_seconds=20):
        super().__init__(seed, nodes, event_seconds)
        self.log_starts = {}
        self._ends = {}
        self._operator = Client(self, "operator")
        for process in self.nodes.values():
            process.configure = lambda config, first=process.configure: replace(first(config), kafka={**first(config).kafka, **BROKERS})

    @property
    def wide_partitions(self):
        """They include those with transactions."""
        return [*((name, index) for name, count in TOPICS.items() for index in range(count)), *self.partitions]

    def _play_faults(self):
        """A calm time comes first: each fault makes the sessions read everything, which would hide a missed change."""
        for name in TOPICS:
            self.spawn(self._create_wide(name))
        for node in self.nodes:
            for uses_session in (False, True):
                self.spawn(WideConsumer(self, node, uses_session).run())
        if self.seed % 2:
            self.spawn(self._keep_deleted_topics())
        self.spawn(self._keep_changing())
        self.scheduler.run_until(self.scheduler.now_us + self.event_seconds * 1_000_000)
        super()._play_faults()

    async def _keep_changing(self):
        weights = {self._write: 10, self._delete_records: 4, self._transfer: 1, self._deny: 1, self._remake: 1}
        while not self.is_healed:
            (change,) = self.random.choices(list(weights), list(weights.values()))
            await self._operator.refresh(set(TOPICS))
            await change()
            await asyncio.sleep(self.random.choice((0.05, 0.3, 0.3, 1)))

    async def _keep_deleted_topics(self):
        """The replicas of a deleted topic then stay open for a while."""
        change = settings.AlterableConfig(name=KEEP_DELETED, value="3000")
        resource = settings.AlterConfigsResource(resource_type=BROKER, resource_name="", configs=[change])
        request = settings.IncrementalAlterConfigsRequest(resources=[resource])
        await self.administer(request, 1, lambda response: not response.responses[0].error_code)

    async def _create_wide(self, name):
        request = CreateTopicsRequest(topics=[CreatableTopic(name=name, num_partitions=TOPICS[name], replication_factor=3)], timeout_ms=5000)
        await self.administer(request, 7, lambda response: response.topics[0].error_code in (0, 36))

    async def _write(self):
        name = self.random.choice(list(TOPICS))
        index = self.random.randrange(TOPICS[name])
        batch = build_batch([Record(0, WALL_MS + int(1000 * self.now_s), b"key", b"value")])
        records = produce.PartitionProduceData(index=index, records=bytes(batch))
        request = produce.ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[produce.TopicProduceData(name=name, partition_data=[records])])
        response = await self._operator.send(self._operator.leaders.get((name, index)), request, 9)
        if response is not None and name == "wide":
            self._ends[name, index] = max(response.responses[0].partition_responses[0].base_offset + 1, self._ends.get((name, index), 0))

    async def _delete_records(self):
        if not self._ends:
            return
        (name, index), end = self.random.choice(sorted(self._ends.items()))
        self.log_starts[name, index] = end
        topic = delete_records.DeleteRecordsTopic(name=name, partitions=[delete_records.DeleteRecordsPartition(partition_index=index, offset=end)])
        await self._operator.send(self._operator.leaders.get((name, index)), delete_records.DeleteRecordsRequest(topics=[topic], timeout_ms=1000), 2)
        self.counts["log_start_moved"] += 1

    async def _transfer(self):
        self.transfer_leaders(self.random.choice(list(TOPICS)))

    async def _deny(self):
        """Give the topic an ACL for somebody else, for long enough that a waiting fetch must notice."""
        rule = {"resource_type": TOPIC, "operation": READ, "permission_type": ALLOW}
        created = create_acls.AclCreation(resource_name="guarded", resource_pattern_type=LITERAL, principal="User:other", host="*", **rule)
        await self.administer(create_acls.CreateAclsRequest(creations=[created]), 3, lambda response: not response.results[0].error_code)
        await asyncio.sleep(self.random.choice((0.5, 5)))
        any_acl = delete_acls.DeleteAclsFilter(resource_type_filter=TOPIC, pattern_type_filter=LITERAL, operation=READ, permission_type=ALLOW)
        any_acl.resource_name_filter = any_acl.principal_filter = any_acl.host_filter = None
        await self.administer(delete_acls.DeleteAclsRequest(filters=[any_acl]), 3, lambda response: not response.filter_results[0].error_code)

    async def _remake(self):
        request = DeleteTopicsRequest(topic_names=["remade"], timeout_ms=5000)
        await self.administer(request, 5, lambda response: response.responses[0].error_code in (0, 3))
        await asyncio.sleep(self.random.choice((0.5, 5)))
        await self._create_wide("remade")
