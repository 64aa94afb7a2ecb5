"""The part that all simulated Kafka clients share: one connection to each node, and the search for leaders and coordinators."""

from __future__ import annotations

import asyncio

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic
from tests.simulation.pipelining.links import Link

BACKOFF_S = 0.1
TRANSACTION_KEY = 1
COORDINATOR_IS_BUSY = frozenset(
    (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.CONCURRENT_TRANSACTIONS)
)


class Client:
    """A Kafka client whose coroutines run on the loop `cluster.clients`. `leaders` and `topic_ids`: its metadata, which may be stale."""

    def __init__(self, cluster, client_id, timeout_s=3, stall_us=lambda: 0):
        self.cluster = cluster
        self.random = cluster.random
        self.leaders = {}
        self.topic_ids = {}
        self._link_settings = (client_id, timeout_s, stall_us)
        self._links = {}
        self._closed_links = []

    @property
    def has_abandoned_requests(self):
        """Whether a request on a closed connection may still reach its node."""
        return any(link.has_abandoned_requests for link in (*self._links.values(), *self._closed_links))

    def send(self, node, request, version):
        """Return a future for the response, which is None if the connection fails."""
        if node in self._links and self._links[node].is_closed:
            self._closed_links.append(self._links.pop(node))
        process = self.cluster.nodes.get(node)
        if node not in self._links and process is not None and process.serving:
            self._links[node] = Link(self.cluster, process, *self._link_settings)
        if node in self._links:
            return self._links[node].send(request, version)
        refused = self.cluster.clients.loop.create_future()
        refused.set_result(None)
        return refused

    def any_node(self):
        return self.random.choice(list(self.cluster.nodes))

    async def refresh(self, topics):
        """Ask one node for the leaders of the topics."""
        request = MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in sorted(topics)], allow_auto_topic_creation=False)
        response = await self.send(self.any_node(), request, 12)
        for topic in response.topics if response is not None else ():
            for partition in topic.partitions:
                self.topic_ids[topic.name] = topic.topic_id
                self.leaders[topic.name, partition.partition_index] = partition.leader_id

    async def ask_coordinator(self, transactional_id, request, version, error_of=lambda response: response.error_code):
        """Repeat a request until its result is final, and return the response. Without a transactional id, any node is the coordinator."""
        while True:
            node = await self._find_coordinator(transactional_id) if transactional_id else self.any_node()
            response = await self.send(node, request, version)
            if response is not None and error_of(response) not in COORDINATOR_IS_BUSY:
                return response
            await asyncio.sleep(BACKOFF_S)

    async def _find_coordinator(self, transactional_id):
        response = await self.send(self.any_node(), FindCoordinatorRequest(key=transactional_id, key_type=TRANSACTION_KEY), 3)
        return -1 if response is None or response.error_code else response.node_id

    def close(self):
        for link in self._links.values():
            link.close()
