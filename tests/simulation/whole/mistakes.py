"""An operator who deletes topics by mistake, and restores them after others have used their names."""

from __future__ import annotations

from typing import Any

from broker.metadata.operations.operations import ConfigChange, RestoreTopic, SetConfigs
from broker.settings.broker import KEEP_DELETED
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.clients import Producer
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.operator import Operator
from tests.simulation.whole.process import Process

MISTAKES = ("remade", "both")


class Mistakes(Operator):
    """At most one node is down at a time."""

    def run(self) -> None:
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 2)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            self._keep(3_600_000)
            self.kill_until_us = self.scheduler.now_us + 100 * SECOND_US
            self._kill_sometimes()
            for _ in range(3):
                self._make_mistakes()
            self.kill_until_us = 0
            self._keep(0)
            self._wait("the data of the others to be deleted", lambda: not self._image().trash and not self._image().deleting)
            cluster._heal()
            cluster.check_records()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _make_mistakes(self) -> None:
        """Delete topics, make new ones of the same names, delete these too, and restore the first ones."""
        cluster = self.cluster
        before = {name: self._delete(name) for name in MISTAKES}
        for name in MISTAKES:
            cluster.administrator.create(name, 2)
        self._wait("new topics", lambda: all(name in cluster.topics for name in MISTAKES))
        self._pause()
        for name in MISTAKES:
            self._delete(name)
            self._pause()
            self._restore(name, before[name])
        batches = {one: one.batches for name in MISTAKES for one in cluster.topics[name]}
        self._wait("the restored producers", lambda: all(one.batches > count + 2 for one, count in batches.items()))

    def _pause(self) -> None:
        self.scheduler.run_until(self.scheduler.now_us + self.random.randrange(3 * SECOND_US))

    def _ask(self, operation: Any, done: Any) -> None:
        """Repeat the operation until `done()`."""

        async def work(process: Process) -> Any:
            return await process.node.base.controller.submit(operation, 5_000)  # type: ignore[union-attr]

        def answered(result: Any) -> None:
            if not done():
                assert not isinstance(result, KafkaError) or result.code in (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), (
                    result
                )
                self.scheduler.at(SECOND_US // 2, lambda: self._ask(operation, done))

        self.cluster.administrator.ask(work, answered)

    def _keep(self, keep_ms: int) -> None:
        def done() -> bool:
            return self._image().broker_configs.get(-1, {}).get(KEEP_DELETED) == str(keep_ms)

        self._ask(SetConfigs(4, "", (ConfigChange(KEEP_DELETED, str(keep_ms)),)), done)
        self._wait("the setting", lambda: done() and all(one.image.broker_configs == self._image().broker_configs for one in self._serving()))

    def _serving(self) -> list[Process]:
        return [process for process in self.cluster.nodes.values() if process.serving]

    def _delete(self, name: str) -> list[Producer]:
        """Delete a topic in which every partition has records. Returns its producers, which stop."""
        producers = self.cluster.topics[name]
        self._wait("records", lambda: all(one.batches > 1 for one in producers))
        topic_id = self.cluster.forget(name)
        self.cluster.administrator.delete(name, topic_id, lambda: None)
        self._wait("the deletion", lambda: topic_id in self._image().trash)
        return producers

    def _restore(self, name: str, producers: list[Producer]) -> None:
        topic_id = producers[0].topic_id

        def done() -> bool:
            return topic_id in self._image().topics_by_id

        self._ask(RestoreTopic(name, topic_id), done)
        self._wait("the restored topic", done)
        self.cluster.deleted.discard(topic_id)
        self.cluster.topics[name] = producers
        for producer in producers:
            producer.resume()
