"""Declares, binds, counts, purges and deletes the queues of one connection. The methods have the names and arguments of kombu's channels."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, partial
from typing import Any, Protocol
from uuid import uuid4

import kombu
from amqp.exceptions import ChannelError, NotFound, RecoverableConnectionError
from kombu.transport.base import to_rabbitmq_queue_arguments

from chronik._celery.link import Link
from chronik._celery.provisioning import ensure_topic
from chronik._celery.publishing import is_for_one_process
from chronik._celery.routing import DIRECT, FANOUT, TOPIC, Binding, Declared, is_implied
from chronik._celery.settings import warn_once
from chronik._jobs.client.provisioning import find_topic
from chronik._kafka.client.administration import partitions, share_groups, topics
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ignoring
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode

PRIORITIES = "Chronik ignores the priorities of tasks, because a queue is a log; give urgent tasks a queue of their own"
_MET_ARGUMENTS = ("x-queue-type", "x-ha-policy")
"""They ask RabbitMQ for replicas."""


class Owner(Protocol):
    """The transport of a channel. `queues` and `kinds`, the types of exchanges: what its channels have declared."""

    queues: dict[str, Declared]
    kinds: dict[str, str]
    client: Any

    @property
    def link(self) -> Link: ...

    def close_channel(self, channel: Any) -> None: ...


class QueueState:
    """The result of `queue_declare`, like py-amqp's tuple. The counts cost requests, so they are found when somebody asks."""

    def __init__(self, queue: str, count_messages: Callable[[], int], count_consumers: Callable[[], int]) -> None:
        self.queue = queue
        self._count_messages = count_messages
        self._count_consumers = count_consumers

    @cached_property
    def message_count(self) -> int:
        return self._count_messages()

    @cached_property
    def consumer_count(self) -> int:
        return self._count_consumers()

    def __getitem__(self, place: int) -> Any:
        return getattr(self, ("queue", "message_count", "consumer_count")[place])

    def __iter__(self) -> Iterator[Any]:
        return iter((self.queue, self.message_count, self.consumer_count))


