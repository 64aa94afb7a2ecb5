"""Reads the metadata for all members of a `ShareLoop`, with one request for all that are due. It runs on the loop's thread, and never blocks.

Between those it only asks for the version of the cluster's metadata. After a change it also fills the `SetupCache`,
from which the members then check their topics and groups.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import NamedTuple, Protocol

from chronik._clock import monotonic
from chronik._kafka.client.administration.prefetching import prefetch
from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import MetadataSnapshot
from chronik._kafka.client.connection.setup_cache import Version
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.sharing.holdings import TopicIdPartition
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic


class Question(NamedTuple):
    """A member has subscribed to these topics, and follows the leaders of these partitions."""

    topics: frozenset[str]
    sources: Collection[TopicIdPartition]

    @property
    def names(self) -> frozenset[str]:
        return self.topics | {source.topic for source in self.sources}


class Found(NamedTuple):
    """The answer to the questions of several members."""

    metadata: MetadataSnapshot
    renamed: Mapping[bytes, MetadataResponseTopic]
    """These topics have lost their names to others, and still exist."""
    version: Version | None
    """It is that of the `SetupCache`, and None if the broker does not tell."""


class Follower(Protocol):
    """A follower gets one answer each time that it has asked."""

    def question(self) -> Question: ...

    def on_found(self, question: Question, found: Found) -> None: ...

    def on_not_found(self, error: Exception) -> None: ...


def is_replaced(source: TopicIdPartition, metadata: MetadataSnapshot) -> bool:
    return metadata.topic_id(source.topic) not in (None, source.topic_id)


def _read_version(client: Client) -> Version | None:
    number = client.any().metadata_version()
    return None if number is None else (client.cluster_id, number)


def _look_up(questions: Collection[Question], client: Client) -> Found:
    number = client.retry(lambda: client.any().metadata_version())
    metadata = client.snapshot({name for question in questions for name in question.names})
    former_ids = {source.topic_id for question in questions for source in question.sources if is_replaced(source, metadata)}
    version = None if number is None else (client.cluster_id, number)
    if version != client.cache.setup.version:
        with suppress(ClientError, OSError):  # the members still need their leaders, and then ask for themselves
            prefetch(client)
    return Found(metadata, client.topics_by_id(former_ids), client.cache.setup.version)


class Refresh:
    """Has one request at a time. The loop calls `step` in each turn."""

    def __init__(self, background: BackgroundClient) -> None:
        self._background = background
        self._began_s = monotonic()
        self._waiting: dict[Follower, float] = {}
        """Each wants a request that begins at this time."""
        self._due_s = inf
        """No follower wants one earlier."""
        self._asked: dict[Follower, Question] = {}
        """The request on its way is for these."""
        self._versions: dict[Follower, Version] = {}
        """Each wants an answer as soon as the cluster has another version than this."""
        self._watch_at_s = inf
        self._watch_interval_s = inf

    def next_round_s(self, interval_s: float) -> float:
        """Return a time within `interval_s` that is the same for all members, so that they share requests and threads."""
        rounds = (monotonic() - self._began_s) // interval_s
        return self._began_s + (rounds + 1) * interval_s

    def ask(self, follower: Follower, at_s: float = 0.0) -> None:
        """Let it have an answer to a request that begins at `at_s`, unless it has asked for an earlier one."""
        self._waiting[follower] = min(at_s, self._waiting.get(follower, inf))
        self._due_s = min(at_s, self._due_s)

    def watch(self, follower: Follower, version: Version, interval_s: float) -> None:
        """Let it have an earlier answer than it has asked for, within `interval_s` of a change of the version."""
        self._versions[follower] = version
        self._watch_interval_s = interval_s
        self._watch_at_s = self.next_round_s(interval_s) if self._watch_at_s == inf else self._watch_at_s

    def withdraw(self, follower: Follower) -> None:
        self._versions.pop(follower, None)
        self._waiting.pop(follower, None)
        self._asked.pop(follower, None)

    def step(self, now_s: float) -> float:
        """Hand out an answer, and start the request that is due. Returns when to call it again."""
        self._background.collect()
        if now_s >= max(self._due_s, self._background.free_at_s):
            self._start(now_s)
        if now_s >= max(self._watch_at_s, self._background.free_at_s):
            self._watch_at_s = self.next_round_s(self._watch_interval_s) if self._versions else inf
            self._background.start(_read_version, self._on_version, lambda _: self._on_version(None))
        return max(min(self._due_s, self._watch_at_s), self._background.free_at_s)

    def _on_version(self, version: Version | None) -> None:
        """After a failure all ask, so that each reports a cluster that is away."""
        for follower, known in self._versions.items():
            if known != version:
                self.ask(follower)

    def _start(self, now_s: float) -> None:
        self._asked = {follower: follower.question() for follower, at_s in self._waiting.items() if at_s <= now_s}
        for follower in self._asked:
            del self._waiting[follower]
            self._versions.pop(follower, None)
        self._due_s = min(self._waiting.values(), default=inf)
        if self._asked:
            self._background.start(partial(_look_up, list(self._asked.values())), self._found, self._not_found)

    def _found(self, found: Found) -> None:
        for follower, question in self._asked.items():
            follower.on_found(question, found)

    def _not_found(self, error: Exception) -> None:
        for follower in self._asked:
            follower.on_not_found(error)

    def close(self) -> None:
        self._background.close()
