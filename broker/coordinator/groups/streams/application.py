"""The topology of a streams group, and what the coordinator derives from it. Only the topology is stored."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from broker.coordinator.groups.streams.member import Address, Copy, Member, Role, by_subtopology
from broker.coordinator.groups.streams.records import write_topology
from broker.coordinator.groups.streams.topology import Layout, inputs_of, lay_out, readers_of, topics_of
from broker.metadata.image import MetadataImage, TopicImage
from chronik._kafka.protocol._generated.streams_group_heartbeat import Endpoint, EndpointToPartitions, TopicPartition, Topology

MEMORY_PER_STORED_BYTE = 20
ASK_AGAIN_MS = 30_000


class Endpoints(NamedTuple):
    """For interactive queries. `epoch` is a checksum of the table, so it means the same to the next coordinator."""

    epoch: int
    table: list[EndpointToPartitions]


class Application:
    """`description`: the last StreamsGroupTopologyDescriptionUpdate, encoded."""

    def __init__(self, topology: Topology) -> None:
        self.topology = topology
        self.encoded = bytes(write_topology(topology).data)
        self.readers = readers_of(topology)
        self.stateful = {part.subtopology_id for part in topology.subtopologies if part.state_changelog_topics}
        self.layout = Layout()
        self.topics_hash = 0
        self.description = b""
        self._inputs = {part.subtopology_id: inputs_of(part) for part in topology.subtopologies}
        self._names = sorted(set(topics_of(topology)))
        self._seen: Mapping[str, TopicImage] | None = None
        self._endpoints: Endpoints | None = None
        self._ask_ms = 0

    def memory_bytes(self) -> int:
        return MEMORY_PER_STORED_BYTE * len(self.encoded) + len(self.description)

    def refresh(self, image: MetadataImage) -> None:
        if self._seen is not image.topics:
            self._seen = image.topics
            topics = [image.topics[name] for name in self._names if name in image.topics]
            digest = blake2b(b"".join(topic.topic_id + len(topic.partitions).to_bytes(4) for topic in topics), digest_size=8).digest()
            before, self.topics_hash = self.topics_hash, int.from_bytes(digest, signed=True)
            if before != self.topics_hash:
                self.layout = lay_out(self.topology, {topic.name: len(topic.partitions) for topic in topics})
                self.forget_endpoints()

    def maybe_ask_for_description(self, now_ms: int) -> bool:
        """Whether to ask this member. One is enough, but it may not respond."""
        if self.description or now_ms < self._ask_ms:
            return False
        self._ask_ms = now_ms + ASK_AGAIN_MS
        return True

    def forget_endpoints(self) -> None:
        self._endpoints = None

    def endpoints(self, members: Iterable[Member]) -> Endpoints:
        """One entry for each address: the threads of a process share theirs."""
        if self._endpoints is None:
            served: dict[Address, list[Copy]] = {}
            for member in members:
                if member.details.endpoint is not None:
                    served.setdefault(member.details.endpoint, []).extend(member.current.assigned)
            table = [
                EndpointToPartitions(
                    user_endpoint=Endpoint(host=host, port=port),
                    active_partitions=self._partitions(copies, Role.ACTIVE),
                    standby_partitions=self._partitions(copies, Role.STANDBY),
                )
                for (host, port), copies in sorted(served.items())
            ]
            self._endpoints = Endpoints(crc32(repr(table).encode()) >> 1, table)
        return self._endpoints

    def _partitions(self, copies: Collection[Copy], role: Role) -> list[TopicPartition]:
        found = []
        for part, numbers in by_subtopology(copies, role).items():
            for name in self._inputs[part]:
                size = self.layout.sizes.get(name, 0)
                if existing := [number for number in numbers if number < size]:
                    found.append(TopicPartition(topic=name, partitions=existing))
        return found
