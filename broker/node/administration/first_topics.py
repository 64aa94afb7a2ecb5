"""Creates the missing topics of KAFKA_CREATE_TOPICS after each start. Those that need more nodes are tried until these have joined."""

from __future__ import annotations

import logging

from broker.io.tasks import OneAtATime
from broker.metadata.operations.topics import NewTopic
from broker.node.parts.base import NodeBase
from chronik._kafka.errors import ErrorCode, KafkaError

log = logging.getLogger("chronik_cluster")

TIMEOUT_MS = 5_000
RETRY_MS = 3_000


class FirstTopics:
    def __init__(self, base: NodeBase) -> None:
        self._base = base
        self._left = [
            NewTopic(name, partitions, replicas, configs={"cleanup.policy": policy} if policy else {})
            for name, partitions, replicas, policy in base.config.first_topics
        ]
        self._warned: set[tuple[str, ErrorCode]] = set()
        self._attempt = OneAtATime(base.tasks.spawn)
        self._next_ms = 0

    def run(self, now_ms: int) -> None:
        if self._left and now_ms >= self._next_ms:
            self._attempt.maybe_start(self.create)

    async def create(self) -> None:
        """One attempt."""
        base = self._base
        self._left = [topic for topic in self._left if topic.name not in base.image().topics]
        if not self._left:
            return
        try:
            results = [(one.error, one.message) for one in await base.controller.create_topics(self._left, TIMEOUT_MS, False)]
        except KafkaError as error:
            results = [(error.code, error.message)] * len(self._left)
        finally:
            self._next_ms = base.clock.now_ms() + RETRY_MS
        done = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
        failed = [(topic, code, why) for topic, (code, why) in zip(self._left, results, strict=True) if code not in done]
        self._left = [topic for topic, _, _ in failed]
        for topic, code, why in failed:
            if (topic.name, code) not in self._warned:
                self._warned.add((topic.name, code))
                log.warning("topic %s of KAFKA_CREATE_TOPICS is not created yet, and is tried again: %s", topic.name, why or code.name)
