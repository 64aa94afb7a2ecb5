"""Makes the plan of a round: which rows go to which partition, under which producer id and epoch."""

from __future__ import annotations

from collections.abc import Mapping

from chronik._clock import monotonic
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.client.producing.identity import Epochs, Identity, request_identity
from chronik._kafka.client.producing.partitioner import choose_partitions
from chronik._kafka.records.reader import Record
from chronik._topics.outbox.store import Batch, Plan

FLOORS_S = 60.0


class Planner:
    """Plans for one topic with one id. It never continues the producer id of a stored plan: a restored database would repeat epochs."""

    def __init__(self, topic_id: bytes, cluster_id: str | None) -> None:
        self.topic_id = topic_id
        self._cluster_id = cluster_id
        self._epochs = Epochs(is_idempotent=True)
        self._turn = 0
        self._floors: dict[int, int] = {}
        """Ends that the partitions had a short while ago."""
        self._floors_s = monotonic()

    def plan(self, client: Client, topic: TopicMetadata, records: Mapping[int, Record]) -> Plan:
        """`records`: by the ids of their rows, in order."""
        self._turn += 1
        ids: dict[int, list[int]] = {}
        chosen = choose_partitions(topic, list(records.values()), [None] * len(records), self._turn)
        for row_id, partition in zip(records, chosen, strict=True):
            ids.setdefault(partition, []).append(row_id)
        self._read_floors(client, topic.name, set(ids))
        identity = self._next_identity(client)
        batches = [Batch(number, self._floors[number], own) for number, own in ids.items()]
        return Plan(self.topic_id, identity.producer_id, identity.epoch, batches, self._cluster_id)

    def _read_floors(self, client: Client, topic: str, partitions: set[int]) -> None:
        if monotonic() - self._floors_s > FLOORS_S:
            self._floors = {}
            self._floors_s = monotonic()
        ends = list_offsets(client, {(topic, number): LATEST for number in partitions - self._floors.keys()})
        self._floors |= {number: end for (_, number), end in ends.items()}

    def _next_identity(self, client: Client) -> Identity:
        if self._epochs.upcoming is None:
            self._epochs.begin(request_identity(client), client.cluster_id)
        identity = self._epochs.take()
        assert identity is not None
        return identity
