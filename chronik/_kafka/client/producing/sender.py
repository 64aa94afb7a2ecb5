"""The threads of a producer: one for each leader, and one that reads metadata and ends overdue deliveries.

Each has a client of its own, and holds the lock only between requests. So a silent broker or a topic without a leader holds up no other.
A thread starts when it has work, and ends when it has had none for `IDLE_S`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from chronik._clock import monotonic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.client.errors import Cause, ClientError, InvalidResponseError, LeaderRefusedError, RefusedError, refusal
from chronik._kafka.client.producing.clocks import maybe_check_clock
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.identity import Epochs, Identity
from chronik._kafka.client.producing.options import ProducerOptions
from chronik._kafka.client.producing.partition_queue import Batch, PartitionQueue, size_of
from chronik._kafka.client.producing.request import EncodedBatch, produce
from chronik._kafka.client.producing.topic_queue import DOUBT_S, TopicQueue
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.produce import PartitionProduceResponse
from chronik._kafka.records.builder import build_batch
from chronik._kafka.security.rights import Needs, for_producer_id, on_topic

REQUEST_BYTES = 8 << 20
"""No further batch is added to a request of this size."""
TICK_S = 0.5
IDLE_S = 300.0
"""Brokers close an idle connection after ten minutes."""
DELIVERY_BYTES = 1024
"""The memory of a delivery, besides its records."""

Outcome = int | Exception
"""The base offset of a batch, or why it was not acknowledged."""


class _Worker(NamedTuple):
    thread: threading.Thread
    has_work: threading.Condition


class Sender:
    """The queues and threads of one producer in one process.

    Any thread may call the methods. The lock is reentrant, because the garbage collector may close a producer at any time.

    `_busy`: the topics that may have deliveries. `_workers`: by node id; None is the one for metadata.
    `_asked_s`: when the present request of each leader's thread began.
    """

    def __init__(self, client: Client, codec: int, creates_topics: bool, is_idempotent: bool, options: ProducerOptions) -> None:
        self._client = client
        self._codec = codec
        self._creates_topics = creates_topics
        self._options = options
        self._waiting_bytes = 0
        self._epochs = Epochs(is_idempotent)
        self._lock = threading.RLock()
        self._topics: dict[str, TopicQueue] = {}
        self._busy: dict[str, TopicQueue] = {}
        self._workers: dict[int | None, _Worker] = {}
        self._asked_s: dict[int, float] = {}
        self._is_closed = False

    def add(self, delivery: Delivery) -> None:
        with self._lock:
            if self._is_closed:
                raise ClientError("the producer is closed")
            if None not in self._workers:
                self._wake(None)
            if self._options.buffer_bytes is not None:
                self._reserve(delivery, self._options.buffer_bytes)
            now_s = monotonic()
            name = delivery.topic
            if name not in self._topics:
                self._topics[name] = TopicQueue(name, self._needs_for(name))
            topic = self._topics[name]
            self._busy[name] = topic
            has_id = self._epochs.upcoming is not None
            topic.add(delivery, self._client.cache.topic(name, now_s) if has_id else None, now_s)
            self._dispatch(topic, now_s)

    def give_up(self, delivery: Delivery) -> None:
        with self._lock:
            if delivery.topic in self._busy:
                self._busy[delivery.topic].give_up(lambda one: one is delivery)

    def give_up_overdue(self) -> None:
        with self._lock:
            for topic in self._busy.values():
                topic.give_up_overdue(monotonic())

    def close(self) -> list[threading.Thread]:
        """Fail the remaining deliveries. Returns the threads, each of which ends after its present request."""
        with self._lock:
            self._is_closed = True
            for topic in self._busy.values():
                topic.give_up(lambda _: True, ClientError("the producer was closed before the records were acknowledged"))
            for worker in self._workers.values():
                worker.has_work.notify()
            return [worker.thread for worker in self._workers.values()]

    def _reserve(self, delivery: Delivery, buffer_bytes: int) -> None:
        delivery.size_bytes = DELIVERY_BYTES + sum(map(size_of, delivery.records))
        if self._waiting_bytes and self._waiting_bytes + delivery.size_bytes > buffer_bytes:
            raise ClientError(f"write records to {delivery.topic}: {buffer_bytes >> 20} MiB of records are waiting already", Cause.BUFFER_FULL)
        self._waiting_bytes += delivery.size_bytes
        delivery.listeners.append(self._free)

    def _free(self, delivery: Delivery) -> None:
        self._waiting_bytes -= delivery.size_bytes

    # Threads

    def _dispatch(self, topic: TopicQueue, now_s: float) -> None:
        """Wake the threads that a change of `topic` has given work."""
        for node in {leader for leader, _ in topic.due()}:
            self._wake(node)
        if topic.plan_refresh(now_s):
            self._wake(None)

    def _wake(self, node: int | None) -> None:
        if node in self._workers:
            self._workers[node].has_work.notify()
            return
        worker = _Worker(threading.Thread(target=self._run, args=(node,), name="kafka-producer", daemon=True), threading.Condition(self._lock))
        self._workers[node] = worker
        try:
            worker.thread.start()
        except RuntimeError:
            del self._workers[node]
            raise

    def _run(self, node: int | None) -> None:
        worker = self._workers[node]
        try:
            with self._client.another() as client:
                if node is None:
                    self._follow_metadata(client)
                else:
                    self._serve(node, client)
        finally:
            with self._lock:
                if self._workers.get(node) is worker:  # it has failed; the next delivery starts another
                    del self._workers[node]

    # The thread of a leader

    def _serve(self, node: int, client: Client) -> None:
        while batches := self._wait_for_batches(node):
            outcomes = self._send(client, node, batches)
            with self._lock:
                del self._asked_s[node]
                self._conclude(node, batches, outcomes)

    def _wait_for_batches(self, node: int) -> dict[PartitionQueue, Batch]:
        """Without batches, the thread has ended for the others."""
        with self._lock:
            batches = self._workers[node].has_work.wait_for(lambda: self._is_closed or self._take(node), IDLE_S)
            if isinstance(batches, dict) and batches:
                self._asked_s[node] = monotonic()
                return batches
            del self._workers[node]
            return {}

    def _take(self, node: int) -> dict[PartitionQueue, Batch]:
        """One batch of each partition that `node` leads, with all records that have arrived."""
        batches: dict[PartitionQueue, Batch] = {}
        size_bytes = 0
        now_s = monotonic()
        self._epochs.check_cluster(self._client.cluster_id)
        due = [queue for topic in self._busy.values() for leader, queue in topic.due() if leader == node]
        for queue in sorted(due, key=lambda one: one.sent_s):
            batch = queue.take(node, self._epochs.take, now_s)
            if batch is None:
                self._wake(None)
                continue
            batches[queue] = batch
            size_bytes += batch.size_bytes
            if size_bytes >= REQUEST_BYTES:
                break
        return batches

    def _send(self, client: Client, node: int, batches: Mapping[PartitionQueue, Batch]) -> dict[PartitionQueue, Outcome]:
        outcomes: dict[PartitionQueue, Outcome] = {}
        encoded: dict[PartitionQueue, EncodedBatch] = {}
        for queue, batch in batches.items():
            try:
                batch.data = batch.data or bytes(self._encode(batch))
                encoded[queue] = EncodedBatch(queue.topic_id, batch.data)
            except Exception as error:  # noqa: BLE001 - the caller whose record is wrong gets it
                outcomes[queue] = error
        try:
            results = produce(client, node, {queue.tp: one for queue, one in encoded.items()}) if encoded else {}
        except Exception as error:  # noqa: BLE001 - the callers get it
            return outcomes | dict.fromkeys(encoded, error)
        return outcomes | {queue: _outcome(self._client.access, queue, results.get(queue.tp)) for queue in encoded}

    def _encode(self, batch: Batch) -> bytearray:
        packed = batch.packed
        return build_batch(batch.records, self._codec, batch.identity) if packed is None else packed.batch(batch.identity)

    def _conclude(self, node: int, batches: Mapping[PartitionQueue, Batch], outcomes: Mapping[PartitionQueue, Outcome]) -> None:
        now_s = monotonic()
        for queue, outcome in outcomes.items():
            if isinstance(outcome, Exception):
                queue.refuse(batches[queue], node, outcome)
            else:
                queue.acknowledge(batches[queue], outcome, now_s)
        for name in {queue.tp[0] for queue in batches} & self._busy.keys():
            topic = self._busy[name]
            topic.note_progress()
            if topic.is_idle:
                del self._busy[name]
            else:
                self._dispatch(topic, now_s)

    # The thread for metadata

    def _follow_metadata(self, client: Client) -> None:
        while topics := self._wait_for_topics():
            asked_s = monotonic()
            found = self._read_metadata(client, [topic.name for topic in topics])
            try:
                restored = self._restored(client, topics, found)
            except Exception as error:  # noqa: BLE001 - the callers get it
                found = error
                restored = []
            outlasts_outage = self._options.outlasts_outage and client.cluster_id is not None
            with self._lock:
                for topic in topics:
                    result = found if isinstance(found, Exception) else found[topic.name]
                    if topic.is_replaced_by(result):
                        self._epochs.reset_producer_id()  # the whole cluster may be new, with the same configured id
                    topic.refresh(result, asked_s, outlasts_outage, topic in restored)
                    self._dispatch(topic, monotonic())

    def _restored(self, client: Client, topics: list[TopicQueue], found: Mapping[str, TopicMetadata | Exception] | Exception) -> list[TopicQueue]:
        """The topics that a restore has replaced while a batch was in doubt. Only then does the former topic still exist."""
        if isinstance(found, Exception):
            return []
        with self._lock:
            former_ids = {topic: topic.doubtful_topic_id() for topic in topics if topic.is_replaced_by(found[topic.name])}
        existing = client.topics_by_id([one for one in former_ids.values() if one is not None])
        return [topic for topic, topic_id in former_ids.items() if topic_id in existing]

    def _wait_for_topics(self) -> list[TopicQueue]:
        """The topics that want newer metadata. Without any, the thread has ended for the others."""
        with self._lock:
            while self._topics and not self._is_closed:
                now_s = monotonic()
                self._review(now_s)
                due = [topic for topic in self._busy.values() if topic.refresh_at_s <= now_s]
                if due:
                    return due
                wake_at_s = min((topic.refresh_at_s for topic in self._busy.values()), default=now_s + TICK_S)
                self._workers[None].has_work.wait(min(wake_at_s - now_s, TICK_S))
            del self._workers[None]
            self._epochs.reset_producer_id()
            return []

    def _review(self, now_s: float) -> None:
        """End overdue deliveries, doubt silent leaders, and forget unused topics."""
        late = {node for node, asked_s in self._asked_s.items() if now_s - asked_s > DOUBT_S}
        for name, topic in list(self._busy.items()):
            topic.give_up_overdue(now_s)
            topic.doubt_leaders(late)
            topic.plan_refresh(now_s)
            if topic.is_idle:
                del self._busy[name]
        self._topics = {name: topic for name, topic in self._topics.items() if name in self._busy or now_s - topic.used_s < IDLE_S}

    def _needs_for(self, topic: str) -> Needs:
        """A broker also refuses to describe a missing topic that it was asked to create, if the user may not create it."""
        right = on_topic(topic, "write", "create") if self._creates_topics else on_topic(topic, "write")
        return self._client.access.needs(right)

    def _read_metadata(self, client: Client, names: list[str]) -> Mapping[str, TopicMetadata | Exception] | Exception:
        """Also gets a producer id if one is needed. A topic that is missing or forbidden says more than a refused id."""
        try:
            found = client.snapshot(names, create=self._creates_topics).topics
            if found.keys() != set(names):
                raise InvalidResponseError("a broker has described other topics than it was asked for")
            has_usable_topic = any(not topic.error_code for topic in found.values())
            if has_usable_topic:
                maybe_check_clock(client)
            if has_usable_topic and self._epochs.upcoming is None:
                self._epochs.begin(self._new_identity(client, found.values()), client.cluster_id)
        except Exception as error:  # noqa: BLE001 - the callers get it
            return error
        return {name: self._maybe_create(client, topic) for name, topic in found.items()}

    def _new_identity(self, client: Client, topics: Iterable[TopicMetadata]) -> Identity:
        """A broker refuses a producer id to a user who may write no topic, so the refusal names the right to write these."""
        try:
            return self._options.new_identity(client)
        except RefusedError as error:
            if error.code != ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                raise
            rights = [for_producer_id(topic.name) for topic in topics if not topic.error_code]
            raise RefusedError(error.what, error.code, error.message, needs=client.access.needs(*rights)) from None

    def _maybe_create(self, client: Client, topic: TopicMetadata) -> TopicMetadata | Exception:
        """A topic that was requested has no leader yet."""
        if self._options.create_topic is None or topic.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            return topic
        try:
            self._options.create_topic(client, topic.name)
        except Exception as error:  # noqa: BLE001 - the callers get it
            return error
        return RefusedError(f"topic {topic.name}", ErrorCode.LEADER_NOT_AVAILABLE)


def _outcome(access: Access, queue: PartitionQueue, result: PartitionProduceResponse | None) -> Outcome:
    if result is None:
        return InvalidResponseError(f"a broker has not said whether it has written the records of {queue.tp[0]}-{queue.tp[1]}")
    if result.error_code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
        return result.base_offset
    needs = access.needs(on_topic(queue.tp[0], "write"))
    return refusal(result.error_code, f"write records to {queue.tp[0]}-{queue.tp[1]}", result.error_message, LeaderRefusedError, needs)
