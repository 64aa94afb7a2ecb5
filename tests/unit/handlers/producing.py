"""Produce requests."""

from __future__ import annotations

from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, TopicProduceData


def request(*parts: tuple[str, int, bytes | None], acks: int = -1, timeout_ms: int = 30_000, transactional_id: str | None = None) -> ProduceRequest:
    topics = [
        TopicProduceData(name=name, topic_id=name.encode().ljust(16, b"\0"), partition_data=[PartitionProduceData(index=index, records=records)])
        for name, index, records in parts
    ]
    return ProduceRequest(transactional_id=transactional_id, acks=acks, timeout_ms=timeout_ms, topic_data=topics)
