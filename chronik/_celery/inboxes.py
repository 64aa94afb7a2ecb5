"""Private queues: replies, remote control, events and broadcasts. Each is a position in the topic of messages, and leaves nothing in the cluster.

They belong to the process, because Celery declares a queue on one connection and reads it on another.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable

from chronik._celery import log
from chronik._celery.provisioning import ensure_topic
from chronik._celery.routing import DIRECT, Binding, read_address
from chronik._celery.settings import Names, Settings
from chronik._clock import monotonic
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.errors import NO_TOPIC, ClientError, RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.retries import Backoff
from chronik._kafka.committed import committed_records, log_damage
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.reader import Record

WAIT_MS = 1_000
FULL_PAUSE_S = 0.02
WAITING_MAX = 1_000
"""Further messages stay in the topic until these are taken."""
UNUSED_S = 3_600.0
"""An inbox that nobody reads is forgotten after this time, like its messages."""


class Inbox:
    """`_offsets`: the next in each partition that can have its messages, in the topic `_topic_id`. A thread reads while there are `_listeners`."""

    def __init__(self, name: str, settings: Settings) -> None:
        self.waiting: deque[Record] = deque()
        self.used_s = time.monotonic()
        self._name = name
        self._settings = settings
        self._bindings: frozenset[Binding] = frozenset()
        self._offsets: dict[TopicPartition, int] = {}
        self._topic_id: bytes | None = None
        self._listeners: list[Callable[[], None]] = []
        self._is_reading = False
        self._lock = threading.Lock()

    @property
    def has_listeners(self) -> bool:
        return bool(self._listeners)

    def bind(self, client: Client, binding: Binding | None = None) -> None:
        """Collect the matching messages from now on. None: those that are sent to the queue by its name."""
        binding = binding or Binding("", DIRECT, self._name)
        if binding in self._bindings:
            return
        topic = self._settings.names.messages
        count = self._find_topic(client)
        spots = binding.spots()
        tps = {(topic, number % count) for number in (range(count) if spots is None else spots)}
        ends = list_offsets(client, dict.fromkeys(tps - self._offsets.keys(), LATEST))
        with self._lock:
            self._offsets = ends | self._offsets
            self._bindings |= {binding}

    def _find_topic(self, client: Client) -> int:
        """Create the topic if it is missing, and begin at its start if it was replaced. Returns the number of its partitions."""
        names = self._settings.names
        found = ensure_topic(client, names, names.messages)
        with self._lock:
            if found.topic_id != self._topic_id:
                self._topic_id = bytes(found.topic_id)
                self._offsets = {(name, number % len(found.partitions)): 0 for name, number in self._offsets}
        return len(found.partitions)

    def unbind(self, binding: Binding) -> None:
        self._bindings -= {binding}

    def catch_up(self, client: Client) -> None:
        """Read what has arrived, unless the thread does that."""
        if self._is_reading or self.waiting:
            return
        self._find_topic(client)
        ends = list_offsets(client, dict.fromkeys(self._offsets, LATEST))
        with self._fetcher(client, wait_ms=0) as fetcher:
            for tp, end in ends.items():
                while self._offsets[tp] < end and not self.waiting:
                    self._fetch(fetcher, {tp: self._offsets[tp]})

    def listen(self, on_messages: Callable[[], None]) -> None:
        with self._lock:
            self._listeners.append(on_messages)
            if not self._is_reading:
                self._is_reading = True
                threading.Thread(target=self._read, name="chronik-inbox", daemon=True).start()
        on_messages()

    def stop_listening(self, on_messages: Callable[[], None]) -> None:
        with self._lock:
            self._listeners.remove(on_messages)
        self.used_s = time.monotonic()

    def _goes_on(self) -> bool:
        with self._lock:
            self._is_reading = bool(self._listeners)
            return self._is_reading

    def _read(self) -> None:
        with self._settings.cluster.client(min(self._settings.cluster.timeout_s, 3) + WAIT_MS / 1000) as client:
            backoff = Backoff()
            while self._goes_on():
                try:
                    self._follow(client, backoff)
                except (ClientError, ValueError) as error:
                    is_deleted = isinstance(error, RefusedError) and error.code in NO_TOPIC  # the next attempt creates it
                    pause_s = backoff.fail(error, monotonic())
                    if not is_deleted and backoff.take_warning():
                        log.warning("The queue %s gets no messages: %s. Trying again", self._name, error)
                    time.sleep(pause_s)

    def _follow(self, client: Client, backoff: Backoff) -> None:
        """Read until nobody listens, or the topic is replaced."""
        self._find_topic(client)
        topic_id = self._topic_id
        with self._fetcher(client, WAIT_MS) as fetcher:
            wanted = set(self._offsets)
            while self._listeners and self._topic_id == topic_id:
                if wanted != self._offsets.keys():
                    wanted = set(self._offsets)
                    fetcher.close()  # a request that waits would delay the messages of a new binding
                if len(self.waiting) < WAITING_MAX:
                    self._fetch(fetcher, dict(self._offsets))
                    backoff.reset()
                else:
                    time.sleep(FULL_PAUSE_S)

    def _fetcher(self, client: Client, wait_ms: int) -> Fetcher:
        assert self._topic_id is not None
        return Fetcher(client, FetchOptions(wait_ms), {self._settings.names.messages: self._topic_id})

    def _fetch(self, fetcher: Fetcher, offsets: dict[TopicPartition, int]) -> None:
        for tp, found in fetcher.fetch(offsets):
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                self._offsets[tp] = fetcher.nearest(tp, offsets[tp])
                return
            self._collect(tp, found)

    def _collect(self, tp: TopicPartition, found: PartitionData) -> None:
        with self._lock:
            self._offsets[tp], records = committed_records(found, self._offsets[tp], on_damage=log_damage(tp[0]))
            self.waiting.extend(record for record in records if self._is_own(record))
            listeners = list(self._listeners) if self.waiting else []
        for on_messages in listeners:
            on_messages()

    def _is_own(self, record: Record) -> bool:
        exchange, routing_key = read_address(record.key)
        return any(binding.matches(exchange, routing_key) for binding in self._bindings)


class Inboxes:
    """All of one process, by cluster, namespace and name."""

    def __init__(self) -> None:
        self._inboxes: dict[tuple[frozenset[tuple[str, int]], Names, str], Inbox] = {}

    def find(self, settings: Settings, name: str) -> Inbox | None:
        inbox = self._inboxes.get((frozenset(settings.cluster.servers), settings.names, name))
        if inbox is not None:
            inbox.used_s = time.monotonic()
        return inbox

    def open(self, settings: Settings, name: str, client: Client) -> Inbox:
        inbox = self.find(settings, name)
        if inbox is None:
            self._forget_unused()
            inbox = self._inboxes.setdefault((frozenset(settings.cluster.servers), settings.names, name), Inbox(name, settings))
        inbox.bind(client)
        return inbox

    def delete(self, settings: Settings, name: str) -> None:
        self._inboxes.pop((frozenset(settings.cluster.servers), settings.names, name), None)

    def _forget_unused(self) -> None:
        oldest_s = time.monotonic() - UNUSED_S
        for key, inbox in list(self._inboxes.items()):
            if inbox.used_s < oldest_s and not inbox.has_listeners:
                self._inboxes.pop(key, None)
