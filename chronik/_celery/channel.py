"""A channel of kombu: publishes messages, and hands those of its queues to their consumers."""

from __future__ import annotations

import time
import traceback
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import kombu
from amqp.exceptions import RecoverableConnectionError
from kombu.transport.base import StdChannel

from chronik._celery.bindings import PRIVATE
from chronik._celery.envelope import Envelope, from_record, is_early
from chronik._celery.inboxes import Inbox
from chronik._celery.provisioning import Provisioner, ensure_group, ensure_topic
from chronik._celery.queues import PRIORITIES, Owner, QueueMethods
from chronik._celery.reasons import failure_of
from chronik._celery.routing import FANOUT, TOPIC, Binding, is_implied
from chronik._celery.settings import warn_once
from chronik._celery.started_tasks import StartedTasks
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import SUSPECT_DELIVERY, Job
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Ending, Verdict

PREFETCH_MAX = 1_000
"""In place of 0, which means no limit. The locks of a partition must be enough for several workers."""
GET_S = 5.0
TRANSIENT = 1


class Message(kombu.Message):  # type: ignore[misc]
    """`begin`, if it is not None, is to be called before the task starts. `failure`: why it has failed, as a reason for the broker."""

    begin: Callable[[], None] | None = None
    failure = ""
    job: Job | None = None
    """Only a message of a shared queue has one."""
    on_failure: Callable[[str], None] | None = None
    name_task: Callable[[str, bool], None] | None = None
    """`ShareConsumer.name_task` for its job."""
    drop: Callable[[], None] | None = None
    """It keeps the task from beginning, unless that is too late. The channel calls it if the job is lost."""

    def fail(self) -> None:
        """Tell the broker once that the task has ended with `failure`, whether or not it is acknowledged yet."""
        report = self.on_failure
        self.on_failure = None
        if report is not None:
            report(self.failure)


class _Subscription(NamedTuple):
    """`inbox`: None for a shared queue."""

    queue: str
    callback: Callable[[Message], None]
    no_ack: bool
    inbox: Inbox | None


