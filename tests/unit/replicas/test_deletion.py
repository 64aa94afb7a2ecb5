"""Confirmation that this node holds no replica of a deleted topic."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from broker.metadata.records import PartitionSpec, TopicCreated, TopicDeleted
from broker.replicas.deletion import Deletions
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.unit.metadata.support import brokers, image_of, topic_id


async def test_deletion_is_confirmed_when_no_replica_is_left_and_retried_until_it_is_recorded() -> None:
    image = image_of(*brokers(3), TopicCreated("t", topic_id(1), (PartitionSpec((1, 2, 3)),)), TopicDeleted(topic_id(1), "t", 1, (1, 2)))
    held = {topic_id(1)}
    answers: list[KafkaError | None] = [KafkaError(ErrorCode.REQUEST_TIMED_OUT), None]
    confirmed: list[Sequence[bytes]] = []
    tasks: list[asyncio.Future[None]] = []

    async def confirm(topic_ids: Sequence[bytes]) -> None:
        confirmed.append(topic_ids)
        error = answers.pop(0)
        if error is not None:
            raise error

    replicas: Any = SimpleNamespace(node=1, held_topics=lambda: held)
    controller: Any = SimpleNamespace(confirm_deletion=confirm)
    background: Any = SimpleNamespace(spawn=lambda work: tasks.append(asyncio.ensure_future(work)))
    deletions = Deletions(replicas, controller, lambda: image, background)
    deletions.run()
    assert tasks == [], "a replica is still here, or its deletion is not durable"
    held.clear()
    deletions.run()
    deletions.run()  # one at a time
    await asyncio.gather(*tasks)
    deletions.run()
    await asyncio.gather(*tasks)
    assert confirmed == [[topic_id(1)], [topic_id(1)]]


async def test_a_recorded_confirmation_is_not_repeated() -> None:
    image = image_of(*brokers(3), TopicCreated("t", topic_id(1), (PartitionSpec((1, 2, 3)),)), TopicDeleted(topic_id(1), "t", 1, (2,)))
    nothing: Any = None
    replicas: Any = SimpleNamespace(node=1, held_topics=set)
    Deletions(replicas, nothing, lambda: image, SimpleNamespace(spawn=nothing)).run()
