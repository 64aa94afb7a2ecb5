"""The consumers of a run: one that follows all partitions with `read_committed`, and those that read the logs at the end."""

from __future__ import annotations

import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, IsolationLevel, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from tests.chaos.deliveries import Deliveries, Hold, Log, Partition, Read
from tests.support.conditions import WAIT_S

SETTINGS = {"log_level": 0, "reconnect.backoff.max.ms": 500, "topic.metadata.refresh.interval.ms": 2000}
REQUEST_S = 2


def _consumer(bootstrap: str, isolation_level: str) -> Consumer:
    reading = {"group.id": "observer", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 100}
    return Consumer({"bootstrap.servers": bootstrap, "isolation.level": isolation_level, "auto.offset.reset": "error", **reading, **SETTINGS})


def follow(bootstrap: str, partitions: list[Partition], history: Deliveries, stopping: threading.Event) -> None:
    """Read the partitions until `stopping` is set, also those that are added to the list."""
    consumer = _consumer(bootstrap, "read_committed")
    assigned = 0
    while not stopping.is_set():
        for partition in partitions[assigned:]:
            consumer.incremental_assign([TopicPartition(*partition, OFFSET_BEGINNING)])
            assigned += 1
        message = consumer.poll(0.1)
        if message is not None and message.error() is None:
            history.reads[message.topic(), message.partition()].append(Read(message.offset(), message.value(), time.time()))
    consumer.close()


def read_logs(bootstrap: str, partitions: list[Partition], isolation_level: str) -> dict[Partition, Log]:
    consumer = _consumer(bootstrap, isolation_level)
    consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in partitions])
    logs: dict[Partition, Log] = {partition: {} for partition in partitions}
    unfinished = set(partitions)
    while unfinished:
        message = consumer.poll(WAIT_S)
        assert message is not None, f"{sorted(unfinished)} cannot be read to their ends"
        if message.error() is None:
            logs[message.topic(), message.partition()][message.offset()] = message.value()
        elif message.error().code() == KafkaError._PARTITION_EOF:
            unfinished.discard((message.topic(), message.partition()))
    consumer.close()
    return logs


class StableOffsets:
    """The observer of open transactions."""

    def __init__(self, bootstrap: str, history: Deliveries) -> None:
        self._admin = AdminClient({"bootstrap.servers": bootstrap, **SETTINGS})
        self._history = history

    def look(self, partitions: list[Partition]) -> bool:
        """Enter the holds into the history. Return whether all partitions have answered, and none has one."""
        ends = self._latest(partitions, IsolationLevel.READ_UNCOMMITTED)  # first, so that a lower stable offset proves a hold
        asked_s = time.time()
        stable = self._latest(list(ends), IsolationLevel.READ_COMMITTED) if ends else {}
        holds = [Hold(partition, offset, asked_s, time.time()) for partition, offset in stable.items() if offset < ends[partition]]
        self._history.holds += holds
        return len(stable) == len(partitions) and not holds

    def _latest(self, partitions: list[Partition], isolation_level: IsolationLevel) -> dict[Partition, int]:
        wanted = {TopicPartition(*partition): OffsetSpec.latest() for partition in partitions}
        offsets = {}
        for place, answer in self._admin.list_offsets(wanted, isolation_level=isolation_level, request_timeout=REQUEST_S).items():
            try:
                offsets[place.topic, place.partition] = answer.result().offset
            except KafkaException:
                continue  # its leader is changing
        return {partition: offset for partition, offset in offsets.items() if offset >= 0}