class Channel(QueueMethods, StdChannel):  # type: ignore[misc]
    """`_unsettled`: for each delivery tag, the function that takes its verdict, or None to give it back.

    `_getters`: the consumers of `basic_get`, by queue.
    `on_last_delivery`: gets a task that has used up its attempts, in place of its consumer. Celery's worker sets it.
    Then the leaders count only calls that fail or crash, and the channel applies the group's limit (docs/adr/0136).
    """

    def __init__(self, transport: Owner, channel_id: int) -> None:
        self.connection = transport
        self.channel_id = channel_id
        self.events: defaultdict[str, set[Callable[..., None]]] = defaultdict(set)
        self.on_last_delivery: Callable[[Message], None] | None = None
        self._tags = count(1)
        self._prefetch = PREFETCH_MAX
        self._is_flowing = True
        self.reset()

    def reset(self) -> None:
        """Drop all consumers without a word to the cluster. The child of a fork does that."""
        self._subscriptions: dict[str, _Subscription] = {}
        self._by_topic: dict[str, _Subscription] = {}
        self._unsettled: dict[int, Callable[[Verdict | None], None]] = {}
        self._messages: dict[Job, Message] = {}
        """It has the unsettled messages of shared queues."""
        self._consumer: ShareConsumer | None = None
        self.started: StartedTasks | None = None
        """Only the channel of Celery's worker has such tasks."""
        self._provisioner: Provisioner | None = None
        self._getters: dict[str, ShareConsumer] = {}

    @property
    def member(self) -> str | None:
        """Its name in the group."""
        return None if self._consumer is None else self._consumer.member

    def held(self) -> list[Message]:
        """Return the unsettled messages of shared queues."""
        return list(self._messages.values())

    def close(self) -> None:
        """Messages that are not acknowledged go back to their queues."""
        if self.closed:
            return
        link = self.link
        for tag in list(self._subscriptions):
            self.basic_cancel(tag)
        if self.on_last_delivery is not None:
            self._settle_all(None)
        if self.started is not None:
            self.started.end_all()
        for consumer in filter(None, (self._consumer, *self._getters.values())):
            link.close_consumer(consumer)
        if self.started is not None:
            self.started.close()
        self.reset()
        self.transport.close_channel(self)
        self.connection = None

    # Publishing

    def prepare_message(
        self,
        body: bytes | str,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> Envelope:
        if priority:
            warn_once(PRIORITIES)
        return Envelope(body, content_type, content_encoding, headers or {}, {**(properties or {}), "priority": priority or 0})

    def basic_publish(self, message: Envelope, exchange: str | None = "", routing_key: str | None = "", mandatory: bool = False, **_: Any) -> None:
        """Returns when a majority of the replicas has the message on disk. Only events are sent in the background."""
        if mandatory and not message.is_task:
            warn_once("Chronik returns no message, so `mandatory` and `on_return` have no effect; a task without a queue raises an error")
        message.exchange = exchange or ""
        message.routing_key = routing_key or ""
        if isinstance(message.properties.get("reply_to"), kombu.Queue):
            message.properties["reply_to"] = message.properties["reply_to"].name
        is_transient = message.properties.get("delivery_mode") == TRANSIENT
        if is_transient and self.transport.kinds.get(message.exchange) == TOPIC and not message.is_task:
            self.link.events.send(message)
            return
        with self.link.publisher() as publisher:
            publisher.publish([message])

    # Consumers

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count or PREFETCH_MAX
        self._limit()

    def flow(self, active: bool) -> None:
        """Pause or resume the deliveries of this channel."""
        self._is_flowing = active
        self._limit()
        self.link.wakeup.set()

    def _limit(self) -> None:
        if self._consumer is not None:
            self._consumer.limit(self._prefetch if self._is_flowing else 0)

    def basic_consume(self, queue: str, no_ack: bool, callback: Callable[[Message], None], consumer_tag: str = "", **_: Any) -> str:
        link, declared = self.link, self.declared(queue)
        has_tasks = not no_ack
        inbox = None
        with link.publisher() as publisher:
            if declared.is_shared(has_tasks):
                ensure_topic(publisher.client, link.settings.names, link.settings.names.topic(queue))
                if not self._by_topic:
                    ensure_group(publisher.client, link.settings.names)
            else:
                inbox = link.inboxes.open(link.settings, queue, publisher.client)
                for binding in declared.bindings:
                    inbox.bind(publisher.client, binding)  # an earlier consumer may have taken the inbox with it
            if declared.may_be_private and has_tasks:
                for binding in declared.bindings:
                    if inbox is not None:
                        publisher.bindings.add(PRIVATE, Binding(binding.exchange, FANOUT, ""))
                    elif not is_implied(queue, binding):
                        publisher.bindings.add(queue, binding)
        tag = consumer_tag or f"chronik-{next(self._tags)}"
        self._subscriptions[tag] = _Subscription(queue, callback, no_ack, inbox)
        if inbox is None:
            self._subscribe()
        else:
            inbox.listen(link.wakeup.set)
        return tag

    def basic_cancel(self, consumer_tag: str, **_: Any) -> None:
        if self.closed:
            return
        link = self.link
        subscription = self._subscriptions.pop(consumer_tag, None)
        if subscription is None:
            return
        if subscription.inbox is None:
            self._subscribe()
            return
        subscription.inbox.stop_listening(link.wakeup.set)
        if not subscription.inbox.has_listeners:
            link.inboxes.delete(link.settings, subscription.queue)

    def _subscribe(self) -> None:
        names = self.link.settings.names
        self._by_topic = {names.topic(one.queue): one for one in self._subscriptions.values() if one.inbox is None}
        if self._consumer is None:
            self._provisioner = Provisioner(names)
            counts_calls = self.on_last_delivery is not None
            if counts_calls:
                with self.link.publisher() as publisher:
                    self._provisioner.read_limit(publisher.client)
            self._consumer = self.link.open_consumer(self._provisioner)
            if counts_calls:
                self._consumer.count_calls(SUSPECT_DELIVERY, 0, are_reported=True)
                self._consumer.report_losses()
                self.started = StartedTasks(self._consumer, self.link.settings)
            self._limit()
        self._consumer.subscribe(self._by_topic)

    def deliver(self) -> bool:
        """Hand one message to its consumer. Remote control comes before tasks. Returns whether there was one."""
        if not self._is_flowing:
            return False
        for subscription in self._subscriptions.values():
            inbox = subscription.inbox
            if inbox is not None and inbox.waiting:
                subscription.callback(self._from_inbox(inbox, subscription.queue, subscription.no_ack))
                return True
        if self._consumer is None:
            return False
        lost = self._consumer.take_lost()
        if lost is not None:
            self._notice_loss(self._consumer, lost)
            return True
        job = self._consumer.take()
        if job is not None:
            self._deliver_job(job)
        return job is not None

    def _notice_loss(self, consumer: ShareConsumer, job: Job) -> None:
        """A cancelled task that was only fetched ahead goes to the worker, too, which then revokes it."""
        message = self._messages.get(job)
        subscription = self._by_topic.get(job.source.topic)
        if job.is_started and self.started is not None:
            self.started.notice_refusal(job)
        elif message is not None and message.drop is not None:
            message.drop()
        elif message is None and job.is_cancelled and job.verdict.keeps_lock and subscription is not None and not subscription.no_ack:
            subscription.callback(self._from_job(consumer, job, subscription.queue, no_ack=False))

    def _deliver_job(self, job: Job) -> None:
        assert self._consumer is not None and self._provisioner is not None
        if job.ending != Ending.UNKNOWN and self._provisioner.is_beyond_limit(job.delivery):
            self._consumer.settle(job, Verdict.REJECT, reason="it has used up its attempts, and no worker has reported that to its caller")
            return
        subscription = self._by_topic[job.source.topic]
        message = self._from_job(self._consumer, job, subscription.queue, subscription.no_ack)
        is_last = not subscription.no_ack and self._provisioner.is_last(job.delivery)
        callback = self.on_last_delivery if is_last and self.on_last_delivery is not None else subscription.callback
        try:
            callback(message)
        except Exception as error:  # a message that Celery cannot even read ends its worker, and must become a dead letter, too
            message.failure = failure_of(message.headers.get("task"), error, traceback.format_exc())
            if message.begin is not None:
                message.begin()
            raise

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Message | None:
        link = self.link
        inbox = link.inboxes.find(link.settings, queue)
        if inbox is None:
            return self._get_job(queue, no_ack)
        with link.publisher() as publisher:
            inbox.catch_up(publisher.client)
        return self._from_inbox(inbox, queue, no_ack) if inbox.waiting else None

    def _get_job(self, queue: str, no_ack: bool) -> Message | None:
        """The queue may have only tasks that are delayed or with others, so the wait has a limit."""
        link = self.link
        if queue not in self._getters:
            self._getters[queue] = link.open_consumer(Provisioner(link.settings.names))
        consumer = self._getters[queue]
        if self.count_messages(queue, only_due=False) <= consumer.taken_count:
            return None
        consumer.subscribe([link.settings.names.topic(queue)])
        consumer.limit(consumer.taken_count + 1)
        end_s = time.monotonic() + GET_S
        job = consumer.take()
        while job is None and time.monotonic() < end_s:
            link.wakeup.wait(max(end_s - time.monotonic(), 0))
            job = consumer.take()
        consumer.limit(0)
        link.wakeup.set()  # the other consumers of this connection may have missed it
        return None if job is None else self._from_job(consumer, job, queue, no_ack)

    # Messages

    def _from_job(self, consumer: ShareConsumer, job: Job, queue: str, no_ack: bool) -> Message:
        message = self.message_of(job.record, queue, is_redelivered=job.delivery > 1 or job.ending > Ending.NONE)
        if message.headers.get("eta") and is_early(job.record, round(1000 * time.time())):
            message.headers["eta"] = None  # otherwise the worker would wait for it
        if no_ack:
            consumer.settle(job, Verdict.ACCEPT)
            return message

        def settle(verdict: Verdict | None) -> None:
            self._messages.pop(job, None)
            if verdict is None:
                consumer.settle(job, Verdict.RELEASE, reason=message.failure, counts=bool(message.failure))
            else:
                consumer.settle(job, verdict, reason=None if verdict == Verdict.ACCEPT else message.failure)

        self._unsettled[message.delivery_tag] = settle
        self._messages[job] = message
        message.job = job
        message.on_failure = partial(consumer.fail, job)
        message.name_task = partial(consumer.name_task, job)
        if job.needs_begin:
            message.begin = lambda: consumer.begin(job)
        return message

    def _from_inbox(self, inbox: Inbox, queue: str, no_ack: bool) -> Message:
        record = inbox.waiting.popleft()
        message = self.message_of(record, queue, is_redelivered=False)
        wakeup = self.link.wakeup

        def settle(verdict: Verdict | None) -> None:
            if verdict == Verdict.RELEASE:
                inbox.waiting.appendleft(record)
                wakeup.set()

        if not no_ack:
            self._unsettled[message.delivery_tag] = settle
        return message

    def message_of(self, record: Record, queue: str, is_redelivered: bool) -> Message:
        found = from_record(record, queue)
        delivery_info = {"exchange": found.exchange, "routing_key": found.routing_key, "redelivered": is_redelivered}
        return Message(
            found.body,
            delivery_tag=next(self._tags),
            content_type=found.content_type,
            content_encoding=found.content_encoding,
            delivery_info=delivery_info,
            properties=found.properties,
            headers=found.headers,
            channel=self,
        )

    def start(self, message: Message, end_at_close: Callable[[], None]) -> StartedTasks | None:
        """Take the place of the early acknowledgement, which then has no effect. Returns who ends the task, or None if the broker cannot keep it."""
        job = message.job
        started = self.started
        if started is None or job is None or not job.may_start or job.is_lost:
            return None
        if self._unsettled.pop(message.delivery_tag, None) is None:
            return None
        self._messages.pop(job, None)
        started.add(job, end_at_close)
        return started

    def give_back(self, message: Message) -> None:
        """Return a task that has not begun, at no cost to its attempts."""
        settle = self._unsettled.pop(message.delivery_tag, None)
        if settle is not None:
            settle(None)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        for tag in [one for one in self._unsettled if one <= delivery_tag] if multiple else [delivery_tag]:
            self._settle(tag, Verdict.ACCEPT)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue`, a task becomes a dead letter."""
        self._settle(delivery_tag, Verdict.RELEASE if requeue else Verdict.REJECT)

    def basic_recover(self, requeue: bool = False) -> None:
        self._settle_all(Verdict.RELEASE)

    def _settle_all(self, verdict: Verdict | None) -> None:
        for tag in list(self._unsettled):
            self._settle(tag, verdict)

    def _settle(self, tag: int, verdict: Verdict | None) -> None:
        if self.closed:
            raise RecoverableConnectionError("the channel is closed, and the message has gone back to its queue")
        settle = self._unsettled.pop(tag, None)
        if settle is not None:
            settle(verdict)
