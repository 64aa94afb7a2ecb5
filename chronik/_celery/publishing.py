"""Finds the queues of a message, and stores it in each."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence

from celery import current_app

from chronik._celery.bindings import PRIVATE, Bindings
from chronik._celery.envelope import Envelope, to_record
from chronik._celery.routing import Declared, address, spot
from chronik._celery.settings import Settings
from chronik._celery.writing import Writer
from chronik._kafka.records.reader import Record


class NoQueueError(Exception):
    """A task would be lost, because no queue is bound to its exchange with its routing key."""


def is_for_one_process(queue: str) -> bool:
    """Celery's queues for remote control, its replies, and events. With `control_queue_durable` or `event_queue_durable`, only the name tells."""
    return queue.endswith(".pidbox") or queue.startswith(("celeryev.", f"{current_app.conf.event_queue_prefix}."))


class Publisher:
    """For one thread at a time. `queues` and `kinds`, the types of exchanges: what its connection has declared."""

    def __init__(self, settings: Settings, queues: Mapping[str, Declared], kinds: Mapping[str, str]) -> None:
        self.client = settings.cluster.client()
        self._names = settings.names
        self._queues = queues
        self._kinds = kinds
        self._writer = Writer(self.client, settings.names)
        self.bindings = Bindings(self.client, settings.names, self._writer)

    def close(self) -> None:
        """Ends its connections and threads. The next use makes new ones."""
        self._writer.close()
        self.client.close()

    def publish(self, messages: Sequence[Envelope]) -> None:
        """Raises NoQueueError and ClientError."""
        now_ms = round(1000 * time.time())
        private: list[Record] = []
        spots: list[int] = []
        for message in messages:
            record = to_record(message, now_ms, sys.exception())  # `retry` publishes inside the task's `except`
            queues = self._bound(message) if message.exchange else {self._named(message)}
            for queue in sorted(queues - {PRIVATE}):
                self._writer.write(self._names.topic(queue), [record])
            if PRIVATE in queues:
                private.append(record._replace(key=address(message.exchange, message.routing_key)))
                spots.append(spot(message.exchange, self._kinds.get(message.exchange), message.routing_key))
        if private:
            self._writer.write(self._names.messages, private, spots)

    def _named(self, message: Envelope) -> str:
        """Without an exchange, the routing key is the name of the queue."""
        name = message.routing_key
        declared = self._queues.get(name)
        if declared is not None:
            return name if declared.is_shared(message.is_task) else PRIVATE
        is_shared = message.is_task or self._writer.exists(self._names.topic(name))
        return name if is_shared else PRIVATE

    def _bound(self, message: Envelope) -> set[str]:
        exchange, routing_key = message.exchange, message.routing_key
        queues = self.bindings.queues(exchange, routing_key)
        if not message.is_task:
            queues = {one for one in queues if not is_for_one_process(one)}  # 0.4.0 has stored bindings for them
        for declared in list(self._queues.values()):
            if any(binding.matches(exchange, routing_key) for binding in declared.bindings):
                queues.add(declared.name if declared.is_shared(message.is_task) else PRIVATE)
        may_be_implied = exchange == routing_key and exchange not in self._queues
        if may_be_implied and self._writer.exists(self._names.topic(exchange)):
            queues.add(exchange)
        if not message.is_task:
            return queues | {PRIVATE}
        queues = queues or self.bindings.queues(exchange, routing_key, is_urgent=True)
        if not queues:
            raise NoQueueError(
                f"no queue is bound to the exchange {exchange!r} with the routing key {routing_key!r}, so the task was not stored; "
                "name its queue, or first start a worker that declares one"
            )
        return queues