class QueueMethods:
    """A part of `Channel`. `connection` is None once it is closed: only then does kombu replace a channel."""

    connection: Owner | None

    @property
    def closed(self) -> bool:
        return self.connection is None

    @property
    def transport(self) -> Owner:
        if self.connection is None:
            raise RecoverableConnectionError("the channel is closed")
        return self.connection

    @property
    def link(self) -> Link:
        return self.transport.link

    def declared(self, queue: str) -> Declared:
        return self.transport.queues.get(queue) or Declared(queue)

    # Exchanges

    def exchange_declare(self, exchange: str, type: str | None = DIRECT, passive: bool = False, **_: Any) -> None:
        if type not in (None, DIRECT, TOPIC, FANOUT):
            raise ChannelError(f"the exchange {exchange!r} has the type {type!r}; with Chronik, use {DIRECT}, {TOPIC} or {FANOUT}")
        if not passive:
            self.transport.kinds[exchange] = type or DIRECT

    def exchange_delete(self, exchange: str, **_: Any) -> None:
        for declared in self.transport.queues.values():
            for binding in [one for one in declared.bindings if one.exchange == exchange]:
                self.queue_unbind(declared.name, exchange, binding.pattern)
        self.transport.kinds.pop(exchange, None)

    def exchange_bind(self, destination: str, source: str = "", **_: Any) -> None:
        raise ChannelError(f"Chronik cannot bind the exchange {destination!r} to the exchange {source!r}; bind its queues to {source!r} instead")

    def exchange_unbind(self, destination: str, source: str = "", **_: Any) -> None:
        """There is no such binding, which is no error in AMQP either."""

    # Queues

    def prepare_queue_arguments(self, arguments: Mapping[str, Any], **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(
        self,
        queue: str = "",
        passive: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Mapping[str, Any] | None = None,
        **_: Any,
    ) -> QueueState:
        queue = queue or f"amq.gen-{uuid4()}"
        link, names = self.link, self.link.settings.names
        declared = Declared(queue, exclusive, auto_delete or is_for_one_process(queue))
        with link.publisher() as publisher:
            if passive:
                exists = link.inboxes.find(link.settings, queue) or find_topic(publisher.client, names.topic(queue))
                if not exists:
                    raise NotFound(f"NOT_FOUND - no queue {queue!r}: there is no topic {names.topic(queue)}", reply_code=404)
            elif declared.may_be_private:
                link.inboxes.open(link.settings, queue, publisher.client)
            else:
                _warn_of(arguments or {})
                ensure_topic(publisher.client, names, names.topic(queue))
        if not passive:
            self.transport.queues.setdefault(queue, declared)
        return QueueState(queue, partial(self.count_messages, queue), partial(self._count_consumers, queue))

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        link, declared = self.link, self.declared(queue)
        binding = self._binding(exchange, routing_key)
        with link.publisher() as publisher:
            if declared.may_be_private:
                link.inboxes.open(link.settings, queue, publisher.client).bind(publisher.client, binding)
            elif not is_implied(queue, binding):
                publisher.bindings.add(queue, binding)
        declared.bindings |= {binding}

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        link, binding = self.link, self._binding(exchange, routing_key)
        self.declared(queue).bindings -= {binding}
        inbox = link.inboxes.find(link.settings, queue)
        if inbox is not None:
            inbox.unbind(binding)
        with link.publisher() as publisher:
            publisher.bindings.remove(queue, binding)

    def queue_purge(self, queue: str, **_: Any) -> int:
        """Deletes delayed tasks, too. Those that workers already have still run."""
        link = self.link
        topic = link.settings.names.topic(queue)
        inbox = link.inboxes.find(link.settings, queue)
        count = 0
        if inbox is not None:
            count = len(inbox.waiting)
            inbox.waiting.clear()
        with link.publisher() as publisher:
            ends = _offsets(publisher.client, topic, LATEST)
            if ends:
                count += self._count_tasks(publisher.client, topic, ends, only_due=False)
                partitions.delete_records(publisher.client, topic, {number: end for (_, number), end in ends.items()})
        return count

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if (if_empty and self.count_messages(queue, only_due=False)) or (if_unused and self._count_consumers(queue)):
            return
        link = self.link
        is_private = not self.declared(queue).is_shared(has_tasks=True)
        self._forget(queue)
        if is_private:
            return
        topic = link.settings.names.topic(queue)
        with link.publisher() as publisher:
            publisher.bindings.remove(queue)
            if find_topic(publisher.client, topic) is not None:
                topics.delete(publisher.client, [topic])

    def after_reply_message_received(self, queue: str) -> None:
        self._forget(queue)

    def _forget(self, queue: str) -> None:
        """Remove the queue from this process. kombu must forget a durable one, too, or it would not declare it before the next command."""
        self.transport.client.declared_entities.discard(hash(kombu.Queue(queue)))
        self.transport.queues.pop(queue, None)
        self.link.inboxes.delete(self.link.settings, queue)

    def count_messages(self, queue: str, only_due: bool = True) -> int:
        """Those that wait for a worker, as with Redis and RabbitMQ. Nodes before 0.5.0 also count those that are delayed or with a worker."""
        link = self.link
        inbox = link.inboxes.find(link.settings, queue)
        count = 0 if inbox is None else len(inbox.waiting)
        if not self.declared(queue).is_shared(has_tasks=True):
            return count
        topic = link.settings.names.topic(queue)
        with link.publisher() as publisher:
            return count + self._count_tasks(publisher.client, topic, _offsets(publisher.client, topic, LATEST), only_due)

    def _count_tasks(self, client: Client, topic: str, ends: Mapping[TopicPartition, int], only_due: bool) -> int:
        if not ends:
            return 0
        positions = {}
        with ignoring(ErrorCode.GROUP_ID_NOT_FOUND):
            positions = share_groups.positions(client, self.link.settings.names.group)
        starts = _offsets(client, topic, EARLIEST) if ends.keys() - positions.keys() else {}
        counts = {tp: one.due if only_due and one.due is not None else one.lag or 0 for tp, one in positions.items()}
        return sum(counts[tp] if tp in counts else end - starts[tp] for tp, end in ends.items())

    def _count_consumers(self, queue: str) -> int:
        link = self.link
        if not self.declared(queue).is_shared(has_tasks=True):
            return 0
        topic = link.settings.names.topic(queue)
        with link.publisher() as publisher:
            if find_topic(publisher.client, topic) is None:
                return 0
            group = describe_members(publisher.client, link.settings.names.group) or {"members": []}
        return sum(any(place["topic"] == topic for place in member["assignment"]) for member in group["members"])

    def _binding(self, exchange: str, routing_key: str) -> Binding:
        kind = self.transport.kinds.get(exchange, DIRECT)
        return Binding(exchange, kind, "" if kind == FANOUT else routing_key or "")


def _offsets(client: Client, topic: str, which: int) -> dict[TopicPartition, int]:
    """Empty for a topic that does not exist."""
    found = find_topic(client, topic)
    return {} if found is None else list_offsets(client, {(topic, one.partition_index): which for one in found.partitions})


def _warn_of(arguments: Mapping[str, Any]) -> None:
    for name in arguments.keys() - set(_MET_ARGUMENTS):
        warn_once(PRIORITIES if name == "x-max-priority" else f"Chronik ignores the argument {name!r} of queues; remove it")
